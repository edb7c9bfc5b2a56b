//! Explains reserved room, to the job that has it and to those that it keeps out.

use std::collections::BTreeMap;

use proto::v1::{Reason, WaitReason};

use super::{preemption::span, reason};
use crate::{State, plan::Barrier, sharing::reservations::Precedence};

/// No shorter time limit is advised: the moment would be over before the user has acted.
const MIN_ADVISED_MS: u64 = 10_000;

impl Barrier {
    pub(super) fn reason(&self, kind: WaitReason, workers: u32, subject: &str) -> Reason {
        let why = match self.outranks {
            Some(Precedence {
                guaranteed: true, ..
            }) => "which is within its queue's guarantee".to_owned(),
            Some(Precedence { tier, .. }) => format!("whose queue has tier {tier}"),
            None => "whose turn came first".to_owned(),
        };
        // A margin keeps the advice true for a while.
        let advice = match self.backfill_ms - (self.backfill_ms / 4).min(300_000) {
            ..MIN_ADVISED_MS => format!("see `millgrid explain {}`", self.job),
            limit_ms @ ..120_000 => format!(
                "with `--time {}s` or less it could use that room now",
                limit_ms / 1_000
            ),
            limit_ms => format!(
                "with `--time {}m` or less it could use that room now",
                limit_ms / 60_000
            ),
        };

        let mut detail = format!("{subject} reserved for job {}, {why}", self.job);
        if let Some(lends_in_ms) = self.lends_in_ms {
            detail += &format!(
                ", and which lends it in {} at the earliest",
                span(lends_in_ms)
            );
        }
        reason(kind, workers, detail, advice)
    }
}

impl State {
    /// One reason for each job that has reserved some of these workers.
    pub(super) fn reasons_of_reserved_workers(
        &self,
        barriers: impl IntoIterator<Item = Barrier>,
    ) -> Vec<Reason> {
        let mut counts: BTreeMap<Barrier, u32> = BTreeMap::new();
        barriers
            .into_iter()
            .for_each(|barrier| *counts.entry(barrier).or_default() += 1);
        let of = |(barrier, count): (Barrier, u32)| {
            barrier.reason(
                WaitReason::Priority,
                count,
                &format!("{count} of {} workers:", self.sessions.len()),
            )
        };
        counts.into_iter().map(of).collect()
    }

    /// A clause for the summary of a job that has a reservation.
    pub(super) fn remark_on_reservation(&self, id: u64) -> Option<String> {
        let room = self.reserved_room(id)?;
        let start = room.start;

        Some(if !start.is_known() && room.lends_by_age {
            "; its part of the limits is reserved, and a later task may borrow it once it has waited for the patience and twice that task's run time"
                .to_owned()
        } else if !start.is_known() {
            "; it has a reservation, but others may use the room while it waits for an older reservation, a slow pool or a task whose end is unknown"
                .to_owned()
        } else if start.is_certain && start.due_ms > self.time_ms {
            format!(
                "; room is reserved for it, and is free in {} by the time limits",
                span(start.due_ms - self.time_ms)
            )
        } else {
            "; room is reserved for it".to_owned()
        })
    }
}
