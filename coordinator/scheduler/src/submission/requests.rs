//! Request ids, and their outcomes: a timeout at a client never makes a second job.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet, Vector};
use proto::{
    ErrorReason,
    internal::{Request, command::Command},
    v1::{RoleBinding, SecretGrant},
};

use crate::{Code, Outcome, Rejection, ScheduleOutcome, limits, submission::definitions};

/// BLAKE3 of owner and id, cut to 16 bytes: a collision is out of the question.
pub(crate) type Key = [u8; 16];

/// Time is kept in minutes, so that many ids are forgotten by one entry.
const MINUTE_MS: u64 = 60_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Requests {
    pub answers: OrdMap<Key, Stored>,
    /// Each owner's ids in order of arrival, with the minute at which they expire. Older rules kept all ids under the
    /// empty name.
    pub order: OrdMap<Arc<str>, Vector<(u64, Key)>>,
    /// Derived: the earliest minute of expiry of each owner.
    due: OrdSet<(u64, Arc<str>)>,
    /// Derived from the rules: whether ids are kept per owner.
    pub by_owner: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The hash of the request's content, cut to 16 bytes.
    pub payload: Key,
    pub answer: CompactOutcome,
}

/// An [`Outcome`] in as few bytes as it needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CompactOutcome {
    Jobs { first: u64, count: u32 },
    Cancelled { job: u64, count: u32, note: Note },
    Job(u64),
    Worker(Arc<str>),
    Queue(Arc<str>),
    License(Arc<str>),
    FairShare(u64),
    History,
    Token(Arc<str>),
    Role(Box<RoleBinding>),
    Revocation(Arc<str>),
    Secret(Box<SecretGrant>),
    Pool(Arc<str>),
    Budget(Arc<str>),
    Definition { revision: u32 },
    Schedule { id: u64, run: u32 },
}

/// The reason why a cancel stopped nothing, or not all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// There is nothing to say.
    None = 0,
    /// The job had ended.
    JobEnded = 1,
    /// The tasks that were named had ended.
    TasksEnded = 2,
    /// Outputs are being published: those tasks end by themselves.
    Publishing = 3,
    /// The running tasks had already been asked to stop.
    AskedBefore = 4,
}

impl Note {
    pub(crate) fn from_code(code: u32) -> Option<Self> {
        [
            Self::None,
            Self::JobEnded,
            Self::TasksEnded,
            Self::Publishing,
            Self::AskedBefore,
        ]
        .into_iter()
        .find(|note| *note as u32 == code)
    }

    /// The message for the caller who cancelled this job; empty for [`Note::None`].
    pub fn text(self, job: u64) -> String {
        match self {
            Self::None => String::new(),
            Self::JobEnded => format!("job {job} had ended before"),
            Self::TasksEnded => format!("these tasks of job {job} had ended before"),
            Self::Publishing => {
                format!("outputs of job {job} are being published: those tasks end by themselves")
            }
            Self::AskedBefore => {
                format!("what runs of job {job} was asked to stop before; `--grace 0` kills it now")
            }
        }
    }
}

impl CompactOutcome {
    /// The stored form of an outcome; `None` for outcomes of commands that aren't deduplicated by request id.
    fn of(outcome: &Outcome) -> Option<Self> {
        Some(match outcome {
            Outcome::Jobs { first, count, .. } => Self::Jobs {
                first: *first,
                count: *count,
            },
            Outcome::Cancelled { job, count, note } => Self::Cancelled {
                job: *job,
                count: *count,
                note: *note,
            },
            Outcome::Job(job) => Self::Job(*job),
            Outcome::Worker(name) => Self::Worker(name.as_str().into()),
            Outcome::Queue(name) => Self::Queue(name.as_str().into()),
            Outcome::License(name) => Self::License(name.as_str().into()),
            Outcome::FairShare(half_life_ms) => Self::FairShare(*half_life_ms),
            Outcome::History => Self::History,
            Outcome::Token(id) => Self::Token(id.as_str().into()),
            Outcome::Role(binding) => Self::Role(Box::new(binding.clone())),
            Outcome::Revocation(subject) => Self::Revocation(subject.as_str().into()),
            Outcome::Budget(name) => Self::Budget(name.as_str().into()),
            Outcome::Definition(id) => Self::Definition {
                revision: id.revision,
            },
            Outcome::Pool(name) => Self::Pool(name.as_str().into()),
            Outcome::Schedule(outcome) => Self::Schedule {
                id: outcome.id,
                run: outcome.run,
            },
            Outcome::Secret(grant) => Self::Secret(Box::new(grant.clone())),
            Outcome::Blob(_)
            | Outcome::Session(_)
            | Outcome::Reported { .. }
            | Outcome::Streamed { .. }
            | Outcome::Count(_)
            | Outcome::Nothing => return None,
        })
    }

    /// The answer to a repeat of the command.
    pub fn outcome(&self, repeat: &Command) -> Outcome {
        match self {
            Self::Jobs { first, count } => Outcome::Jobs {
                first: *first,
                count: *count,
                duplicate: true,
            },
            Self::Cancelled { job, count, note } => Outcome::Cancelled {
                job: *job,
                count: *count,
                note: *note,
            },
            Self::Job(job) => Outcome::Job(*job),
            Self::Worker(name) => Outcome::Worker(name.to_string()),
            Self::Queue(name) => Outcome::Queue(name.to_string()),
            Self::License(name) => Outcome::License(name.to_string()),
            Self::FairShare(half_life_ms) => Outcome::FairShare(*half_life_ms),
            Self::History => Outcome::History,
            Self::Token(id) => Outcome::Token(id.to_string()),
            Self::Role(binding) => Outcome::Role(RoleBinding::clone(binding)),
            Self::Revocation(subject) => Outcome::Revocation(subject.to_string()),
            Self::Budget(name) => Outcome::Budget(name.to_string()),
            Self::Definition { revision } => {
                Outcome::Definition(definitions::named_by(repeat, *revision))
            }
            Self::Pool(name) => Outcome::Pool(name.to_string()),
            Self::Schedule { id, run } => Outcome::Schedule(ScheduleOutcome {
                id: *id,
                run: *run,
                ..ScheduleOutcome::default()
            }),
            Self::Secret(grant) => Outcome::Secret(SecretGrant::clone(grant)),
        }
    }
}

pub(crate) fn key_of(request: &Request) -> Key {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(request.owner.len() as u64).to_le_bytes());
    hasher.update(request.owner.as_bytes());
    hasher.update(request.id.as_bytes());
    let mut key = Key::default();
    key.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    key
}

fn payload_of(request: &Request) -> Key {
    let mut payload = Key::default();
    let length = request.payload_hash.len().min(16);
    payload[..length].copy_from_slice(&request.payload_hash[..length]);
    payload
}

impl Requests {
    /// The stored answer to a request, if any; a conflict if its id was used for other content.
    pub fn answered(
        &self,
        request: Option<&Request>,
    ) -> Result<Option<&CompactOutcome>, Rejection> {
        let Some(request) = request.filter(|request| !request.id.is_empty()) else {
            return Ok(None);
        };
        Rejection::at_most(
            "request_id",
            request.id.len(),
            limits::REQUEST_ID_BYTES,
            "the request id has {} bytes",
        )?;
        match self.answers.get(&key_of(request)) {
            None => Ok(None),
            Some(stored) if stored.payload == payload_of(request) => Ok(Some(&stored.answer)),
            Some(_) => {
                let message = format!(
                    "the request id `{}` was used for another request",
                    request.id
                );
                Err(Rejection::new(
                    Code::AlreadyExists,
                    ErrorReason::RequestIdConflict,
                    "request_id",
                    message,
                )
                .hint("use a new id, or none, for a request with other content"))
            }
        }
    }

    /// Stores the outcome of a request that has an id, to answer repeats.
    pub fn store(&mut self, request: Option<&Request>, outcome: &Outcome, time_ms: u64) {
        let Some(request) = request.filter(|request| !request.id.is_empty()) else {
            return;
        };
        let answer = CompactOutcome::of(outcome)
            .expect("a command with a request has an outcome that is kept");
        let owner = if self.by_owner {
            request.owner.as_str()
        } else {
            ""
        };
        let minute = (time_ms + limits::REQUEST_ID_MS).div_ceil(MINUTE_MS);
        self.put(
            owner,
            minute,
            key_of(request),
            Stored {
                payload: payload_of(request),
                answer,
            },
        );
    }

    /// Stores an answer as its owner's newest.
    pub fn put(&mut self, owner: &str, minute: u64, key: Key, stored: Stored) {
        self.answers.insert(key, stored);
        match self.order.get_mut(owner) {
            Some(order) => order.push_back((minute, key)),
            None => {
                let owner: Arc<str> = owner.into();
                self.due.insert((minute, owner.clone()));
                self.order.insert(owner, Vector::unit((minute, key)));
            }
        }
    }

    /// Evicts the oldest ids of the owner who has the most until `most` remain, so that one owner's flood can't make
    /// other owners' requests unsafe to repeat.
    pub fn bound(&mut self, most: usize) {
        while self.answers.len() > most
            && let Some((owner, _)) = self.order.iter().max_by_key(|(_, order)| order.len())
        {
            let owner = owner.clone();
            self.forget_first(&owner);
        }
    }

    fn forget_first(&mut self, owner: &Arc<str>) {
        let Some(order) = self.order.get_mut(owner) else {
            return;
        };
        let Some((minute, key)) = order.pop_front() else {
            return;
        };
        self.answers.remove(&key);
        let next = order.front().map(|(minute, _)| *minute);
        if next != Some(minute) {
            self.due.remove(&(minute, owner.clone()));
            self.due.extend(next.map(|next| (next, owner.clone())));
        }
        if next.is_none() {
            self.order.remove(owner);
        }
    }

    pub fn next_timer_ms(&self) -> Option<u64> {
        self.due.get_min().map(|(minute, _)| minute * MINUTE_MS)
    }

    /// Removes the expired ids, and returns their number.
    pub fn expire(&mut self, time_ms: u64) -> u32 {
        let mut count = 0;
        while let Some((_, owner)) = self
            .due
            .get_min()
            .filter(|(due, _)| due * MINUTE_MS <= time_ms)
            .cloned()
        {
            self.forget_first(&owner);
            count += 1;
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Key {
        [number; 16]
    }

    #[test]
    fn whoever_has_most_ids_loses_the_oldest() {
        let mut requests = Requests {
            by_owner: true,
            ..Requests::default()
        };
        let mut add = |owner: &str, number: u8| {
            requests.put(
                owner,
                u64::from(number),
                key(number),
                Stored {
                    payload: key(0),
                    answer: CompactOutcome::Job(1),
                },
            );
            requests.bound(8);
        };
        add("ann", 1);
        (2..100).for_each(|number| add("eve", number));
        (100..104).for_each(|number| add("bob", number));
        let kept: Vec<u8> = requests.answers.keys().map(|key| key[0]).collect();
        assert_eq!(kept, [1, 97, 98, 99, 100, 101, 102, 103]);
        assert_eq!(requests.next_timer_ms(), Some(MINUTE_MS));
        assert_eq!(
            (requests.expire(99 * MINUTE_MS), requests.next_timer_ms()),
            (4, Some(100 * MINUTE_MS))
        );
        assert_eq!(
            (
                requests.expire(u64::MAX),
                requests.order.len(),
                requests.due.len()
            ),
            (4, 0, 0)
        );
    }
}
