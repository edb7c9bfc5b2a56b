//! The choice and timing of injected faults.

mod reservations;
mod spending;

use bytes::Bytes;
use proto::internal::{
    Caller, Command, FireSchedule, GrantRun, NoteSilence, OrdinalRange, WorkerReport, command,
};
use proto::v1::{AttemptKey, Report, ReportItem, Role, RunTrigger};
use scheduler::{Instruction, State};

use crate::{
    member::Member,
    network::Node,
    plant::Plant,
    workload::Faults,
    world::{Event, World},
};

impl World {
    /// Injects one fault and schedules the next.
    pub(crate) fn fault(&mut self) {
        let kind = self.random.below(19);
        let of_worker = matches!(kind, 7 | 10..=13);
        let happens = match self.workload.faults() {
            Faults::All => true,
            Faults::OfCoordinators => !of_worker,
            Faults::OfWorkers => of_worker,
            Faults::None => false,
        };
        if !happens {
            let next_us = self.random.skewed(2_000_000);
            return self.after(next_us, Event::Fault);
        }
        self.maybe_reduce_worker();
        self.maybe_break_gpu();
        self.maybe_fail_health_check();
        let member = self.random.below(3) as usize;
        let worker = self.random.below(self.workers.len() as u64) as usize;
        let brief_us = 100_000 + self.random.skewed(8_000_000);
        match kind {
            0 | 1 => {
                self.count("crash");
                self.crash_member(member, false);
                self.after(brief_us, Event::Restart { member });
            }
            2 => {
                self.count("power of one");
                self.crash_member(member, true);
                self.after(brief_us, Event::Restart { member });
            }
            3 => {
                self.count("power of all");
                // A process that came back moments ago may rely on what was never synced.
                self.crash_member(member, false);
                self.restart(member);
                // The disks are slowed first, so that many writes are unsynced when the power fails.
                for member in 0..3 {
                    self.members[member].sync_us = 400_000;
                    self.after(3_000_000, Event::QuickDisk { member });
                }
                let soon_us = self.random.between(100_000, 1_500_000);
                self.after(soon_us, Event::PowerOfAll);
            }
            4 => {
                self.count("pause");
                prolong(
                    &mut self.members[member].paused_until_us,
                    self.now_us + brief_us,
                );
            }
            5 | 6 => {
                self.count("partition");
                // The leader is preferred, since cutting off a follower tests little.
                let leader = self
                    .members
                    .iter()
                    .position(Member::leads)
                    .filter(|_| self.random.chance(700));
                self.partition(leader.unwrap_or(member));
                // The cut usually lets the others elect a leader while the old one still believes that it leads.
                let cut_us = self.random.between(300_000, 6_000_000);
                self.after(cut_us, Event::Heal);
            }
            7 => {
                self.count("cut worker");
                for member in 0..3 {
                    self.network.cut(Node::Worker(worker), Node::Member(member));
                    if self.random.chance(700) {
                        self.network.cut(Node::Member(member), Node::Worker(worker));
                    }
                }
                self.after(brief_us * 6, Event::Heal);
            }
            8 => {
                self.count("slow disk");
                self.members[member].sync_us = self.random.between(50_000, 600_000);
                self.after(brief_us, Event::QuickDisk { member });
            }
            9 => {
                self.count("loss and repetition");
                self.network.loss_permille = self.random.between(10, 200);
                self.network.repeat_permille = self.random.between(10, 200);
                self.network.delay_us = self.random.between(2_000, 200_000);
                self.after(brief_us, Event::Calm);
            }
            10 => {
                self.count("agent killed");
                if self.random.chance(150) {
                    self.lose_agent(worker, self.now_us + 60_000_000);
                } else {
                    self.kill_agent(worker);
                    prolong(
                        &mut self.workers[worker].gone_until_us,
                        self.now_us + brief_us,
                    );
                    self.after(brief_us, Event::RestartAgent { worker });
                }
            }
            11 => {
                self.count("machine lost");
                self.lose_machine(worker);
                // Sometimes the machine stays down so long that an undisturbed leader must expire its session.
                let for_long =
                    self.workload.faults() == Faults::OfWorkers && self.random.chance(300);
                let down_us = if for_long { 60_000_000 } else { brief_us * 4 };
                if for_long {
                    self.workers[worker].gone_until_us = self.now_us + down_us;
                }
                self.after(down_us, Event::RestartAgent { worker });
            }
            12 => {
                self.count("agent paused");
                let pause_us = brief_us * if self.random.chance(300) { 6 } else { 1 };
                prolong(
                    &mut self.workers[worker].agent_paused_until_us,
                    self.now_us + pause_us,
                );
            }
            13 => {
                self.count("machine paused");
                let pause_us = brief_us * if self.random.chance(300) { 6 } else { 1 };
                let worker = &mut self.workers[worker];
                prolong(&mut worker.agent_paused_until_us, self.now_us + pause_us);
                prolong(&mut worker.machine_paused_until_us, self.now_us + pause_us);
            }
            16 => self.upgrade(member),
            18 => self.lose_disk(member),
            17 => {
                self.count("clock set");
                let days = self.random.between(1, 600) as i64 - 300;
                self.members[member].clock_off_ms = days * 86_400_000;
                self.after(brief_us, Event::RightClock { member });
            }
            14 => {
                self.count("leadership moved");
                self.members[member]
                    .send_to_replica(replication::Input::TransferLeader { to: None });
                self.drive_member(member);
            }
            _ => {
                self.count("state swapped");
                if !self.members[member].leads() {
                    self.members[member].swap_state(self.plant, self.now_us);
                    self.drive_member(member);
                }
            }
        }
        let next_us = 200_000 + self.random.skewed(12_000_000);
        self.after(next_us, Event::Fault);
    }

    /// Cuts a member off from the others, perhaps in one direction, perhaps from everyone.
    fn partition(&mut self, member: usize) {
        let style = self.random.below(4);
        for other in (0..3).filter(|other| *other != member) {
            if style != 1 {
                self.network.cut(Node::Member(member), Node::Member(other));
            }
            if style != 2 {
                self.network.cut(Node::Member(other), Node::Member(member));
            }
        }
        if style == 3 {
            for other in (0..self.workers.len())
                .map(Node::Worker)
                .chain((0..self.clients.len()).map(Node::Client))
            {
                self.network.cut(Node::Member(member), other);
                self.network.cut(other, Node::Member(member));
            }
        }
    }
}

/// Extends a pause and never shortens it: events that were deferred to its end don't come earlier.
fn prolong(paused_until_us: &mut u64, until_us: u64) {
    *paused_until_us = until_us.max(*paused_until_us);
}

/// Changes what a leader proposes, as a planted bug would.
pub(crate) fn tamper(plant: Option<Plant>, data: &Bytes, state: &State) -> Option<Bytes> {
    let plant = plant.filter(|plant| plant.tampers())?;
    let mut entry = proto::entry::decode(data).ok()?;
    let mut repeats = Vec::new();
    for command in &mut entry.commands {
        match &mut command.command {
            Some(command::Command::SubmitJobs(submit)) if plant == Plant::RequestIdsIgnored => {
                if let Some(request) = &mut submit.request {
                    request.id.clear();
                }
            }
            Some(command::Command::CreateQueue(create)) if plant == Plant::WeightsIgnored => {
                create.settings = None
            }
            Some(command::Command::SubmitJobs(submit)) if plant == Plant::PartialGrant => {
                for job in submit.jobs.iter_mut().filter(|job| job.nodes > 1) {
                    (
                        job.nodes,
                        job.launches_first,
                        job.ready_time_ms,
                        job.is_array,
                    ) = (0, false, 0, true);
                }
            }
            Some(command::Command::CreateQueue(create)) if plant == Plant::GuaranteeIgnored => {
                create
                    .settings
                    .iter_mut()
                    .for_each(|settings| settings.guaranteed_running = None);
            }
            Some(command::Command::FireSchedule(fire)) if plant == Plant::SlotFiredTwice => {
                let name = fire
                    .request
                    .as_ref()
                    .map(|request| request.owner.clone())
                    .unwrap_or_default();
                let caller = Some(Caller {
                    name,
                    role: Role::Client.into(),
                    ..Caller::default()
                });
                let again = FireSchedule {
                    trigger: RunTrigger::Manual.into(),
                    waited: false,
                    caller,
                    ..fire.clone()
                };
                repeats.push(Command {
                    command: Some(command::Command::FireSchedule(again)),
                });
            }
            Some(command::Command::GrantTasks(grant)) if plant == Plant::GrantsLost => {
                let favoured = state.sessions().map(|session| session.id).next();
                grant.runs.retain(|run| Some(run.session) == favoured);
            }
            Some(command::Command::GrantTasks(grant)) if plant == Plant::Parking => {
                park_next_tasks(&mut grant.runs, state);
            }
            // The expiry is replaced by a repeat of the note of silence, which changes nothing.
            Some(command::Command::ExpireSession(expire)) if plant == Plant::SessionsOutlive => {
                let note = NoteSilence {
                    session: expire.session,
                    silent: true,
                };
                *command = Command {
                    command: Some(command::Command::NoteSilence(note)),
                };
            }
            Some(command::Command::ResumeSession(resume)) if plant == Plant::DescriptionKept => {
                let note = NoteSilence {
                    session: resume.session,
                    silent: false,
                };
                command.command = Some(command::Command::NoteSilence(note));
            }
            Some(command::Command::OpenSession(open)) if plant == Plant::MachinesIgnored => {
                open.machine = None
            }
            Some(command::Command::NoteWorker(note)) if plant == Plant::MachinesIgnored => {
                note.machine = None
            }
            Some(command::Command::WorkerReport(report)) if plant == Plant::NoFence => {
                if let Some(mistaken) = without_fence(report, state) {
                    *command = Command {
                        command: Some(command::Command::WorkerReport(mistaken)),
                    };
                }
            }
            Some(command::Command::RetryTasks(retry)) if plant == Plant::WaitForgotten => {
                retry.wait_again_for.clear()
            }
            Some(command::Command::StartMachines(start)) if plant == Plant::ThrottlingCharged => {
                repeats.push(spending::name_unstarted_machine(start));
            }
            Some(other) => {
                repeats.extend(
                    reservations::tamper(plant, other, state).map(|next| Command {
                        command: Some(next),
                    }),
                )
            }
            None => {}
        }
    }
    entry.commands.extend(repeats);
    spending::tamper(plant, &mut entry, state);
    Some(proto::entry::encode(&entry))
}

/// Follows each grant of staged tasks by one of the next task, ahead of need.
fn park_next_tasks(runs: &mut Vec<GrantRun>, state: &State) {
    let staged = runs.iter().filter(|run| state.parks(run.job_id));
    let parked = Vec::from_iter(staged.map(|run| {
        GrantRun {
            tasks: run
                .tasks
                .map(|tasks| OrdinalRange::run(tasks.first + tasks.count, 1)),
            ahead: true,
            ..*run
        }
    }));
    runs.extend(parked);
}

/// Rewrites a stale report as if the session that now holds the task had sent it.
fn without_fence(report: &WorkerReport, state: &State) -> Option<WorkerReport> {
    let item = report.report.as_ref()?.items.first()?;
    let key = item.attempt?;
    if state.holds(report.session, &key) {
        return None;
    }
    for session in state.sessions() {
        let present = state
            .instructions_of(session.id)
            .into_iter()
            .find_map(|instruction| match instruction {
                Instruction::Grant { key: now, .. } if same_task(&now, &key) => Some(now),
                _ => None,
            });
        if let Some(now) = present {
            let items = vec![ReportItem {
                attempt: Some(now),
                item: item.item.clone(),
            }];
            let report = Report {
                first_sequence: session.applied_sequence + 1,
                items,
            };
            return Some(WorkerReport {
                session: session.id,
                report: Some(report),
            });
        }
    }
    None
}

fn same_task(left: &AttemptKey, right: &AttemptKey) -> bool {
    (left.job_id, left.ordinal) == (right.job_id, right.ordinal)
}
