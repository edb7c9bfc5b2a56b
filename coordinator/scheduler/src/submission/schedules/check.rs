//! The invariants of schedules and delayed starts, for [`State::check`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::v1::SlotReason;

use super::{blobs_of, holdings_of};
use crate::{State, Violation, limits, retention::owners::Holdings, submission::blobs::Hash};

impl State {
    /// Checks the schedules and the delays, and adds what schedules hold to the totals of blobs and owners.
    pub(crate) fn check_schedules(
        &self,
        blob_uses: &mut BTreeMap<Hash, u64>,
        owners: &mut BTreeMap<Arc<str>, Holdings>,
    ) -> Result<(), Violation> {
        let holds = |invariant: &'static str, condition: bool, detail: &str| {
            if condition {
                Ok(())
            } else {
                Err(Violation {
                    invariant,
                    detail: detail.to_owned(),
                })
            }
        };
        for schedule in self.schedules() {
            let name = &schedule.name;
            blobs_of(schedule).for_each(|hash| *blob_uses.entry(hash).or_default() += 1);
            let held = schedule
                .definition
                .as_ref()
                .map(holdings_of)
                .unwrap_or_default();
            let owner = owners.entry(schedule.owner.as_str().into()).or_default();
            owner.job_bytes += held.job_bytes;
            owner.memory_bytes += held.memory_bytes;
            let found = self
                .find_schedule(&schedule.owner, name)
                .map(|found| found.id);
            holds(
                "a schedule is found by its name",
                found == Ok(schedule.id),
                name,
            )?;
            holds(
                "runs are bounded",
                schedule.runs.len().max(schedule.active.len()) <= limits::SCHEDULE_RUNS,
                name,
            )?;
            let mut waiting = schedule
                .runs
                .iter()
                .filter(|run| run.reason() == SlotReason::Waiting);
            holds(
                "only one run waits",
                waiting.all(|run| Some(run) == schedule.waiting.as_ref()),
                name,
            )?;
        }
        holds(
            "each name has a schedule",
            self.schedules.by_name.len() == self.schedules.by_id.len(),
            "",
        )?;
        let unfinished = self.jobs.iter().filter(|(_, job)| !job.ended());
        let delays: BTreeSet<_> = unfinished
            .filter_map(|(id, job)| Some((job.not_before_ms()?, id)))
            .collect();
        holds(
            "delays agree with the jobs",
            self.delays.iter().eq(&delays),
            "",
        )
    }
}
