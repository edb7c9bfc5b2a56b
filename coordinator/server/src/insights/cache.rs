//! Answers that were expensive to compute.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use coordinator_core::Question;
use proto::internal::call_response::Response;
use scheduler::JobVersion;

/// An answer is reused for this multiple of its processor time, so that polling it takes 0.5 % of a processor.
const REUSE_FACTOR: u32 = 200;
const MAX_REUSE_TIME: Duration = Duration::from_secs(30);
/// A cheaper answer is not kept, so that callers of a small grid always see their own writes.
const EXPENSIVE: Duration = Duration::from_millis(2);
/// An answer has up to 3 MiB.
const MAX_ANSWERS: usize = 32;

/// The conditions under which an answer is reused.
pub struct Key {
    pub question: Question,
    /// With a version, the answer can't become stale, and is kept until nobody has asked for [`MAX_REUSE_TIME`].
    pub version: Option<JobVersion>,
}

/// The answers, least recently used first, each with the end of its reuse.
#[derive(Default)]
pub struct Cache(VecDeque<(Key, Response, Instant)>);

impl Cache {
    pub fn get(&mut self, key: &Key, now: Instant) -> Option<Response> {
        self.0.retain(|(_, _, until)| now < *until);
        let at = self
            .0
            .iter()
            .position(|(known, _, _)| known.question == key.question)?;
        let (known, answer, until) = self
            .0
            .remove(at)
            .filter(|(known, _, _)| known.version == key.version)?;
        self.0.push_back((
            known,
            answer.clone(),
            if key.version.is_some() {
                now + MAX_REUSE_TIME
            } else {
                until
            },
        ));
        Some(answer)
    }

    pub fn keep(&mut self, key: Key, answer: &Response, took: Duration, now: Instant) {
        if took < EXPENSIVE {
            return;
        }
        if self.0.len() >= MAX_ANSWERS {
            self.0.pop_front();
        }
        let reuse_time = if key.version.is_some() {
            MAX_REUSE_TIME
        } else {
            (took * REUSE_FACTOR).min(MAX_REUSE_TIME)
        };
        self.0.push_back((key, answer.clone(), now + reuse_time));
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::Flow;
    use scheduler::Visibility;

    use super::*;

    fn flow(job: u64, sight: Option<Visibility>) -> Key {
        Key {
            question: Question::Flow {
                job,
                sight,
                max_jobs: 1,
            },
            version: None,
        }
    }

    #[test]
    fn an_answer_about_a_finished_job_is_kept_while_it_is_polled() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let finished = || Key {
            question: Question::Usage { job: 1 },
            version: Some(JobVersion::default()),
        };
        cache.keep(
            finished(),
            &Response::JobUsage(Default::default()),
            EXPENSIVE,
            now,
        );
        let kept = [20, 40, 60, 90].map(|after_s| {
            cache
                .get(&finished(), now + Duration::from_secs(after_s))
                .is_some()
        });
        assert_eq!(kept, [true, true, true, false]);

        let running = || Key {
            version: None,
            ..finished()
        };
        cache.keep(
            running(),
            &Response::JobUsage(Default::default()),
            EXPENSIVE,
            now,
        );
        assert_eq!(
            [cache.get(&finished(), now), cache.get(&running(), now)],
            [None, None]
        );
    }

    #[test]
    fn an_answer_is_reused_in_proportion_to_its_cost_and_only_for_the_same_sight() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let answer = Response::Flow(Flow::default());
        for (job, took_ms) in [(1, 1), (2, 10), (3, 1_000)] {
            cache.keep(
                flow(job, None),
                &answer,
                Duration::from_millis(took_ms),
                now,
            );
        }
        let limited = Visibility {
            owner: "bob".to_owned(),
            queues: [].into(),
        };
        assert_eq!(cache.get(&flow(3, Some(limited)), now), None);
        let mut kept = |after_s| {
            let later = now + Duration::from_secs(after_s);
            (1..=3)
                .filter(|job| cache.get(&flow(*job, None), later).is_some())
                .collect::<Vec<_>>()
        };
        assert_eq!([kept(0), kept(2), kept(30)], [vec![2, 3], vec![3], vec![]]);
    }
}
