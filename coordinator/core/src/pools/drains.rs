//! Drains busy machines that are too large for their tasks.

use std::collections::BTreeMap;

use proto::internal::{DrainWorker, command::Command};
use scheduler::{MachineView, Supply};

use super::{demand::Needs, status::PoolEvaluation};
use crate::{core::context::Context, raft::proposals::Waiter};

/// The least time for which a machine is oversized before it is drained.
const OVERSIZED_MS: u64 = 60_000;

/// By session: the log time since which its machine has been too large for its tasks.
#[derive(Debug, Default)]
pub(super) struct Oversized(BTreeMap<u64, u64>);

impl Oversized {
    /// Drains the large machines that only a stream of small tasks keeps alive.
    pub fn drain(
        &mut self,
        context: &mut Context,
        needs: &mut Needs,
        looks: &[PoolEvaluation],
        supplies: &[Supply],
    ) {
        let before = std::mem::take(&mut self.0);
        let now_ms = context.log_ms();
        if supplies.is_empty() {
            return;
        }
        let oversized = context
            .state()
            .oversized()
            .into_iter()
            .filter(|id| !needs.gangs().spared.contains(id));
        let since: BTreeMap<u64, u64> = oversized
            .map(|id| (id, *before.get(&id).unwrap_or(&now_ms)))
            .collect();
        for look in looks
            .iter()
            .filter(|look| look.kept().filter(|one| !one.draining).count() as u32 > look.terms.min)
        {
            let patience_ms = look.terms.idle_ms.max(look.terms.boot_ms).max(OVERSIZED_MS);
            let found = look.kept().find_map(|machine| {
                let (id, since_ms) = since.get_key_value(&machine.session?)?;
                if now_ms < since_ms + patience_ms {
                    needs
                        .wake_mut()
                        .at(context.now_ms() + since_ms + patience_ms - now_ms);
                    return None;
                }
                let pool =
                    context
                        .state()
                        .cheaper_pool(*id, &machine.group, *since_ms, supplies)?;
                Some((machine, format!("its tasks cost less in pool `{pool}`")))
            });
            if let Some((machine, why)) = found {
                drain(context, needs, look, machine, &why);
            }
        }
        self.0 = since;
    }
}

pub(super) fn drain(
    context: &mut Context,
    needs: &mut Needs,
    look: &PoolEvaluation,
    machine: &MachineView,
    why: &str,
) {
    let Some(worker) = machine.worker.clone() else {
        return;
    };
    needs.decide(
        context,
        &look.name,
        (look.count(), look.count()),
        format!("{} is drained: {why}", machine.name),
    );
    let drain = DrainWorker {
        worker,
        reason: why.to_owned(),
        ..DrainWorker::default()
    };
    context.propose_urgent(Command::DrainWorker(drain), Waiter::Nobody);
}
