//! Reports of sessions, numbered without gap: only the next number is applied, a higher one is a gap, and a lower one
//! is a repeat, which is answered from state.

mod ahead;

use proto::{
    internal::WorkerReport,
    v1::{AttemptKey, Cause, Ended, Manifest, ReportItem, report_item::Item},
};

use super::{
    Transition,
    cancel::cut,
    ends::{Ending, requeue},
};
use crate::{
    Event, Feature, Outcome, Rejection, State, Verdict,
    job::{EndedAttempt, Lease, Phase, TaskPhase},
    limits,
};

impl State {
    pub(crate) fn admit_report(&self, report: &WorkerReport) -> Result<(), Rejection> {
        self.admit_for_session(report.session)?;
        let Some(items) = &report.report else {
            return Ok(());
        };
        if items.first_sequence == 0 {
            return Err(Rejection::invalid(
                "report.first_sequence",
                "reports are numbered from 1",
            ));
        }
        let oversize = |item: &ReportItem| match &item.item {
            Some(Item::Ended(Ended {
                manifest: Some(manifest),
                ..
            })) => {
                // An empty entry has two bytes here, and more than a hundred in the state.
                let too_many = self.has(Feature::BoundedOutputs)
                    && manifest.entries.len() > limits::MANIFEST_ENTRIES;
                too_many || manifest.encoded_len() > limits::MANIFEST_BYTES
            }
            _ => false,
        };
        if items.items.iter().any(oversize) {
            let bytes = limits::MANIFEST_BYTES;
            let entries = limits::MANIFEST_ENTRIES;
            let message =
                format!("an inline manifest has more than {bytes} bytes or {entries} entries");
            return Err(Rejection::invalid("report.items", message)
                .hint("store it and name it by its hash"));
        }
        Ok(())
    }

    /// The verdict on a repeated or refused item, derived from the attempt's current state.
    fn verdict_of(&self, session: u64, key: &AttemptKey) -> Verdict {
        let Some(job) = self.jobs.get(key.job_id) else {
            return Verdict::Fenced;
        };
        if let Some(record) = job
            .records
            .get(&key.ordinal)
            .filter(|record| record.attempt == key.attempt)
        {
            match &record.phase {
                Phase::Leased(lease) if lease.session == session => return Verdict::Accepted,
                Phase::Publishing(publication) => {
                    let assigned = publication
                        .assigned
                        .is_some_and(|(assigned, _)| assigned == session);
                    let ran_it = publication.fact.session == session;
                    return if assigned || ran_it {
                        Verdict::Accepted
                    } else {
                        Verdict::Fenced
                    };
                }
                Phase::Ended(end) if end.fact.session == session => return Verdict::Accepted,
                Phase::Leased(_) | Phase::Pending | Phase::Backoff { .. } | Phase::Ended(_) => {}
            }
        }
        let outputs = job
            .extra
            .as_deref()
            .and_then(|extra| extra.outputs.get(key.ordinal));
        if outputs.is_some_and(|published| published.attempt == key.attempt) {
            return Verdict::Published;
        }
        if key.ordinal >= job.tasks.count() {
            return Verdict::Fenced;
        }
        let by_this = |fact: &EndedAttempt| fact.attempt == key.attempt && fact.session == session;
        if job.facts(key.ordinal).iter().any(by_this) {
            Verdict::Accepted
        } else {
            Verdict::Fenced
        }
    }
}

impl Transition<'_> {
    pub fn report(&mut self, report: &WorkerReport) -> Outcome {
        let id = report.session;
        let applied = |transition: &Self| {
            transition
                .state
                .sessions
                .get(&id)
                .map_or(0, |session| session.applied_sequence)
        };
        let before = applied(self);
        let Some(items) = &report.report else {
            return Outcome::Reported {
                applied_sequence: before,
                gap: false,
                verdicts: Vec::new(),
            };
        };
        if items.first_sequence > before + 1 {
            return Outcome::Reported {
                applied_sequence: before,
                gap: true,
                verdicts: Vec::new(),
            };
        }
        let mut verdicts = Vec::new();
        for (sequence, item) in (items.first_sequence..).zip(&items.items) {
            let key = item.attempt.unwrap_or_default();
            if sequence <= before {
                verdicts.push((sequence, self.state.verdict_of(id, &key)));
                continue;
            }
            // A refused item consumes its number too, or all later items would wait for ever.
            self.state
                .sessions
                .get_mut(&id)
                .expect("it was looked up")
                .applied_sequence = sequence;
            if !self.take_up(id, &key, item) {
                verdicts.push((sequence, self.state.verdict_of(id, &key)));
            }
        }
        self.promote(id);
        Outcome::Reported {
            applied_sequence: applied(self),
            gap: false,
            verdicts,
        }
    }

    /// Applies one item; returns false if the session doesn't hold the lease or publication that it reports on.
    fn take_up(&mut self, session: u64, key: &AttemptKey, item: &ReportItem) -> bool {
        match &item.item {
            None => false,
            Some(Item::Started(started)) => {
                self.started(session, key, started.start_time_ms, &started.image_digest)
            }
            Some(Item::Ready(ready)) => self.node_ready(session, key, ready),
            Some(Item::Returned(_)) => self.returned(session, key),
            Some(Item::Ended(ended)) => self.ended(session, key, ended),
            Some(Item::Published(published)) => self.published(session, key, &published.etags),
            Some(Item::PublicationFailed(failed)) => {
                self.publication_failed(session, key, &failed.detail, failed.retryable)
            }
        }
    }

    fn started(
        &mut self,
        session: u64,
        key: &AttemptKey,
        start_ms: i64,
        image_digest: &[u8],
    ) -> bool {
        let Some(held) = self
            .state
            .jobs
            .get(key.job_id)
            .and_then(|job| job.records.get(&key.ordinal))
        else {
            return false;
        };
        let mine = held.attempt == key.attempt
            && held.lease().is_some_and(|lease| lease.session == session);
        if !mine {
            return false;
        }
        let is_metered = self.state.has(Feature::Budgets);
        let job = self.state.jobs.get_mut(key.job_id).expect("it was found");
        let lease = job
            .records
            .get_mut(&key.ordinal)
            .and_then(|record| record.lease_mut())
            .expect("it was found");
        if lease.start_ms.is_some() {
            return true;
        }
        lease.start_ms = Some(start_ms);
        if is_metered {
            lease.start_delay_ms =
                u32::try_from(self.state.time_ms - lease.granted_ms).unwrap_or(u32::MAX);
        }
        lease.image = image_digest
            .try_into()
            .ok()
            .map(proto::image::Digest)
            .map(Box::new);
        let ahead = lease.ahead;
        job.counts.leased -= 1;
        job.counts.running += 1;
        job.started_ms.set_once(start_ms);
        if ahead {
            self.count_start(session, key);
        }
        self.state.meter_attempt(session, key.job_id);
        self.events
            .push(Event::AttemptStarted { session, key: *key });
        self.touch_tasks(key.job_id, key.ordinal, 1);
        true
    }

    /// Requeues the task of an attempt that was returned unstarted. This costs an attempt number, but no retry.
    fn returned(&mut self, session_id: u64, key: &AttemptKey) -> bool {
        let Some(lease) = self.take_lease(session_id, key) else {
            return false;
        };
        if let Some(session) = self.state.sessions.get_mut(&session_id) {
            session.sated = true;
        }
        self.events.push(Event::AttemptReturned {
            session: session_id,
            key: *key,
        });
        let killed = lease.kill.map(|kill| kill.cause);
        let is_node = self.state.nodes_of(key.job_id) > 0;
        // A node can't be queued again without the others, so its return counts as the loss of its worker.
        if let Some(cause) = killed.or(is_node.then_some(Cause::WorkerLost)) {
            let ended = Ended {
                cause: cause as i32,
                ..Ended::default()
            };
            let fact = fact_of(&lease, key, &ended, self.state.wall_ms);
            self.end_attempt(Ending {
                key: *key,
                fact,
                killed,
                retryable: is_node,
                manifest: None,
            });
            return true;
        }
        let State { jobs, indexes, .. } = &mut *self.state;
        let job = jobs.get_mut(key.job_id).expect("it was found");
        // `take_lease` has already set the record to pending.
        requeue(job, indexes, key.job_id, key.ordinal);
        self.touch_tasks(key.job_id, key.ordinal, 1);
        true
    }

    fn ended(&mut self, session_id: u64, key: &AttemptKey, ended: &Ended) -> bool {
        let Some(lease) = self.take_lease(session_id, key) else {
            return false;
        };
        if let Some(session) = self.state.sessions.get_mut(&session_id) {
            session.sated = false;
        }
        let fact = fact_of(&lease, key, ended, self.state.wall_ms);
        if let Some(descriptor) = self
            .state
            .sessions
            .get(&session_id)
            .map(|session| session.descriptor.clone())
        {
            self.charge(&descriptor, key.job_id, &lease, &fact);
        }
        if let Some(start_ms) = fact.start_ms {
            let job = self.state.jobs.get_mut(key.job_id).expect("it was found");
            job.started_ms.set_once(start_ms);
        }
        let manifest = ended
            .manifest
            .as_ref()
            .filter(|manifest| !is_empty(manifest));
        let good = fact.cause == Cause::ExitCode && fact.exit_code == 0;
        let killed = self
            .state
            .stop_cause(key, ended, lease.kill.map(|kill| kill.cause));
        let requeues = self
            .state
            .jobs
            .get(key.job_id)
            .is_some_and(|job| job.settings.requeues(fact.cause, fact.exit_code));
        // A node's failure says nothing about its worker, since any other node may have caused it.
        if killed.is_none() && !requeues && self.state.nodes_of(key.job_id) == 0 {
            self.note_health(session_id, key, &fact, good);
        }
        self.end_attempt(Ending {
            key: *key,
            fact,
            killed,
            retryable: ended.retryable,
            manifest: manifest.map(|manifest| manifest.encode_to_vec().into()),
        });
        true
    }
}

/// Whether a manifest lists no outputs, so that there is nothing to publish.
fn is_empty(manifest: &Manifest) -> bool {
    manifest.entries.is_empty() && manifest.hash.is_empty()
}

/// The fact to record for an attempt that a session reported.
pub(super) fn fact_of(
    lease: &Lease,
    key: &AttemptKey,
    ended: &Ended,
    wall_ms: i64,
) -> EndedAttempt {
    let reported = (ended.start_time_ms != 0).then_some(ended.start_time_ms);
    EndedAttempt {
        attempt: key.attempt,
        session: lease.session,
        place: TaskPhase::Failed,
        cause: Cause::try_from(ended.cause).unwrap_or(Cause::Unspecified),
        exit_code: ended.exit_code,
        signal: ended.signal,
        granted_wall_ms: lease.granted_wall_ms,
        revision: lease.revision,
        start_ms: reported.or(lease.start_ms),
        end_ms: if ended.end_time_ms == 0 {
            wall_ms
        } else {
            ended.end_time_ms
        },
        run_ms: ended.run_ms,
        cpu_ms: ended.cpu_ms,
        max_memory_kib: ended.max_memory_kib,
        stdout_bytes: ended.stdout_bytes,
        stderr_bytes: ended.stderr_bytes,
        log_bundle: ended.log_bundle,
        log_proof: ended.log_proof[..].try_into().ok(),
        image: ended.image_digest[..]
            .try_into()
            .ok()
            .map(proto::image::Digest)
            .or(lease.image.as_deref().copied()),
        detail: cut(&ended.detail, limits::DETAIL_BYTES).into(),
    }
}
