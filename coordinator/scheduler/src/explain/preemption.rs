//! Explains what preemption does for a waiting job, or why it does nothing, by the planner's own search.

use proto::v1::{Reason, WaitReason};

use super::reason;
use crate::{
    State,
    job::Job,
    limits,
    plan::{Claimant, Forecast},
    resources::requirements::Requirements,
};

impl State {
    /// The reason to wait of a job for which tasks were evicted.
    pub(super) fn reason_of_evictions(&self, id: u64) -> Option<Reason> {
        self.reason_of_claims(id)
            .or_else(|| self.reason_of_clearing(id))
    }

    /// The reason to wait of a job for which machines make way under a shared limit.
    fn reason_of_clearing(&self, id: u64) -> Option<Reason> {
        let mut reservations = self.reservations.iter();
        let reservation = reservations.find(|one| one.job_id == id && one.is_clearing)?;
        let pool = &reservation.pool;
        let limit = self.pools.get(pool.as_str())?.limit_name()?;

        let sessions = reservation.sessions.iter();
        let victims = sessions
            .filter_map(|session_id| self.sessions.get(session_id))
            .flat_map(|session| self.leases_on(session))
            .filter_map(|(_, record, _)| record.eviction.as_deref())
            .filter(|eviction| eviction.claimant == id)
            .count();

        let room = format!("room for pool `{pool}` under the shared limit `{limit}`");
        let detail = match victims {
            0 => format!("emptied machines are stopping to make {room}"),
            victims => format!("preempting {} to make {room}", tasks(victims)),
        };
        let workers = reservation.sessions.len() as u32;
        Some(reason(WaitReason::Preempting, workers, detail, ""))
    }

    /// The reason to wait of a job whose victims are stopping.
    fn reason_of_claims(&self, id: u64) -> Option<Reason> {
        let sessions = self
            .sessions
            .values()
            .filter(|session| session.claims.iter().any(|claim| claim.job == id));
        let mut workers = 0;
        let mut victims = 0;
        let mut stopped_ms = 0;
        for session in sessions {
            workers += 1;
            let evictions = self
                .leases_on(session)
                .filter_map(|(_, record, _)| record.eviction.as_deref());
            for eviction in evictions.filter(|eviction| !eviction.is_requeue()) {
                victims += usize::from(eviction.claimant == id);
                stopped_ms = eviction.stopped_ms().max(stopped_ms);
            }
        }
        let what = match victims {
            0 => "it gets the room of evicted tasks".to_owned(),
            victims => format!("preempting {}", tasks(victims)),
        };
        let when = match stopped_ms.saturating_sub(self.time_ms) {
            0 => "room is about to be free".to_owned(),
            left_ms => format!("room in {} at most", span(left_ms)),
        };
        (workers > 0).then(|| {
            reason(
                WaitReason::Preempting,
                workers,
                format!("{what}, {when}"),
                "",
            )
        })
    }

    /// The prospects of preemption for a job that waits only for room on a worker.
    pub(super) fn reason_of_preemption(
        &self,
        id: u64,
        job: &Job,
        requirements: &Requirements,
    ) -> Option<Reason> {
        if !self.has_eviction_right(job) {
            return None;
        }
        let forecast = self.forecast_evictions(
            &Claimant::of(id, job, requirements),
            job.settings.nodes().max(1).into(),
        );
        let (from_ms, pool) = self.evicts_from(job);
        let wait = span(from_ms.saturating_sub(self.time_ms));
        let name = &job.settings.queue;
        let (detail, advice) = match (forecast, pool) {
            (
                Forecast {
                    tasks: 0,
                    later_ms: None,
                    ..
                },
                _,
            ) => return None,
            (
                Forecast {
                    later_ms: Some(later_ms),
                    ..
                },
                _,
            ) if later_ms > from_ms => (
                self.protection(later_ms),
                "an operator can shorten `--min-run` of the preemptible queue".to_owned(),
            ),
            (_, Some(pool)) if from_ms > self.time_ms => (
                format!(
                    "pool `{pool}` grows instead; it preempts in {wait} if it is still waiting"
                ),
                format!("to preempt at once, use `millgrid queue set {name} --preempt-after 0`"),
            ),
            _ if from_ms > self.time_ms => (
                format!("it preempts in {wait} if it is still waiting"),
                format!(
                    "an operator can change that with `millgrid queue set {name} --preempt-after TIME`"
                ),
            ),
            (Forecast { victims, .. }, _) => (
                format!("it is about to preempt {}", tasks(victims)),
                String::new(),
            ),
        };
        Some(reason(WaitReason::Preempting, 0, detail, advice))
    }

    /// Says why a job that has grounds can't preempt, as a clause of its summary.
    pub(super) fn why_not_preempting(&self, job: &Job) -> Option<String> {
        let name = &job.settings.queue;
        let of_queue = |id: u64| {
            self.jobs
                .get(id)
                .is_some_and(|job| job.settings.queue == *name)
        };
        let claims = self
            .sessions
            .values()
            .flat_map(|session| &session.claims)
            .filter(|claim| of_queue(claim.job));
        self.has_eviction_right(job).then(|| {
            match claims.count() + job.settings.nodes().max(1) as usize {
                wanted if wanted > limits::CLAIMS_OF_A_QUEUE => {
                    format!("it may preempt once other tasks of queue `{name}` have got their room")
                }
                _ => "evicting the tasks that it may preempt would not make enough room".to_owned(),
            }
        })
    }

    /// The victims that a job which isn't submitted yet could evict for `count` of its tasks, and why it would wait.
    pub(super) fn plan_evictions(&self, claimant: &Claimant, count: u64) -> (u64, Option<Reason>) {
        if count == 0
            || !claimant.requirements.may_preempt()
            || !self
                .queues
                .get(claimant.queue)
                .is_some_and(|queue| queue.may_evict && !queue.paused)
        {
            return (0, None);
        }
        let Forecast {
            victims, later_ms, ..
        } = self.forecast_evictions(claimant, count);
        let protected = later_ms
            .filter(|_| victims == 0)
            .map(|later_ms| self.protection(later_ms));
        (
            victims as u64,
            protected.map(|detail| reason(WaitReason::Preempting, 0, detail, "")),
        )
    }

    fn protection(&self, until_ms: u64) -> String {
        format!(
            "the tasks that it could preempt are protected for another {}",
            span(until_ms - self.time_ms)
        )
    }
}

/// A clause for the summary of a job or task: that it is being stopped, or how often it was evicted.
pub(super) fn remark_on_evictions(job: &Job, ordinal: Option<u32>) -> String {
    let mut records = job
        .records
        .range(ordinal.unwrap_or(0)..=ordinal.unwrap_or(u32::MAX))
        .map(|(_, record)| record);
    if let Some(eviction) = records.find_map(|record| record.eviction.as_deref()) {
        let subject = if ordinal.is_none() && job.tasks.count() > 1 {
            "tasks are"
        } else {
            "it is"
        };
        return format!("; {subject} being {}", eviction.describe());
    }
    let count = match ordinal {
        Some(ordinal) => job
            .records
            .get(&ordinal)
            .map_or(0, |record| record.evictions.into()),
        None => job.losses().evictions,
    };
    match count {
        0 => String::new(),
        1 => "; 1 attempt was evicted, which used no retry".to_owned(),
        count => format!("; {count} attempts were evicted, which used no retries"),
    }
}

fn tasks(count: usize) -> String {
    if count == 1 {
        "1 task".to_owned()
    } else {
        format!("{count} tasks")
    }
}

/// A time, rounded up to seconds, or from two minutes on to minutes.
pub(super) fn span(milliseconds: u64) -> String {
    match milliseconds.div_ceil(1_000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}
