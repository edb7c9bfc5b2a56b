//! Drains machines whose GPUs are missing or broken. Their pool then replaces them, as it does any drained machine.

use std::collections::BTreeMap;

use super::{demand::Needs, drains::drain, status::PoolEvaluation};
use crate::core::context::Context;

/// A group's back-off when the successor of a faulty machine has a fault too. It doubles with each further one.
const FIRST_BACKOFF_MS: u64 = 120_000;
/// The longest back-off. Unlike a refused start, each try is paid for.
const MAX_BACKOFF_MS: u64 = 3_600_000;
/// A fault that comes this long after the end of the last back-off begins a new series.
const SERIES_GAP_MS: u64 = 3_600_000;

/// The recent faults of each pool and group.
#[derive(Debug, Default)]
pub(super) struct GpuFaults(BTreeMap<(String, String), Series>);

/// Faults of machines that have replaced one another.
#[derive(Debug, Clone, Copy)]
struct Series {
    /// The log time at which the last fault was seen.
    seen_ms: u64,
    backoff_ms: u64,
}

impl GpuFaults {
    /// Drains a pool's faulty machines. A group starts no machines for a while if the fault is likely to be in all of them.
    pub fn drain(&mut self, context: &mut Context, needs: &mut Needs, look: &PoolEvaluation) {
        let log_ms = context.log_ms();
        self.0
            .retain(|_, series| log_ms < series.seen_ms + series.backoff_ms + SERIES_GAP_MS);

        for machine in look.kept().filter(|machine| !machine.draining) {
            let Some(fault) = &machine.gpu_fault else {
                continue;
            };
            let why = format!("a GPU has a fault: {fault}");
            drain(context, needs, look, machine, &why);

            let key = (look.name.clone(), machine.group.clone());
            let backoff_ms = match self.0.get(&key) {
                None => 0,
                // Machines that were started before the last fault are one try.
                Some(series) if machine.since_ms < series.seen_ms => continue,
                Some(series) => (series.backoff_ms * 2).clamp(FIRST_BACKOFF_MS, MAX_BACKOFF_MS),
            };
            let series = Series {
                seen_ms: log_ms,
                backoff_ms,
            };
            self.0.insert(key, series);

            if backoff_ms > 0 {
                let until_ms = context.now_ms() + backoff_ms;
                needs.rest_until(&look.name, &machine.group, until_ms, &why);
            }
        }
    }
}
