//! Bounded caches: specs of jobs, and attempts that ended.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use proto::v1::GrantedJob;

use crate::{
    Key,
    timing::{ENDED_REMEMBERED, SPEC_BYTES, SPECS},
};

/// Specs received; the oldest is forgotten first.
#[derive(Debug, Default)]
pub(crate) struct Specs {
    jobs: BTreeMap<u64, Spec>,
    /// Job ids in order of arrival.
    order: BTreeMap<u64, u64>,
    arrivals: u64,
    bytes: usize,
}

#[derive(Debug)]
struct Spec {
    job: Arc<GrantedJob>,
    arrival: u64,
    length: usize,
}

impl Specs {
    /// Stores a job's spec as the newest one, and forgets the oldest ones while the cache is over its bounds.
    pub(crate) fn insert(&mut self, job: GrantedJob) {
        let id = job.job_id;
        self.remove(id);

        self.arrivals += 1;
        let spec = Spec {
            arrival: self.arrivals,
            length: job.encoded_len(),
            job: Arc::new(job),
        };
        self.bytes += spec.length;
        self.order.insert(spec.arrival, id);
        self.jobs.insert(id, spec);

        // The new spec stays, even if it alone is over the bounds.
        while self.is_over_bounds()
            && let Some(oldest) = self.oldest_job()
            && oldest != id
        {
            self.remove(oldest);
        }
    }

    fn is_over_bounds(&self) -> bool {
        self.jobs.len() > SPECS || self.bytes > SPEC_BYTES
    }

    fn oldest_job(&self) -> Option<u64> {
        self.order.values().next().copied()
    }

    fn remove(&mut self, job: u64) {
        if let Some(spec) = self.jobs.remove(&job) {
            self.order.remove(&spec.arrival);
            self.bytes -= spec.length;
        }
    }

    /// Changes the time limit for future grants of a cached job.
    pub(crate) fn set_time_limit(&mut self, job: u64, time_limit_ms: u64) {
        if let Some(known) = self.jobs.get_mut(&job) {
            Arc::make_mut(&mut known.job).time_limit_ms = time_limit_ms;
        }
    }

    pub(crate) fn get(&self, job: u64) -> Option<&Arc<GrantedJob>> {
        self.jobs.get(&job).map(|known| &known.job)
    }
}

/// Attempts whose end was acknowledged, so that a late repeat of their grant starts nothing.
#[derive(Debug, Default)]
pub(crate) struct EndedAttempts {
    keys: BTreeSet<Key>,
    order: VecDeque<Key>,
}

impl EndedAttempts {
    pub(crate) fn insert(&mut self, key: Key) {
        if self.keys.insert(key) {
            self.order.push_back(key);
        }
        if self.order.len() > ENDED_REMEMBERED
            && let Some(oldest) = self.order.pop_front()
        {
            self.keys.remove(&oldest);
        }
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.keys.contains(key)
    }

    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.order.clear();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::v1::JobSpec;

    use super::*;

    #[test]
    fn memories_are_bounded_and_forget_the_oldest() {
        let mut specs = Specs::default();
        let mut ended = EndedAttempts::default();
        for job in 1..=(SPECS as u64 + 1) {
            specs.insert(GrantedJob {
                job_id: job,
                ..Default::default()
            });
            ended.insert(Key {
                job,
                ordinal: 0,
                attempt: 1,
            });
        }
        assert!(specs.get(1).is_none());
        assert!(specs.get(2).is_some());
        assert!(!ended.contains(&Key {
            job: 1,
            ordinal: 0,
            attempt: 1
        }));
        assert!(ended.contains(&Key {
            job: 2,
            ordinal: 0,
            attempt: 1
        }));
    }

    #[test]
    fn long_scripts_are_bounded_by_their_bytes() {
        let mut specs = Specs::default();
        for job in 1..=2_000 {
            let spec = JobSpec {
                script: vec![b'#'; 240 << 10].into(),
                ..Default::default()
            };
            specs.insert(GrantedJob {
                job_id: job,
                spec: Some(spec),
                ..Default::default()
            });
        }
        let kept: usize = specs
            .jobs
            .values()
            .map(|known| known.job.encoded_len())
            .sum();
        assert!(kept <= SPEC_BYTES);
        assert!(specs.bytes == kept);
        assert!(specs.jobs.len() == specs.order.len());
        let oldest = 2_001 - specs.jobs.len() as u64;
        assert!(oldest < 1_900);
        assert!(specs.get(oldest).is_some());
        assert!(specs.get(2_000).is_some());
        // A spec that is inserted again counts as the newest.
        let again = GrantedJob::clone(specs.get(oldest).unwrap());
        specs.insert(again);
        specs.insert(GrantedJob {
            job_id: 2_001,
            ..GrantedJob::clone(specs.get(2_000).unwrap())
        });
        assert!(specs.get(oldest).is_some());
        assert!(specs.get(oldest + 1).is_none());
    }
}
