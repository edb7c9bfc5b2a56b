//! Answers: short task output that is delivered together with the task's end.
//!
//! A worker sends the answer with the end of an attempt. Answers are not replicated: the leader keeps the newest in
//! memory for watches. A client that misses an answer reads it from the task's log.
//!
//! An answer is stored only once its end is accepted, so that a worker can't supply an answer for a task that it never
//! held.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::v1::{AttemptKey, Report, Task, report_item::Item};
use scheduler::Verdict;

use crate::limits;

/// An answer taken out of a report, held until the report is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskAnswer {
    /// Sequence number of the report item that carried the answer.
    sequence: u64,
    attempt: AttemptKey,
    content: Bytes,
}

/// Takes the answers out of a report.
pub(crate) fn take(report: &mut Report) -> Vec<TaskAnswer> {
    let mut answers = Vec::new();
    // The worker chooses the first number, and it isn't validated yet.
    for (sequence, item) in (report.first_sequence..=u64::MAX).zip(&mut report.items) {
        if let (Some(attempt), Some(Item::Ended(ended))) = (item.attempt, &mut item.item)
            && let Some(content) = ended.answer.take()
            && content.len() <= limits::ANSWER_BYTES
        {
            answers.push(TaskAnswer {
                sequence,
                attempt,
                content,
            });
        }
    }
    answers
}

/// The newest answers, within [`limits::MAX_ANSWERS_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct AnswerCache {
    held: BTreeMap<AnswerKey, Bytes>,
    order: VecDeque<AnswerKey>,
    bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AnswerKey {
    job: u64,
    ordinal: u32,
    attempt: u32,
}

impl AnswerCache {
    /// Stores the answers whose ends were accepted, now or earlier. `verdicts` lists the report items that were not
    /// simply accepted, sorted by sequence number.
    pub(crate) fn accept(&mut self, answers: Vec<TaskAnswer>, verdicts: &[(u64, Verdict)]) {
        for answer in answers {
            let position =
                verdicts.binary_search_by_key(&answer.sequence, |(sequence, _)| *sequence);
            let is_fenced = position.is_ok_and(|position| verdicts[position].1 == Verdict::Fenced);

            if !is_fenced {
                self.keep(&answer.attempt, answer.content);
            }
        }
    }

    /// Stores an answer, and drops the oldest ones until the cache is within its limit.
    fn keep(&mut self, attempt: &AttemptKey, answer: Bytes) {
        let key = AnswerKey {
            job: attempt.job_id,
            ordinal: attempt.ordinal,
            attempt: attempt.attempt,
        };
        self.bytes += weight(&answer);
        match self.held.insert(key, answer) {
            // A report that was sent again.
            Some(before) => self.bytes -= weight(&before),
            None => self.order.push_back(key),
        }

        while self.bytes > limits::MAX_ANSWERS_BYTES
            && let Some(oldest) = self.order.pop_front()
        {
            if let Some(dropped) = self.held.remove(&oldest) {
                self.bytes -= weight(&dropped);
            }
        }
    }

    /// Attaches stored answers to the ended tasks, `space` bytes at most. Each task comes with its ordinal.
    pub(crate) fn tell(&self, tasks: &mut [(u32, Task)], mut space: usize) {
        for (ordinal, task) in tasks {
            if task.end_time.is_none() {
                continue;
            }

            let key = AnswerKey {
                job: task.job_id,
                ordinal: *ordinal,
                attempt: task.attempt,
            };
            if let Some(answer) = self.held.get(&key)
                && answer.len() <= space
            {
                space -= answer.len();
                task.answer = Some(answer.clone());
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The bytes that an answer is charged, with a fixed overhead so that empty answers count too.
fn weight(answer: &Bytes) -> usize {
    answer.len() + 128
}

#[cfg(test)]
mod tests {
    use proto::v1::{Ended, ReportItem};

    use super::*;

    fn report(ordinal: u32, answer: Vec<u8>) -> Report {
        let attempt = Some(AttemptKey {
            job_id: 7,
            ordinal,
            attempt: 1,
        });
        let ended = Ended {
            answer: Some(answer.into()),
            ..Default::default()
        };
        Report {
            first_sequence: 1,
            items: vec![ReportItem {
                attempt,
                item: Some(Item::Ended(ended)),
            }],
        }
    }

    fn told(answers: &AnswerCache, ordinal: u32, attempt: u32, space: usize) -> Option<Bytes> {
        let task = Task {
            job_id: 7,
            attempt,
            end_time: Some(Default::default()),
            ..Default::default()
        };
        let mut tasks = [(ordinal, task)];
        answers.tell(&mut tasks, space);
        let [(_, task)] = tasks;
        task.answer
    }

    #[test]
    fn an_answer_leaves_the_report_and_is_told_with_its_attempt_alone() {
        let mut answers = AnswerCache::default();
        let mut sent = report(3, b"42".to_vec());
        let taken = take(&mut sent);
        answers.accept(taken.clone(), &[(1, Verdict::Fenced)]);
        assert_eq!(
            told(&answers, 3, 1, 100),
            None,
            "it wasn't its worker's to say"
        );
        answers.accept(taken, &[(2, Verdict::Fenced)]);
        assert_eq!(
            sent,
            Report {
                items: report(3, Vec::new()).items,
                first_sequence: 1
            }
            .without_answers()
        );
        assert_eq!(told(&answers, 3, 1, 100).as_deref(), Some(&b"42"[..]));
        assert_eq!(told(&answers, 3, 2, 100), None);
        assert_eq!(told(&answers, 2, 1, 100), None);
        assert_eq!(told(&answers, 3, 1, 1), None);
    }

    #[test]
    fn only_the_newest_are_held() {
        let mut answers = AnswerCache::default();
        let count = 2 * limits::MAX_ANSWERS_BYTES / limits::ANSWER_BYTES;
        for ordinal in 0..count as u32 {
            answers.accept(
                take(&mut report(ordinal, vec![0; limits::ANSWER_BYTES])),
                &[],
            );
            answers.accept(
                take(&mut report(ordinal, vec![0; limits::ANSWER_BYTES])),
                &[],
            );
        }
        answers.accept(
            take(&mut report(count as u32, vec![0; limits::ANSWER_BYTES + 1])),
            &[],
        );
        assert!(answers.bytes <= limits::MAX_ANSWERS_BYTES);
        assert!(answers.held.len() == answers.order.len());
        assert!(told(&answers, count as u32 - 1, 1, limits::ANSWER_BYTES).is_some());
        assert!(told(&answers, count as u32, 1, limits::MAX_ANSWERS_BYTES).is_none());
        assert!(told(&answers, 0, 1, limits::ANSWER_BYTES).is_none());
    }

    trait WithoutAnswers {
        fn without_answers(self) -> Self;
    }

    impl WithoutAnswers for Report {
        fn without_answers(mut self) -> Self {
            for item in &mut self.items {
                if let Some(Item::Ended(ended)) = &mut item.item {
                    ended.answer = None;
                }
            }
            self
        }
    }
}
