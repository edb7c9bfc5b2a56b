//! Reading records of jobs, strictly: those of a snapshot and those of the history.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use imbl::OrdMap;
use proto::{
    internal::{
        JobTerms,
        state_jobs::{self, FormerRevision},
        state_tasks,
    },
    v1::{Cause, DependencyCondition},
};

use super::{SnapshotError, fact_from};
use crate::{
    job::{
        Array, AttemptRecords, Chunk, Counts, Edge, Failures, Gang, Group, HasJobTerms, Indexed,
        Job, JobSettings, Kill, Lease, NodeEnd, Phase, Publication, Published, RareFields, Record,
        Runs, Streaks, TaskPhase, Tasks, Text,
    },
    resources::shape::Shape,
    sharing::preemption::Losses,
    submission::blobs::Hash,
};

/// Decodes a job's settings, without interning them.
pub(crate) fn read_settings(terms: &JobTerms) -> Result<JobSettings, SnapshotError> {
    if terms.resources.is_none() {
        return Err(SnapshotError("a job without resources"));
    }

    let mut requirements = terms.requirements();
    let paused_workers = terms.paused_workers.iter();
    requirements.paused_workers = paused_workers.map(|name| name.as_str().into()).collect();

    Ok(terms.settings(
        terms.owner.as_str().into(),
        terms.queue.as_str().into(),
        Arc::new(requirements),
    ))
}

/// Decodes a task's published outputs, with its ordinal.
pub(crate) fn read_published(
    output: state_tasks::Published,
) -> Result<(u32, Published), SnapshotError> {
    if output.manifest.is_none() {
        return Err(SnapshotError("outputs without a manifest"));
    }
    Ok((output.ordinal, output.into()))
}

pub(crate) fn read_job(
    job: state_jobs::Job,
    settings: Arc<JobSettings>,
) -> Result<Job, SnapshotError> {
    let counts = job.counts.unwrap_or_default();
    let counts = Counts {
        pending: counts.pending,
        backoff: counts.backoff,
        leased: counts.leased,
        running: counts.running,
        publishing: counts.publishing,
        succeeded: counts.succeeded,
        failed: counts.failed,
        cancelled: counts.cancelled,
        skipped: counts.skipped,
        blocked: counts.blocked,
        grown: counts.grown,
    };
    Ok(Job {
        text: Text::new(&job.name, &job.spec),
        settings,
        tasks: Tasks::restore(counts.total(), place_of(job.rest)?),
        records: OrdMap::new(),
        counts,
        created_ms: job.created_ms,
        started_ms: job.started_ms.into(),
        ended_ms: job.ended_ms.into(),
        ended_s: job.ended_s,
        highest_attempt: job.highest_attempt,
        runs: Runs {
            ends: job.ends,
            run_ms: job.run_ms,
        },
        held: job.held,
        released: job.released,
        extra: job.extra.map(read_extra).transpose()?.map(Box::new),
        indexed: Indexed::default(),
    })
}

fn read_extra(extra: state_jobs::Extra) -> Result<RareFields, SnapshotError> {
    let groups: BTreeMap<_, _> = extra
        .failures
        .into_iter()
        .map(|group| {
            let kind = (group.cause, group.exit_code, group.signal);
            (
                kind,
                Group {
                    count: group.count,
                    ordinals: group.ordinals,
                    detail: group.detail.into(),
                },
            )
        })
        .collect();
    // A slice would keep the whole piece in memory.
    let copied = |former: &FormerRevision| FormerRevision {
        spec: Bytes::copy_from_slice(&former.spec),
        ..*former
    };
    Ok(RareFields {
        ranges: (!extra.ranges.is_empty()).then(|| Array::new(extra.ranges)),
        after: extra
            .after
            .into_iter()
            .map(|edge| Edge {
                job: edge.job,
                condition: DependencyCondition::try_from(edge.condition).unwrap_or_default(),
                exit_codes: edge.exit_codes.into(),
                met: edge.met,
            })
            .collect(),
        blobs: extra
            .blobs
            .iter()
            .map(hash_of)
            .collect::<Result<_, SnapshotError>>()?,
        reason: extra.reason.map(Into::into),
        failures: Failures { groups },
        streaks: extra.streaks.map(Streaks::decode).map(Arc::new),
        outputs: Default::default(),
        details_bytes: extra.details_bytes,
        stopped_ms: extra.stopped_ms,
        stopped_cause: Cause::try_from(extra.stopped_cause).unwrap_or_default(),
        released_ms: extra.released_ms,
        not_before_ms: extra.not_before_ms,
        armed: [None; 3],
        gang: extra.gang.map(Gang::decode),
        keys: Default::default(),
        fired: [extra.fired_limits & 1 != 0, extra.fired_limits & 2 != 0],
        cost_nanos: extra.cost_nanos,
        restored_cost_nanos: extra.restored_cost_nanos,
        archived_dependents: extra.archived_dependents.map(Box::new),
        reused_tasks: extra.reused_tasks,
        reused_job_id: extra.reused_job_id,
        overwritten_outputs: extra.overwritten_outputs,
        overwriting: extra.overwriting_ordinals.try_into().ok(),
        losses: Losses {
            evictions: extra.evictions,
            cpu_ms: extra.lost_cpu_ms,
        },
        evicted_for: extra.evicted_for,
        stalled_by: (!extra.stalled_by.is_empty()).then(|| extra.stalled_by.into()),
        waiting_since_ms: extra.waiting_since_ms,
        revisions: (!extra.revisions.is_empty())
            .then(|| Arc::new(extra.revisions.iter().map(copied).collect())),
    })
}

/// Adds a chunk to a job's tasks, unless it doesn't fit their number.
pub(crate) fn add_chunk(
    tasks: &mut Tasks,
    number: u32,
    chunk: Arc<Chunk>,
) -> Result<(), SnapshotError> {
    if number >= tasks.count().div_ceil(crate::job::CHUNK) {
        return Err(SnapshotError("a chunk of no tasks"));
    }
    if chunk
        .facts
        .as_ref()
        .is_some_and(|facts| facts.newest.len() != tasks.length_of(number) as usize)
    {
        return Err(SnapshotError("facts that can't be read"));
    }
    tasks.insert(number, chunk);
    Ok(())
}

pub(crate) fn read_chunk(chunk: state_tasks::Chunk) -> Result<Chunk, SnapshotError> {
    let words: [u64; 12] = chunk
        .planes
        .try_into()
        .map_err(|_| SnapshotError("a chunk has twelve words"))?;
    let [a, b, c, d, e, f, g, h, i, j, k, l] = words;
    let planes = [[a, b, c, d], [e, f, g, h], [i, j, k, l]];
    // There is no code 7.
    if (0..4).any(|word| planes.iter().fold(u64::MAX, |all, plane| all & plane[word]) != 0) {
        return Err(SnapshotError("an unknown place"));
    }
    if chunk.newest.is_empty() {
        return Ok(Chunk {
            planes,
            facts: None,
        });
    }
    let facts = AttemptRecords {
        newest: chunk.newest.into(),
        entries: chunk.entries.to_vec(),
    };
    if !facts.readable() {
        return Err(SnapshotError("facts that can't be read"));
    }
    Ok(Chunk {
        planes,
        facts: Some(facts),
    })
}

pub(super) fn read_record(record: state_tasks::Record) -> Result<Record, SnapshotError> {
    use state_tasks::record::Phase as In;
    let small =
        |count: u32| u16::try_from(count).map_err(|_| SnapshotError("a count that is too high"));
    let phase = match record.phase {
        None => Phase::Pending,
        Some(In::BackoffUntilMs(until_ms)) => Phase::Backoff { until_ms },
        Some(In::Lease(lease)) => Phase::Leased(Lease {
            session: lease.session,
            granted_index: lease.granted_index,
            granted_wall_ms: lease.granted_wall_ms,
            granted_ms: lease.granted_ms,
            start_delay_ms: lease.start_delay_ms,
            revision: lease.revision,
            kill: lease.kill_index.map(|index| Kill {
                index,
                cause: Cause::try_from(lease.kill_cause).unwrap_or_default(),
            }),
            start_ms: lease.start_ms,
            image: lease.image_digest[..]
                .try_into()
                .ok()
                .map(proto::image::Digest)
                .map(Box::new),
            ahead: lease.ahead,
            has_exited: lease.has_exited,
            pinned: lease
                .pinned
                .as_ref()
                .map(|shape| Box::new(Shape::from(shape))),
        }),
        Some(In::NodeEnd(end)) => Phase::Ended(NodeEnd::decode(&end)?),
        Some(In::Publication(publication)) => Phase::Publishing(Arc::new(Publication {
            assigned: publication
                .session
                .map(|session| (session, publication.assigned_index)),
            fact: fact_from(&publication.fact).ok_or(SnapshotError("a fact that can't be read"))?,
            manifest: Bytes::copy_from_slice(&publication.manifest),
            began_ms: publication.began_ms,
        })),
    };
    Ok(Record {
        attempt: record.attempt,
        failures: small(record.failures)?,
        lost: small(record.lost)?,
        requeues: small(record.requeues)?,
        memory_mib: record.memory_mib,
        evictions: small(record.evictions)?,
        eviction: record.eviction.map(|eviction| Box::new(eviction.into())),
        phase,
    })
}

pub(super) fn hash_of(bytes: &Bytes) -> Result<Hash, SnapshotError> {
    Hash::try_from(&bytes[..]).map_err(|_| SnapshotError("a hash isn't 32 bytes"))
}

fn place_of(code: u32) -> Result<TaskPhase, SnapshotError> {
    if code <= 6 {
        Ok(TaskPhase::from_code(code as u8))
    } else {
        Err(SnapshotError("an unknown place"))
    }
}
