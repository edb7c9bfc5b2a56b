//! Drains machines that stay unhealthy, which their pool then replaces.
//!
//! A share or S3 can fail for all machines at once, and new ones would fare no better. A pool therefore drains one machine
//! at a time, and only while most are healthy, unless the machine's own disk has failed. It also pauses its growth when new
//! machines are unhealthy too.

use std::collections::BTreeMap;

use scheduler::MachineView;

use super::{
    demand::{Needs, RECOVERY_MS},
    drains::drain,
    status::PoolEvaluation,
};
use crate::core::context::Context;

/// The time in which a new worker's checks find a hung share, with the default timeout.
const FIRST_CHECKS_MS: u64 = 60_000;
/// The time from the start of a machine that was unhealthy too until the pool tries again.
const REST_MS: u64 = 3 * RECOVERY_MS;
const REST_REASON: &str = "half or more of its machines are unhealthy; see `millgrid worker ls`";

/// What this leader has seen of unhealthy machines. A new leader starts the clocks again.
#[derive(Debug, Default)]
pub(super) struct Unhealthy {
    /// By machine: the local time from which it may be drained.
    due_ms: BTreeMap<String, u64>,
    /// By pool: the local time of its last drain.
    drained_ms: BTreeMap<String, u64>,
}

impl Unhealthy {
    pub fn review(&mut self, context: &mut Context, needs: &mut Needs, looks: &[PoolEvaluation]) {
        let now_ms = context.now_ms();
        let before = std::mem::take(&mut self.due_ms);
        self.drained_ms
            .retain(|_, at_ms| now_ms < *at_ms + RECOVERY_MS);

        for look in looks {
            // A cordoned machine is in an operator's hands.
            let (mut unhealthy, healthy): (Vec<_>, Vec<_>) = look
                .kept()
                .filter(|machine| machine.session.is_some() && !machine.is_cordoned)
                .partition(|machine| machine.unhealthy.is_some());

            for machine in &unhealthy {
                let due_ms = before
                    .get(&machine.name)
                    .copied()
                    .unwrap_or(now_ms + RECOVERY_MS);
                self.due_ms.insert(machine.name.clone(), due_ms);
            }

            pause_growth(context, needs, look, &unhealthy, &healthy);

            let are_most_healthy = healthy.len() > unhealthy.len();
            unhealthy.retain(|machine| are_most_healthy || machine.has_disk_fault);
            self.drain_one(context, needs, look, &unhealthy);
        }
    }

    /// Drains the machine that has been unhealthy the longest, if it is due and no other is being replaced.
    fn drain_one(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        look: &PoolEvaluation,
        unhealthy: &[&MachineView],
    ) {
        let now_ms = context.now_ms();

        // A task that hangs can keep a machine draining for ever, so only a recent drain counts.
        if let Some(drained_ms) = self.drained_ms.get(&look.name)
            && unhealthy.iter().any(|machine| machine.draining)
        {
            needs.wake_mut().at(drained_ms + RECOVERY_MS);
            return self.postpone(unhealthy, now_ms + look.terms.boot_ms + FIRST_CHECKS_MS);
        }

        let due_ms = |machine: &MachineView| self.due_ms[&machine.name];
        let undrained = unhealthy.iter().filter(|machine| !machine.draining);
        let Some(machine) = undrained.min_by_key(|machine| due_ms(machine)) else {
            return;
        };
        if now_ms < due_ms(machine) {
            return needs.wake_mut().at(due_ms(machine));
        }

        let reason = machine.unhealthy.as_deref().unwrap_or_default();
        let why = format!("unhealthy for {} minutes: {reason}", RECOVERY_MS / 60_000);
        drain(context, needs, look, machine, &why);
        self.drained_ms.insert(look.name.clone(), now_ms);
    }

    /// Keeps these machines until the successor of a drained one has had the time to start and to check itself.
    fn postpone(&mut self, machines: &[&MachineView], until_ms: u64) {
        for machine in machines {
            if let Some(due_ms) = self.due_ms.get_mut(&machine.name) {
                *due_ms = until_ms.max(*due_ms);
            }
        }
    }
}

/// Keeps a pool from growing while new machines are likely to be unhealthy and idle.
fn pause_growth(
    context: &Context,
    needs: &mut Needs,
    look: &PoolEvaluation,
    unhealthy: &[&MachineView],
    healthy: &[&MachineView],
) {
    let newest_ms =
        |machines: &[&MachineView]| machines.iter().map(|machine| machine.since_ms).max();
    if healthy.len() > unhealthy.len() || newest_ms(healthy) > newest_ms(unhealthy) {
        return needs.end_rests(&look.name, REST_REASON);
    }

    // One unhealthy machine may be bad luck, and busy ones show that the waiting tasks don't need what has failed.
    let would_idle = unhealthy.len() > 1 && unhealthy.iter().any(|machine| machine.idle);
    let retry_ms = newest_ms(unhealthy).unwrap_or(0) + REST_MS;
    let left_ms = retry_ms.saturating_sub(context.log_ms());
    if !would_idle || left_ms == 0 {
        return;
    }

    for group in &look.terms.groups {
        needs.extend_rest(
            &look.name,
            &group.name,
            context.now_ms() + left_ms,
            REST_REASON,
        );
    }
}
