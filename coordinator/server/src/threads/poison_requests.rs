//! Requests that stalled a coordinator's core. Every member refuses them for a while.
//!
//! The caller of such a request sees a change of leader and retries, which would stall the next leader too. So the
//! members share these requests with each other.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use coordinator_core::refusal;
use proto::v1::Role;
use proto::{
    ErrorReason,
    internal::{Caller, Culprit, Refusal, TaskCall, call_request},
};
use tokio::sync::watch;

/// The time for which a request is refused after it stalled a core.
const MEMORY: Duration = Duration::from_secs(600);
/// Records with fewer milliseconds left are not adopted; otherwise members would refresh each other's for ever.
const FORGOTTEN_MS: u64 = 10_000;
/// Requests that are remembered; the oldest make room.
const KNOWN: usize = 64;
/// With this many different culprits of one caller and method, all that caller's calls of the method are refused.
const PATTERN: usize = 3;
/// Bytes that are kept of an open request; of a longer request the hash is kept too.
const KEPT_BYTES: usize = 512;

/// The record of an open request, by which it is identified if it stalls the core.
#[derive(Debug)]
pub struct RequestRecord {
    /// The caller's name.
    caller: String,
    role: Role,
    /// The encoded request, truncated to `KEPT_BYTES`.
    bytes: Vec<u8>,
    /// The size of the whole encoded request, in bytes.
    pub size: usize,
    /// The hash of the whole request, if it was truncated.
    hash: Option<blake3::Hash>,
}

impl RequestRecord {
    /// Records a request.
    pub fn new(caller: &Caller, request: &call_request::Request) -> Self {
        // A task's request is attributed to its job, whichever attempt makes it and whichever worker forwards it.
        if let call_request::Request::TaskCall(call) = request
            && let TaskCall {
                attempt: Some(key),
                request: Some(asked),
            } = &**call
            && let Some(asked) = &asked.request
        {
            return Self::new(
                &Caller {
                    name: format!("job {}", key.job_id),
                    role: Role::Client.into(),
                    ..Caller::default()
                },
                asked,
            );
        }
        let mut bytes = proto::methods::encode_call(request);
        let size = bytes.len();
        let hash = (size > KEPT_BYTES).then(|| blake3::hash(&bytes));
        bytes.truncate(KEPT_BYTES);
        bytes.shrink_to_fit();
        Self {
            caller: caller.name.clone(),
            role: caller.role(),
            bytes,
            size,
            hash,
        }
    }

    /// The caller's name.
    pub fn caller(&self) -> &str {
        &self.caller
    }

    /// The method's name, e.g. `ListTasks`.
    pub fn method(&self) -> String {
        let key = prost::encoding::decode_key(&mut &self.bytes[..]).ok();
        key.and_then(|(number, _)| proto::methods::call_name(number))
            .unwrap_or_default()
            .to_owned()
    }

    fn hash(&self) -> blake3::Hash {
        self.hash.unwrap_or_else(|| blake3::hash(&self.bytes))
    }
}

/// The requests that are refused, and the channel that announces new ones.
#[derive(Default)]
pub struct PoisonRequests {
    known: Mutex<Vec<BlockedRequest>>,
    /// Whether `known` has entries. It is nearly always empty, and checks then skip the lock.
    any: AtomicBool,
    news: watch::Sender<()>,
}

#[derive(Debug, Clone)]
struct BlockedRequest {
    culprit: Culprit,
    until: Instant,
}

impl PoisonRequests {
    /// Refuses this request from now on. Requests of coordinators are exempt.
    pub fn add(&self, asked: &RequestRecord) {
        // A stream's opening request says nothing about the slow message, so the caller may open another stream.
        let is_stream = matches!(asked.method().as_str(), "WorkerConnect" | "StreamConnect");
        if asked.role != Role::Coordinator && !is_stream {
            self.learn(vec![Culprit {
                caller: asked.caller.clone(),
                method: asked.method(),
                hash: asked.hash().as_bytes().to_vec().into(),
                left_ms: MEMORY.as_millis() as u64,
            }]);
        }
    }

    /// Adds culprits, found here or reported by another member.
    pub fn learn(&self, culprits: Vec<Culprit>) {
        if culprits.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut known = self.lock();
        known.retain(|one| one.until > now);
        let before = known.len();
        for culprit in culprits
            .into_iter()
            .filter(|culprit| culprit.left_ms >= FORGOTTEN_MS)
        {
            let same = |one: &BlockedRequest| {
                one.culprit.caller == culprit.caller && one.culprit.hash == culprit.hash
            };
            if !known.iter().any(same) {
                let until = now + Duration::from_millis(culprit.left_ms).min(MEMORY);
                known.push(BlockedRequest { culprit, until });
            }
        }
        let added = known.len() > before;
        let surplus = known.len().saturating_sub(KNOWN);
        known.drain(..surplus);
        self.any.store(!known.is_empty(), Ordering::Relaxed);
        drop(known);
        if added {
            self.news.send_replace(());
        }
    }

    /// The current culprits with their remaining times, for reports to the other members.
    pub fn told(&self) -> Vec<Culprit> {
        if !self.any.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let now = Instant::now();
        let mut known = self.lock();
        known.retain(|one| one.until > now);
        self.any.store(!known.is_empty(), Ordering::Relaxed);
        let left_ms = |one: &BlockedRequest| (one.until - now).as_millis() as u64;
        known
            .iter()
            .map(|one| Culprit {
                left_ms: left_ms(one),
                ..one.culprit.clone()
            })
            .collect()
    }

    /// A receiver that is notified of new culprits.
    pub fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Refuses a request that held a coordinator up, or one of a caller whose requests of this kind do so again and again.
    pub fn check(&self, asked: &RequestRecord) -> Result<(), Refusal> {
        if !self.any.load(Ordering::Relaxed) {
            return Ok(());
        }
        let now = Instant::now();
        let hash = asked.hash();
        let method = asked.method();
        let known = self.lock();
        let of_caller = || {
            known
                .iter()
                .filter(|one| one.until > now && one.culprit.caller == asked.caller)
        };
        let same = of_caller().any(|one| one.culprit.hash[..] == hash.as_bytes()[..]);
        let alike = of_caller()
            .filter(|one| one.culprit.method == method)
            .count();
        if same || alike >= PATTERN {
            Err(refusal())
        } else {
            Ok(())
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<BlockedRequest>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The refusal for a request that stalled a core.
pub fn refusal() -> Refusal {
    refusal::refusal(
        refusal::Code::FailedPrecondition,
        ErrorReason::HeldUp,
        "this request kept a coordinator busy for seconds, and is refused for ten minutes",
        "ask for less at once; the coordinator's log says more",
    )
}

#[cfg(test)]
mod tests {
    use proto::internal::CallRequest;
    use proto::v1::{AttemptKey, CancelJobRequest, ListTasksRequest};

    use super::*;

    fn list(caller: &str, job_id: u64) -> RequestRecord {
        let caller = Caller {
            name: caller.to_owned(),
            role: Role::Client.into(),
            ..Caller::default()
        };
        RequestRecord::new(
            &caller,
            &call_request::Request::ListTasks(ListTasksRequest {
                job_id,
                ..Default::default()
            }),
        )
    }

    #[test]
    fn what_held_one_member_up_is_refused_by_the_others() {
        let here = PoisonRequests::default();
        let there = PoisonRequests::default();
        let news = there.news();
        here.add(&list("eve", 1));
        there.learn(here.told());
        assert!(news.has_changed().is_ok_and(|changed| changed));
        for members in [&here, &there] {
            assert_eq!(
                members
                    .check(&list("eve", 1))
                    .map_err(|refused| refused.reason),
                Err("HELD_UP".to_owned())
            );
            assert_eq!(members.check(&list("eve", 2)), Ok(()));
            assert_eq!(members.check(&list("ann", 1)), Ok(()));
        }
    }

    #[test]
    fn whoever_varies_it_again_and_again_is_refused_all_of_it() {
        let culprits = PoisonRequests::default();
        (1..=3).for_each(|job| culprits.add(&list("eve", job)));
        assert!(culprits.check(&list("eve", 4)).is_err());
        assert_eq!(culprits.check(&list("ann", 4)), Ok(()));
        let caller = Caller {
            name: "eve".to_owned(),
            role: Role::Client.into(),
            ..Caller::default()
        };
        let cancel = call_request::Request::CancelJob(CancelJobRequest::default());
        assert_eq!(
            culprits.check(&RequestRecord::new(&caller, &cancel)),
            Ok(())
        );
    }

    #[test]
    fn what_a_task_asks_is_its_jobs_and_not_its_workers() {
        let culprits = PoisonRequests::default();
        let of_task = |job_id: u64, attempt: u32, asked: u64| {
            let asked = call_request::Request::ListTasks(ListTasksRequest {
                job_id: asked,
                ..Default::default()
            });
            let attempt = AttemptKey {
                job_id,
                ordinal: 0,
                attempt,
            };
            let asked = CallRequest {
                request: Some(asked),
            };
            let call = TaskCall {
                attempt: Some(attempt),
                request: Some(Box::new(asked)),
            };
            let caller = Caller {
                name: "worker-1".to_owned(),
                role: Role::Worker.into(),
                ..Caller::default()
            };
            RequestRecord::new(&caller, &call_request::Request::TaskCall(Box::new(call)))
        };
        (1..=3).for_each(|asked| culprits.add(&of_task(7, 1, asked)));
        assert!(culprits.check(&of_task(7, 2, 1)).is_err());
        assert_eq!(culprits.check(&of_task(8, 1, 1)), Ok(()));
    }

    #[test]
    fn no_more_than_so_many_are_remembered() {
        let culprits = PoisonRequests::default();
        (0..1_000).for_each(|job| culprits.add(&list(&format!("eve-{job}"), job)));
        assert_eq!(culprits.told().len(), KNOWN);
        assert!(culprits.check(&list("eve-999", 999)).is_err());
    }

    #[test]
    fn a_request_is_named_however_long_it_is() {
        assert_eq!(list("eve", 1).method(), "ListTasks");
        let reason = "x".repeat(2 * KEPT_BYTES);
        let cancel = CancelJobRequest {
            reason,
            ..CancelJobRequest::default()
        };
        let asked = RequestRecord::new(
            &Caller::default(),
            &call_request::Request::CancelJob(cancel),
        );
        assert_eq!(
            (asked.method().as_str(), asked.bytes.len()),
            ("CancelJob", KEPT_BYTES)
        );
    }
}
