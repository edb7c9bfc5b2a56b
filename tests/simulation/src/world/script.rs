//! The steps of a scenario, and the killing of leaders around the commit of a slot.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::internal::{Caller, Refusal, call_request::Request, command::Command};
use proto::v1::{JobSpec, Role, SubmitJobRequest};

use super::{Event, Run, World};
use crate::{call::Origin, member::Member, scenario::Scenario};

/// The interval at which a scenario checks whether its condition holds.
const POLL_INTERVAL_US: u64 = 20_000;
/// The longest time that a call or a change of leader may take.
const TIMEOUT_US: u64 = 60_000_000;
/// A coordinator's memory in a shared grid. The state may take a quarter of it.
const SHARED_GRID_MEMORY_BYTES: u64 = 2 << 20;

/// The end of a scenario by a violation, which the oracle has.
#[derive(Debug)]
pub(crate) struct Stopped;

/// The slots at which a leader was killed, before and after their commit.
#[derive(Debug, Default)]
pub(crate) struct LeaderKills {
    before: BTreeSet<i64>,
    after: BTreeSet<i64>,
}

impl LeaderKills {
    pub(crate) fn kills(&self) -> (u64, u64) {
        (self.before.len() as u64, self.after.len() as u64)
    }
}

impl World {
    /// Plays a scenario to its end. `slots` is the length of [`Scenario::Slots`], and of [`Scenario::BrokenWorkers`] in seconds.
    pub(crate) fn play(mut self, scenario: Scenario, slots: u64) -> Run {
        if scenario == Scenario::SharedGrid {
            self.has_extras = true;
            self.oracle.checks_spending = true;
            for member in &mut self.members {
                member.memory_bytes = Some(SHARED_GRID_MEMORY_BYTES);
            }
        }

        self.begin();
        if scenario.play(&mut self, slots).is_ok() {
            self.check_end();
        }
        self.finish()
    }

    pub(crate) fn pass(&mut self, span_us: u64) -> Result<(), Stopped> {
        let end_us = self.now_us + span_us;
        while self.oracle.violation.is_none()
            && let Some(next) = self
                .queue
                .first_entry()
                .filter(|next| next.key().0 <= end_us)
        {
            let (key, event) = next.remove_entry();
            self.now_us = self.now_us.max(key.0);
            self.record(key, event);
        }
        self.now_us = end_us;
        if self.oracle.violation.is_none() {
            Ok(())
        } else {
            Err(Stopped)
        }
    }

    /// Lets time pass until a condition holds, which it must within `limit_us`.
    pub(crate) fn until(
        &mut self,
        what: &str,
        limit_us: u64,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Stopped> {
        let end_us = self.now_us + limit_us;
        while !holds(self) {
            if self.now_us >= end_us {
                return self.expect(
                    false,
                    format!(
                        "waited {} s in vain until {what}: {}",
                        limit_us / 1_000_000,
                        self.describe()
                    ),
                );
            }
            self.pass(POLL_INTERVAL_US)?;
        }
        Ok(())
    }

    pub(crate) fn expect(&mut self, holds: bool, detail: String) -> Result<(), Stopped> {
        if holds {
            return Ok(());
        }
        self.oracle.violated("scenario", detail);
        Err(Stopped)
    }

    /// Has the first client make a call, which must be accepted. While memory is short, the client tries again.
    pub(crate) fn call(&mut self, request: Request) -> Result<(), Stopped> {
        let end_us = self.now_us + TIMEOUT_US;

        while let Some(refusal) = self.try_call(request.clone())? {
            let is_temporary = refusal.message.contains("short of memory");
            if !is_temporary || self.now_us > end_us {
                return self.expect(
                    false,
                    format!("refused with \"{}\": {request:?}", refusal.message),
                );
            }
            self.pass(1_000_000)?;
        }
        Ok(())
    }

    /// Has the first client make a call, and returns its refusal if there is one.
    pub(crate) fn try_call(&mut self, request: Request) -> Result<Option<Refusal>, Stopped> {
        self.clients[0].insist(request, self.now_us);
        self.ask(0);
        self.until("a call is answered", TIMEOUT_US, |world| {
            world.clients[0].operation.is_none()
        })?;

        Ok(self.refusal.take())
    }

    /// Makes a call as a worker or else as the first client, and doesn't wait for the answer.
    pub(crate) fn send(&mut self, worker: Option<usize>, request: Request) {
        let (role, name) = worker.map_or((Role::Client, &self.clients[0].name), |at| {
            (Role::Worker, &self.workers[at].name)
        });
        let caller = Caller {
            role: role.into(),
            name: name.clone(),
            ..Caller::default()
        };
        let front = self.random.below(3) as usize;
        self.open_call(
            Origin::Client {
                client: 0,
                operation: u64::MAX,
            },
            front,
            caller,
            request,
        );
    }

    /// Submits a job with a unique name, and returns its id.
    pub(crate) fn submit(&mut self, spec: JobSpec) -> Result<u64, Stopped> {
        let request_id = spec.name.clone();
        self.call(Request::SubmitJob(SubmitJobRequest {
            spec: Some(spec.into()),
            request_id: request_id.clone(),
        }))?;
        Ok(self.oracle.acknowledged[&request_id])
    }

    pub(crate) fn kill_leader(&mut self) {
        if let Some(leader) = self.members.iter().position(Member::leads) {
            self.kill_briefly(leader);
        }
    }

    pub(crate) fn make_leader(&mut self, member: usize) -> Result<(), Stopped> {
        let to = Some(self.members[member].id);
        let end_us = self.now_us + TIMEOUT_US;
        while !self.members[member].leads() && self.now_us < end_us {
            if let Some(leader) = self.members.iter().position(Member::leads) {
                self.members[leader].send_to_replica(replication::Input::TransferLeader { to });
                self.drive_member(leader);
            }
            self.pass(1_000_000)?;
        }
        self.expect(
            self.members[member].leads(),
            format!("member {member} can't be made the leader"),
        )
    }

    /// Whether a member dies now, because it is the first to propose a slot or to learn of its commit.
    pub(super) fn is_ambushed(&mut self, data: &Bytes, is_committed: bool) -> bool {
        let Some(LeaderKills { before, after }) = &mut self.ambush else {
            return false;
        };
        let commands = proto::entry::decode(data)
            .map(|entry| entry.commands)
            .unwrap_or_default();
        let slot = commands
            .into_iter()
            .find_map(|command| match command.command? {
                Command::FireSchedule(fire) => fire.slot,
                _ => None,
            });
        let killed = if is_committed { after } else { before };
        slot.is_some_and(|slot| killed.insert(slot.time_ms))
    }

    pub(super) fn kill_briefly(&mut self, member: usize) {
        self.count("leader killed");
        let power = self.random.chance(300);
        let down_us = 100_000 + self.random.skewed(3_000_000);
        self.crash_member(member, power);
        self.after(down_us, Event::Restart { member });
    }
}
