//! Drains machines that stay unhealthy, which their pool then replaces.
//!
//! A share or S3 can fail for all machines at once, and new ones would fare no better. A pool therefore drains one machine
//! at a time, and only while most are healthy. Otherwise it also stops growing.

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
const REST_REASON: &str = "half or more of its machines are unhealthy; see `millgrid worker ls`";

/// What this leader has seen of unhealthy machines. A new leader starts the clocks again.
#[derive(Debug, Default)]
pub(super) struct Unhealthy {
    /// By machine: the local time from which it may be drained.
    due_ms: BTreeMap<String, u64>,
}

impl Unhealthy {
    pub fn review(&mut self, context: &mut Context, needs: &mut Needs, looks: &[PoolEvaluation]) {
        let now_ms = context.now_ms();
        let before = std::mem::take(&mut self.due_ms);

        for look in looks {
            // A cordoned machine is in an operator's hands.
            let (unhealthy, healthy): (Vec<_>, Vec<_>) = look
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

            if healthy.len() > unhealthy.len() {
                needs.end_rests(&look.name, REST_REASON);
                self.drain_one(context, needs, look, &unhealthy);
            } else if would_new_machines_idle(&unhealthy) {
                for group in &look.terms.groups {
                    needs.extend_rest(&look.name, &group.name, now_ms + RECOVERY_MS, REST_REASON);
                }
            }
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
        if unhealthy.iter().any(|machine| machine.draining) {
            return self.postpone(unhealthy, now_ms + look.terms.boot_ms + FIRST_CHECKS_MS);
        }

        let due_ms = |machine: &MachineView| self.due_ms[&machine.name];
        let Some(machine) = unhealthy.iter().min_by_key(|machine| due_ms(machine)) else {
            return;
        };
        if now_ms < due_ms(machine) {
            return needs.wake_mut().at(due_ms(machine));
        }

        let reason = machine.unhealthy.as_deref().unwrap_or_default();
        let why = format!("unhealthy for {} minutes: {reason}", RECOVERY_MS / 60_000);
        drain(context, needs, look, machine, &why);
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

/// One unhealthy machine may be bad luck, and busy ones show that the waiting tasks don't need what has failed.
fn would_new_machines_idle(unhealthy: &[&MachineView]) -> bool {
    unhealthy.len() > 1 && unhealthy.iter().any(|machine| machine.idle)
}
