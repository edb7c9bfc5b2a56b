//! The sequential specification of one job, against which Porcupine checks a history.

use porcupine_rs::{Model, Operation};

/// A job as a read shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Job {
    pub id: u64,
    pub priority: i32,
    pub is_cancelled: bool,
}

/// A call and its result. `None` stands for a write without an answer, which may take effect at any later time or never.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A submit under the job's request id, with the id that it returned.
    Submit(Option<u64>),
    /// A change of the priority, and whether it was accepted.
    SetPriority(i32, Option<bool>),
    Cancel,
    /// A read, which finds the job or doesn't.
    Read(Option<Job>),
}

/// The model of a held job, which changes only through calls.
#[derive(Debug, Clone)]
pub struct HeldJob;

/// The id of a job whose submit got no answer, until a call reveals it.
const UNKNOWN_ID: u64 = 0;

impl Model for HeldJob {
    type State = Option<Job>;
    type Op = Call;
    type Metadata = ();

    fn init() -> Option<Job> {
        None
    }

    fn step(state: &Option<Job>, call: &Call) -> (bool, Option<Job>) {
        let with_id = |job: Job, id: u64| {
            if job.id == UNKNOWN_ID {
                Job { id, ..job }
            } else {
                job
            }
        };
        match (*state, *call) {
            (None, Call::Submit(id)) => (
                true,
                Some(Job {
                    id: id.unwrap_or(UNKNOWN_ID),
                    priority: 0,
                    is_cancelled: false,
                }),
            ),
            (None, Call::Read(None)) | (Some(_), Call::Submit(None)) => (true, *state),
            (None, _) | (Some(_), Call::Read(None)) => (false, *state),
            (Some(job), Call::Submit(Some(id))) => {
                (with_id(job, id).id == id, Some(with_id(job, id)))
            }
            (Some(job), Call::Read(Some(read))) => (with_id(job, read.id) == read, Some(read)),
            (Some(job), Call::SetPriority(_, accepted)) if job.is_cancelled => {
                (accepted != Some(true), *state)
            }
            (Some(job), Call::SetPriority(priority, accepted)) => {
                (accepted != Some(false), Some(Job { priority, ..job }))
            }
            (Some(job), Call::Cancel) => (
                true,
                Some(Job {
                    is_cancelled: true,
                    ..job
                }),
            ),
        }
    }
}

/// A call that began at `call_time`. A write without an answer has no `return_time`.
pub fn operation(
    client: u32,
    call_time: i64,
    return_time: Option<i64>,
    op: Call,
) -> Operation<HeldJob> {
    Operation {
        client_id: Some(client),
        call_time,
        return_time: return_time.unwrap_or(i64::MAX),
        op,
        metadata: None,
    }
}

#[cfg(test)]
mod tests {
    use super::{Call::*, *};

    fn read(id: u64, priority: i32, is_cancelled: bool) -> Call {
        Read(Some(Job {
            id,
            priority,
            is_cancelled,
        }))
    }

    /// Whether calls that don't overlap are linearizable.
    fn holds(calls: &[Call]) -> bool {
        let is_answered = |call: Call| !matches!(call, Submit(None) | SetPriority(_, None));
        let timed = calls.iter().zip((0..).step_by(2));
        let history: Vec<_> = timed
            .map(|(call, at)| operation(0, at, is_answered(*call).then_some(at + 1), *call))
            .collect();
        porcupine_rs::check_operations(&history)
    }

    #[test]
    fn a_write_without_an_answer_may_take_effect_late_or_never() {
        assert!(holds(&[
            Submit(None),
            Read(None),
            read(7, 0, false),
            Submit(Some(7))
        ]));
        assert!(holds(&[
            Submit(Some(7)),
            SetPriority(1, None),
            read(7, 0, false),
            read(7, 1, false)
        ]));
        assert!(holds(&[
            Submit(Some(7)),
            SetPriority(1, None),
            Cancel,
            SetPriority(2, Some(false)),
            read(7, 0, true)
        ]));
    }

    #[test]
    fn lost_doubled_and_stale_results_are_rejected() {
        assert!(!holds(&[Submit(Some(7)), Read(None)]));
        assert!(!holds(&[Submit(Some(7)), Submit(Some(8))]));
        assert!(!holds(&[Submit(None), read(7, 0, false), Submit(Some(8))]));
        assert!(!holds(&[
            Submit(Some(7)),
            SetPriority(1, Some(true)),
            read(7, 0, false)
        ]));
        assert!(!holds(&[
            Submit(Some(7)),
            SetPriority(1, None),
            read(7, 1, false),
            read(7, 0, false)
        ]));
        assert!(!holds(&[Submit(Some(7)), Cancel, read(7, 0, false)]));
        assert!(!holds(&[
            Submit(Some(7)),
            Cancel,
            SetPriority(1, Some(true))
        ]));
    }
}
