//! Answers that were expensive to compute.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use coordinator_core::Question;
use proto::internal::call_response::Response;

/// An answer is reused for this multiple of its processor time, so that polling it takes 0.5 % of a processor.
const REUSE_FACTOR: u32 = 200;
const MAX_REUSE_TIME: Duration = Duration::from_secs(30);
/// A cheaper answer is not kept, so that callers of a small grid always see their own writes.
const EXPENSIVE: Duration = Duration::from_millis(2);
/// An answer has up to 3 MiB.
const MAX_ANSWERS: usize = 32;

/// The answers, oldest first, each with the end of its reuse.
#[derive(Default)]
pub struct Cache(VecDeque<(Question, Response, Instant)>);

impl Cache {
    pub fn get(&mut self, question: &Question, now: Instant) -> Option<Response> {
        self.0.retain(|(_, _, until)| now < *until);
        self.0.iter().find(|(known, _, _)| known == question).map(|(_, answer, _)| answer.clone())
    }

    pub fn keep(&mut self, question: &Question, answer: &Response, took: Duration, now: Instant) {
        if took < EXPENSIVE {
            return;
        }
        if self.0.len() >= MAX_ANSWERS {
            self.0.pop_front();
        }
        self.0.push_back((question.clone(), answer.clone(), now + (took * REUSE_FACTOR).min(MAX_REUSE_TIME)));
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::Flow;
    use scheduler::Visibility;

    use super::*;

    fn flow(job: u64, sight: Option<Visibility>) -> Question {
        Question::Flow { job, sight, max_jobs: 1 }
    }

    #[test]
    fn an_answer_is_reused_in_proportion_to_its_cost_and_only_for_the_same_sight() {
        let (mut cache, now, answer) = (Cache::default(), Instant::now(), Response::Flow(Flow::default()));
        for (job, took_ms) in [(1, 1), (2, 10), (3, 1_000)] {
            cache.keep(&flow(job, None), &answer, Duration::from_millis(took_ms), now);
        }
        let limited = Visibility { owner: "bob".to_owned(), queues: [].into() };
        assert_eq!(cache.get(&flow(3, Some(limited)), now), None);
        let mut kept = |after_s| {
            let later = now + Duration::from_secs(after_s);
            (1..=3).filter(|job| cache.get(&flow(*job, None), later).is_some()).collect::<Vec<_>>()
        };
        assert_eq!([kept(0), kept(2), kept(30)], [vec![2, 3], vec![3], vec![]]);
    }
}
