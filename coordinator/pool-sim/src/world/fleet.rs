//! Starts and ends of machines: by the pool's orders, by target tracking, and by Spot reclaims.

use coordinator_core::{CallId, FleetDone, FleetOrder, FleetTask, Input};

use super::{BEGIN_MS, EXPIRY_MS, Event, MINUTE_MS, NOTICE_MS, Policy, STOPPED_MS, World};
use crate::{
    faults::{Fault, Faults},
    machine::Machine,
};

const HOUR_MS: f64 = 3_600_000.0;

impl World<'_> {
    /// Adds a machine, which joins once it has booted.
    pub(super) fn launch(&mut self, boot_ms: u64) {
        let number = self.number();
        let name = format!("machine-{number}");
        self.machines
            .insert(number, Machine::new(0, name.clone(), name, self.now_ms));
        self.boot(number, boot_ms);
    }

    fn boot(&mut self, number: u64, boot_ms: u64) {
        self.outcome.machines += 1;
        self.after(boot_ms, Event::Connect(number));
        if self.terms.spot_loss > 0.0 && self.policy != Policy::Always {
            let mean_ms = HOUR_MS / -(1.0 - self.terms.spot_loss).ln();
            let lost_ms = boot_ms + NOTICE_MS + self.chance.wait(mean_ms) as u64;
            self.after(lost_ms - NOTICE_MS, Event::Notice(number));
            self.after(lost_ms - STOPPED_MS, Event::Reclaim(number));
            self.after(lost_ms, Event::Lose(number));
        }
    }

    /// Removes a machine and ends its billing.
    pub(super) fn remove(&mut self, number: u64) {
        let Some(machine) = self.machines.remove(&number) else {
            return;
        };
        let life_ms = self.now_ms - machine.since_ms;
        let price = self.terms.pools[machine.pool].price;
        self.outcome.machine_ms += life_ms;
        self.outcome.cost = self
            .outcome
            .cost
            .zip(price)
            .map(|(cost, price)| cost + price * life_ms as f64 / HOUR_MS);
        if let Some(call) = machine.call {
            self.streams.remove(&call);
            self.leader.step(Input::Hangup { call });
        }
        if self.leader.state().session_of(&machine.worker).is_some() || machine.call.is_some() {
            self.after(EXPIRY_MS, Event::Expire(machine.worker));
        }
    }

    pub(super) fn lose(&mut self, number: u64) {
        self.outcome.lost += self
            .machines
            .get(&number)
            .map_or(0, |machine| machine.running.len() as u64);
        self.remove(number);
    }

    /// The leader ended the stream of a worker, which comes back.
    pub(super) fn disconnected(&mut self, number: u64, call: CallId) {
        let Some(machine) = self
            .machines
            .get_mut(&number)
            .filter(|machine| machine.call == Some(call))
        else {
            return;
        };
        machine.disconnected();
        let pause_ms = Faults::pause_ms(&mut self.chance);
        self.after(pause_ms, Event::Connect(number));
    }

    /// Handles an order from the coordinator to its fleet.
    pub(super) fn ordered(&mut self, order: FleetOrder) {
        let term = self.leader.term();
        if self.faults.loses_leader(&mut self.chance) {
            // The decision is in the log, but the fleet never gets it. Only this term is deposed: an election for each
            // lost order would multiply without end.
            return self.after(0, Event::Depose(term));
        }
        if self.faults.repeats(&mut self.chance) {
            let late_ms = self.faults.late_ms(&mut self.chance);
            self.after(late_ms, Event::Carry(order.clone(), term));
        }
        let late_ms = self.faults.late_ms(&mut self.chance);
        self.after(late_ms, Event::Carry(order, term));
    }

    /// Carries out a fleet order, unless an injected fault prevents it.
    pub(super) fn carry_out(&mut self, order: FleetOrder, term: u64) {
        let pool = self
            .terms
            .pools
            .iter()
            .position(|pool| pool.name == order.pool)
            .expect("only these pools exist");
        let fault = self.faults.fault(&mut self.chance);
        let done = match order.task {
            _ if fault == Some(Fault::Undone) => Vec::new(),
            FleetTask::Start => self.start(pool, &order),
            FleetTask::Stop => self.stop(&order),
            FleetTask::Resize(_) | FleetTask::Publish(_) | FleetTask::Prices => Vec::new(),
            FleetTask::List => self
                .machines
                .values()
                .filter(|machine| machine.pool == pool)
                .map(|machine| machine.worker.clone())
                .collect(),
        };
        let result = if fault.is_none() {
            Ok(done)
        } else {
            Err("the fleet has a bad day".to_owned())
        };
        let late_ms = self.faults.late_ms(&mut self.chance);
        self.after(
            late_ms,
            Event::Done(
                FleetDone {
                    order,
                    result,
                    hint: None,
                    zones: Vec::new(),
                },
                term,
            ),
        );
    }

    /// Starts a machine; idempotent. In a group, AWS recognizes a repeated launch by its token, even after the instance
    /// has ended, and AWS names the instance.
    fn start(&mut self, pool: usize, order: &FleetOrder) -> Vec<String> {
        let is_in_group = !order.group.is_empty();
        let known = self
            .machines
            .values()
            .find(|machine| machine.name == order.machine);
        let launched = self.launched.get(&order.machine).filter(|_| is_in_group);
        if let Some(worker) = launched
            .cloned()
            .or(known.map(|machine| machine.worker.clone()))
        {
            return if is_in_group {
                vec![worker]
            } else {
                Vec::new()
            };
        }
        let number = self.number();
        let worker = if is_in_group {
            format!("i-{number}")
        } else {
            order.machine.clone()
        };
        self.machines.insert(
            number,
            Machine::new(pool, order.machine.clone(), worker.clone(), self.now_ms),
        );
        if self.faults.boots(&mut self.chance) {
            self.boot(number, self.terms.pools[pool].boot_ms);
        }
        if !is_in_group {
            return Vec::new();
        }
        self.launched.insert(order.machine.clone(), worker.clone());
        vec![worker]
    }

    /// Stops a machine; a machine that is already gone counts as stopped.
    fn stop(&mut self, order: &FleetOrder) -> Vec<String> {
        let is_meant = |machine: &Machine| match &*order.group {
            "" => machine.name == order.machine,
            _ => machine.worker == order.worker,
        };
        let found = self.machines.iter().find(|(_, machine)| is_meant(machine));
        if let Some((number, running)) =
            found.map(|(number, machine)| (*number, machine.running.len()))
        {
            self.outcome.killed += running as u64;
            self.remove(number);
        }
        Vec::new()
    }

    /// Another leader takes over, and hears nothing of what was answered to the last one.
    pub(super) fn elect(&mut self) {
        self.settle();
        self.leader.elect();
        // Workers must learn that their streams are gone before they report on them: these keep no copy to send again.
        self.settle();
    }

    /// Removes several machines at once, without notice.
    pub(super) fn storm(&mut self) {
        let numbers: Vec<u64> = self.machines.keys().copied().collect();
        for number in numbers {
            if self.chance.chance(700) {
                self.lose(number);
            }
        }
    }

    /// Schedules target tracking's next data point, if it was suspended.
    pub(super) fn resume_tracking(&mut self) {
        if self.policy == Policy::Tracking && !std::mem::replace(&mut self.is_tracking, true) {
            self.after(
                MINUTE_MS - (self.now_ms - BEGIN_MS) % MINUTE_MS,
                Event::Minute,
            );
        }
    }

    /// Target tracking looks at the figure of this minute. If that changes nothing, neither would the next, so it is
    /// suspended until something else happens.
    pub(super) fn track(&mut self) {
        let before = self.tracking.clone();
        let waiting = self.leader.state().backlog().queued_tasks;
        let in_service = self
            .machines
            .values()
            .filter(|machine| machine.call.is_some())
            .count() as u32;
        let desired = self.tracking.decide(waiting, in_service);
        let there = self.machines.len() as u32;
        for _ in there..desired {
            self.launch(self.terms.pools[0].boot_ms);
        }
        let idle = self
            .machines
            .iter()
            .filter(|(_, machine)| machine.is_idle())
            .map(|(number, _)| *number);
        let spare: Vec<u64> = idle.take(there.saturating_sub(desired) as usize).collect();
        spare.into_iter().for_each(|number| self.remove(number));
        self.is_tracking = false;
        if self.tracking != before || self.machines.len() as u32 != there {
            self.resume_tracking();
        }
    }
}
