//! The chain of digests: what replicas compare. It covers the canonical bytes of every outcome and event.

use bytes::BufMut;

use crate::{
    Applied, Outcome, Rejection, ScheduleOutcome,
    job::{Job, Jobs},
    state::outcome::{End, Event, SessionEnd, StreamDecision, Verdict},
};

/// The digest after an entry, from the one before it.
pub(crate) fn next(
    before: &[u8; 32],
    index: u64,
    time_ms: u64,
    wall_ms: i64,
    applied: &Applied,
    jobs: &Jobs,
) -> [u8; 32] {
    let mut bytes = Vec::with_capacity(64 + 32 * applied.events.len());
    bytes.put_slice(before);
    bytes.put_u64_le(index);
    bytes.put_u64_le(time_ms);
    bytes.put_i64_le(wall_ms);
    for outcome in &applied.outcomes {
        put_outcome(&mut bytes, outcome);
    }
    for event in &applied.events {
        put_event(&mut bytes, event);
        if let Event::JobChanged { job } = event
            && let Some(job) = jobs.get(*job)
        {
            put_job(&mut bytes, job);
        }
    }
    *blake3::hash(&bytes).as_bytes()
}

/// Appends the counts and flags of a job that the entry changed.
fn put_job(bytes: &mut Vec<u8>, job: &Job) {
    let counts = &job.counts;
    let by_place = [
        counts.pending,
        counts.backoff,
        counts.leased,
        counts.running,
        counts.publishing,
    ];
    let by_end = [
        counts.succeeded,
        counts.failed,
        counts.cancelled,
        counts.skipped,
        job.highest_attempt,
    ];
    for count in by_place
        .into_iter()
        .chain(by_end)
        .chain([counts.blocked, counts.grown])
    {
        bytes.put_u32_le(count);
    }
    bytes.put_u8(u8::from(job.held) | u8::from(job.released) << 1);
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.put_u32_le(text.len() as u32);
    bytes.put_slice(text.as_bytes());
}

fn put_number(bytes: &mut Vec<u8>, kind: u8, number: u64) {
    bytes.put_u8(kind);
    bytes.put_u64_le(number);
}

fn put_name(bytes: &mut Vec<u8>, kind: u8, name: &str) {
    bytes.put_u8(kind);
    put_text(bytes, name);
}

fn put_outcome(bytes: &mut Vec<u8>, outcome: &Result<Outcome, Rejection>) {
    match outcome {
        // Only the code is hashed, because a rejection's wording may change with a release.
        Err(rejection) => {
            bytes.put_u8(0);
            bytes.put_u8(rejection.code as u8);
        }
        Ok(Outcome::Jobs {
            first,
            count,
            duplicate,
        }) => {
            put_number(bytes, 1, *first);
            bytes.put_u32_le(*count);
            bytes.put_u8(u8::from(*duplicate));
        }
        Ok(Outcome::Blob(hash)) => {
            bytes.put_u8(2);
            bytes.put_slice(hash);
        }
        Ok(Outcome::Cancelled {
            job,
            count,
            note: _,
        }) => {
            put_number(bytes, 3, *job);
            bytes.put_u64_le(u64::from(*count));
        }
        Ok(Outcome::Job(job)) => put_number(bytes, 4, *job),
        Ok(Outcome::Session(session)) => put_number(bytes, 5, *session),
        Ok(Outcome::Reported {
            applied_sequence,
            gap,
            verdicts,
        }) => {
            put_number(bytes, 6, *applied_sequence);
            bytes.put_u8(u8::from(*gap));
            put_verdicts(bytes, verdicts);
        }
        Ok(Outcome::Worker(name)) => put_name(bytes, 7, name),
        Ok(Outcome::Count(count)) => {
            bytes.put_u8(8);
            bytes.put_u32_le(*count);
        }
        Ok(Outcome::Nothing) => bytes.put_u8(9),
        Ok(Outcome::Queue(name)) => put_name(bytes, 10, name),
        Ok(Outcome::FairShare(half_life_ms)) => put_number(bytes, 11, *half_life_ms),
        Ok(Outcome::Streamed {
            last,
            whole,
            decided,
        }) => {
            put_number(bytes, 13, *last);
            bytes.put_u8(u8::from(*whole));
            for decision in decided {
                put_stream_decision(bytes, decision);
            }
        }
        Ok(Outcome::History) => bytes.put_u8(14),
        Ok(Outcome::License(name)) => put_name(bytes, 12, name),
        Ok(Outcome::Token(id)) => put_name(bytes, 15, id),
        Ok(Outcome::Role(binding)) => {
            put_name(bytes, 16, &binding.subject);
            put_text(bytes, &binding.queue);
            bytes.put_i32_le(binding.role);
        }
        Ok(Outcome::Revocation(subject)) => put_name(bytes, 17, subject),
        Ok(Outcome::Pool(name)) => put_name(bytes, 19, name),
        Ok(Outcome::Budget(name)) => put_name(bytes, 20, name),
        Ok(Outcome::Definition(id)) => {
            put_name(bytes, 21, &id.name);
            bytes.put_u32_le(id.revision);
        }
        Ok(Outcome::Schedule(ScheduleOutcome {
            id,
            run,
            first_job,
            skipped,
            refused: _,
        })) => {
            put_number(bytes, 30, *id);
            bytes.put_u32_le(*run);
            bytes.put_u64_le(*first_job);
            bytes.put_u32_le(*skipped);
        }
        Ok(Outcome::Secret(grant)) => {
            put_name(bytes, 18, &grant.source);
            put_text(bytes, &grant.owner);
            put_text(bytes, &grant.queue);
        }
    }
}

fn put_verdicts(bytes: &mut Vec<u8>, verdicts: &[(u64, Verdict)]) {
    for (sequence, verdict) in verdicts {
        bytes.put_u64_le(*sequence);
        bytes.put_u8(*verdict as u8);
    }
}

fn put_stream_decision(bytes: &mut Vec<u8>, decision: &StreamDecision) {
    match decision {
        StreamDecision::Jobs { first, count, job } => {
            bytes.put_u64_le(*first);
            bytes.put_u32_le(*count);
            bytes.put_u64_le(*job);
        }
        StreamDecision::Refused { sequence, refusal } => {
            bytes.put_u64_le(*sequence);
            bytes.put_i32_le(refusal.code);
        }
    }
}

fn put_attempt(bytes: &mut Vec<u8>, kind: u8, session: u64, key: &proto::v1::AttemptKey) {
    put_number(bytes, kind, session);
    bytes.put_u64_le(key.job_id);
    bytes.put_u32_le(key.ordinal);
    bytes.put_u32_le(key.attempt);
}

fn put_event(bytes: &mut Vec<u8>, event: &Event) {
    match event {
        Event::JobChanged { job } => put_number(bytes, 1, *job),
        Event::TasksChanged { job, tasks } => {
            put_number(bytes, 2, *job);
            bytes.put_u32_le(tasks.first);
            bytes.put_u32_le(tasks.count);
        }
        Event::Granted {
            session,
            key,
            ahead,
            resources,
        } => {
            put_attempt(bytes, 3, *session, key);
            bytes.put_u8(u8::from(*ahead));
            if let Some(resources) = resources {
                put_resources(bytes, resources);
            }
        }
        Event::NodeStarts { session, key } => put_attempt(bytes, 60, *session, key),
        Event::AttemptStarted { session, key } => put_attempt(bytes, 4, *session, key),
        Event::AttemptExited { session, key } => put_attempt(bytes, 70, *session, key),
        Event::AttemptReturned { session, key } => put_attempt(bytes, 5, *session, key),
        Event::AttemptEnded {
            session,
            key,
            cause,
            exit_code,
            signal,
            end,
        } => {
            put_attempt(bytes, 6, *session, key);
            bytes.put_i32_le(*cause as i32);
            bytes.put_i32_le(*exit_code);
            bytes.put_i32_le(*signal);
            put_end(bytes, end);
        }
        Event::KillAsked {
            session,
            key,
            cause,
        } => {
            put_attempt(bytes, 7, *session, key);
            bytes.put_i32_le(*cause as i32);
        }
        Event::TimeLimitChanged { job, time_limit_ms } => {
            put_number(bytes, 15, *job);
            bytes.put_u64_le(*time_limit_ms);
        }
        Event::PublicationAssigned { session, key } => put_attempt(bytes, 8, *session, key),
        Event::Published { session, key } => put_attempt(bytes, 9, *session, key),
        Event::SessionOpened { session, worker } => {
            put_number(bytes, 10, *session);
            put_text(bytes, worker);
        }
        Event::SessionChanged {
            session,
            silent,
            draining,
        } => {
            put_number(bytes, 11, *session);
            bytes.put_u8(u8::from(*silent) | u8::from(*draining) << 1);
        }
        Event::SessionEnded {
            session,
            worker,
            reason,
        } => {
            put_number(bytes, 12, *session);
            put_text(bytes, worker);
            put_session_end(bytes, reason);
        }
        Event::BlobStored { hash } => {
            bytes.put_u8(13);
            bytes.put_slice(hash);
        }
        Event::SegmentCut {
            number,
            checksum,
            data: _,
        } => {
            bytes.put_u8(16);
            bytes.put_u32_le(*number);
            bytes.put_slice(checksum);
        }
        Event::BlobForgotten { hash } => {
            bytes.put_u8(14);
            bytes.put_slice(hash);
        }
    }
}

fn put_resources(bytes: &mut Vec<u8>, resources: &proto::v1::Resources) {
    bytes.put_u64_le(resources.cpu_milli);
    bytes.put_u64_le(resources.memory_mib);
    bytes.put_u32_le(resources.gpus);
    bytes.put_u64_le(resources.scratch_gib);
}

fn put_end(bytes: &mut Vec<u8>, end: &End) {
    match end {
        End::Succeeded => bytes.put_u8(1),
        End::Publishing => bytes.put_u8(2),
        End::Failed => bytes.put_u8(3),
        End::Cancelled => bytes.put_u8(4),
        End::Retried { not_before_ms } => put_number(bytes, 5, *not_before_ms),
    }
}

fn put_session_end(bytes: &mut Vec<u8>, reason: &SessionEnd) {
    match reason {
        SessionEnd::Expired(reason) => put_name(bytes, 1, reason),
        SessionEnd::Replaced(by) => put_number(bytes, 2, *by),
    }
}
