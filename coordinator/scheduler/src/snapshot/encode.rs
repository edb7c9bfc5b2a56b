//! Writing: an iterator of pieces, so that a background thread encodes a clone shard by shard.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost::Message;
use proto::internal::{
    StateBlobs, StateEnd, StateHeader, StateJobs, StatePiece, StateRequests, StateSessions,
    StateStreams, StateTasks, state_blobs, state_header, state_jobs, state_piece::Piece,
    state_requests, state_sessions, state_streams, state_tasks,
};

use super::{PIECE_BYTES, fact_bytes};
use crate::{
    Feature, GangReservation, State,
    job::{Chunk, Gang, Job, JobSettings, Phase, Published, RareFields, Record, Streaks},
    resources::{licenses::License, pools, session::Row},
    submission::{
        requests::{CompactOutcome, Key},
        streams::{self, Run, Stream},
    },
};

/// The number of small records in a piece.
const RECORDS_PER_PIECE: usize = 4_096;

impl State {
    /// The pieces of a snapshot, in order, about 1 MiB each.
    pub fn encode(&self) -> Box<dyn Iterator<Item = Bytes> + '_> {
        let before = [Piece::Header(self.header())].into_iter();
        let before = before
            .chain(self.session_pieces())
            .chain(self.request_pieces())
            .chain(self.stream_pieces());
        let before = before
            .chain(self.blob_pieces())
            .chain(self.segment_pieces())
            .chain(self.gone_pieces());
        let before = before
            .chain(self.outboxes.pieces().map(Piece::Outbox))
            .chain(self.schedules.pieces().map(Piece::Schedules));
        let before = before.chain(self.definitions.pieces().map(Piece::Definitions));
        let jobs = self.jobs.by_shard().flat_map(|shard| {
            let pieces = job_pieces(&shard);
            pieces
                .into_iter()
                .chain(shard.into_iter().flat_map(|(id, job)| task_pieces(id, job)))
        });
        let end = [Piece::End(StateEnd {
            jobs: self.jobs.len(),
        })];
        Box::new(
            before
                .chain(jobs)
                .chain(end)
                .map(|piece| StatePiece { piece: Some(piece) }.encode_to_vec().into()),
        )
    }

    fn header(&self) -> StateHeader {
        let mark = |(index, digest): &(u64, [u8; 32])| state_header::Mark {
            index: *index,
            digest: Bytes::copy_from_slice(digest),
        };
        let queues = self.queues.iter().map(|(name, queue)| state_header::Queue {
            name: name.to_string(),
            weight: queue.weight,
            paused: queue.paused,
            max_running: queue.limits.max_running,
            max_cpu_milli: queue.limits.max_cpu_milli,
            max_memory_mib: queue.limits.max_memory_mib,
            max_queued: queue.limits.max_queued,
            draining: queue.draining,
            guarantee: Some(queue.guarantee),
            placement: queue.placement as i32,
            usage: Some(state_header::Usage {
                at_ms: queue.usage.at_ms,
                cpu: queue.usage.cpu,
                memory: queue.usage.memory,
                gpus: queue.usage.gpus,
                scratch: queue.usage.scratch,
            }),
            ends: queue.recent.ends,
            run_ms: queue.recent.run_ms,
            patience_ms: queue.patience_ms,
            reservation: queue
                .reservation
                .as_ref()
                .map(|kept| state_header::Reservation {
                    job_id: kept.job,
                    sessions: kept.sessions.to_vec(),
                }),
            quotas: queue.quotas.view(),
            max_gpus: queue.limits.max_gpus,
            preemption: (queue.policy != Default::default()).then(|| queue.policy.into()),
            evictions: queue.losses.evictions,
            lost_cpu_ms: queue.losses.cpu_ms,
        });
        let license = |(name, license): (&Arc<str>, &License)| state_header::License {
            name: name.to_string(),
            total: license.total,
        };
        StateHeader {
            rules_version: self.rules,
            index: self.index,
            time_ms: self.time_ms,
            wall_ms: self.wall_ms,
            digest: Bytes::copy_from_slice(&self.chain),
            marks: self.marks.iter().map(mark).collect(),
            queues: queues.collect(),
            half_life_ms: self.half_life_ms,
            licenses: self.licenses.by_name.iter().map(license).collect(),
            history: (self.has(Feature::History)).then(|| self.history.header()),
            access: (self.has(Feature::AccessControl)).then(|| self.access.header()),
            removed_newest: self
                .removed_newest()
                .map(|(owner, job)| (owner.to_string(), *job))
                .collect(),
            pools: self.pools.iter().map(pools::write).collect(),
            deleted_pools: self.deleted_pools.iter().map(pools::write).collect(),
            reservations: self.reservations.to_vec(),
            gang_reservations: self
                .gang_reservations
                .iter()
                .map(GangReservation::encode)
                .collect(),
            machines: self.next_machine - 1,
            last_legacy_job: self.last_legacy_job,
            voter_memory_bytes: self.voter_memory_bytes,
            budgets: self.budgets.iter().cloned().collect(),
            meter: (self.meter != Default::default()).then_some(self.meter),
        }
    }

    fn session_pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        let workers: Vec<String> = self
            .sessions
            .worker_names()
            .map(ToString::to_string)
            .collect();
        let sessions: Vec<state_sessions::Session> = self
            .sessions
            .iter()
            .map(|(id, session)| state_sessions::Session {
                id: *id,
                described: session.described,
                pool: session.descriptor.pool.clone(),
                labels: session.descriptor.labels.clone(),
                capacity: Some(session.descriptor.capacity.into()),
                version: session.descriptor.version.clone(),
                opened_ms: session.descriptor.opened_ms,
                silent_since_ms: session.silent_since_ms,
                draining: session.draining.as_deref().map(str::to_owned),
                applied_sequence: session.applied_sequence,
                sated: session.sated,
                cordoned: session.cordoned.as_deref().map(str::to_owned),
                quarantined: session.health.quarantined.as_deref().map(str::to_owned),
                failed_jobs: session.health.failed_jobs.clone(),
                failing_since_ms: session.health.failing_since_ms,
                succeeded_ms: session.health.succeeded_ms,
                machine: session.descriptor.machine.clone(),
                certified: session.descriptor.certified.clone(),
                full_disk: session.full_disk.as_deref().map(str::to_owned),
                gpu_fault: session.descriptor.gpu_fault.as_deref().map(str::to_owned),
                faults: session.descriptor.faults.clone(),
                rival: session.rival.as_deref().map(str::to_owned),
                failed_row: row_of(&session.health.failed_row),
                evidence: session.health.evidence.encode(self.sessions.review_ms(*id)),
                claims: session.claims.iter().map(Into::into).collect(),
            })
            .collect();
        let workers = pages(workers, RECORDS_PER_PIECE).map(|workers| StateSessions {
            workers,
            ..StateSessions::default()
        });
        let sessions = pages(sessions, RECORDS_PER_PIECE).map(|sessions| StateSessions {
            sessions,
            ..StateSessions::default()
        });
        let absences = Vec::from_iter(self.absences.iter().cloned());
        let absences = pages(absences, RECORDS_PER_PIECE).map(|absences| StateSessions {
            absences,
            ..StateSessions::default()
        });
        workers.chain(sessions).chain(absences).map(Piece::Sessions)
    }

    fn request_pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        let by_owner = self.requests.order.iter();
        let mut order = by_owner
            .flat_map(|(owner, order)| order.iter().map(move |(minute, key)| (owner, minute, key)));
        std::iter::from_fn(move || {
            // Within a piece, an owner's name is written only with the first of that owner's ids.
            let mut named: &str = "";
            let requests: Vec<_> = order
                .by_ref()
                .take(4 * RECORDS_PER_PIECE)
                .filter_map(|(owner, minute, key)| {
                    let stored = self.requests.answers.get(key)?;
                    Some(state_requests::Stored {
                        minute: *minute,
                        key: Bytes::copy_from_slice(key),
                        payload: Bytes::copy_from_slice(&stored.payload),
                        answer: Some(answer_of(&stored.answer)),
                        owner: if std::mem::replace(&mut named, owner) == &**owner {
                            String::new()
                        } else {
                            owner.to_string()
                        },
                    })
                })
                .collect();
            (!requests.is_empty()).then_some(Piece::Requests(StateRequests { requests }))
        })
    }

    fn stream_pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        let mut streams = self.streams.known.iter();
        std::iter::from_fn(move || {
            // A stream has thousands of answers at most.
            let streams: Vec<_> = streams
                .by_ref()
                .take(64)
                .map(|(key, stream)| stream_of(key, stream))
                .collect();
            (!streams.is_empty()).then_some(Piece::Streams(StateStreams { streams }))
        })
    }

    fn blob_pieces(&self) -> impl Iterator<Item = Piece> + '_ {
        let mut blobs = self.blobs.stored.values();
        std::iter::from_fn(move || {
            let blobs: Vec<_> = blobs
                .by_ref()
                .take(4)
                .map(|blob| state_blobs::Blob {
                    data: blob.data.clone(),
                    until_ms: blob.until_ms,
                    owner: blob.owner.to_string(),
                })
                .collect();
            (!blobs.is_empty()).then_some(Piece::Blobs(StateBlobs { blobs }))
        })
    }
}

/// Cuts a list into pages; none for an empty one.
fn pages<T>(items: Vec<T>, size: usize) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let page: Vec<T> = items.by_ref().take(size).collect();
        (!page.is_empty()).then_some(page)
    })
}

fn answer_of(answer: &CompactOutcome) -> state_requests::stored::Answer {
    use state_requests::stored::Answer as Out;
    match answer {
        CompactOutcome::Jobs { first, count } => Out::Jobs(state_requests::Jobs {
            first: *first,
            count: *count,
        }),
        CompactOutcome::Cancelled { job, count, note } => {
            Out::Cancelled(state_requests::Cancelled {
                job: *job,
                count: *count,
                note: *note as u32,
            })
        }
        CompactOutcome::Job(job) => Out::Job(*job),
        CompactOutcome::Worker(name) => Out::Worker(name.to_string()),
        CompactOutcome::Queue(name) => Out::Queue(name.to_string()),
        CompactOutcome::License(name) => Out::License(name.to_string()),
        CompactOutcome::FairShare(half_life_ms) => Out::HalfLifeMs(*half_life_ms),
        CompactOutcome::History => Out::History(true),
        CompactOutcome::Token(id) => Out::Token(id.to_string()),
        CompactOutcome::Role(binding) => Out::Role(binding.as_ref().clone()),
        CompactOutcome::Budget(name) => Out::Budget(name.to_string()),
        CompactOutcome::Definition { revision } => Out::DefinitionRevision(*revision),
        CompactOutcome::Pool(name) => Out::Pool(name.to_string()),
        CompactOutcome::Schedule { id, run } => {
            Out::Schedule(state_requests::ScheduleAnswer { id: *id, run: *run })
        }
        CompactOutcome::Secret(grant) => Out::Secret(grant.as_ref().clone()),
        CompactOutcome::Revocation(subject) => Out::Revocation(subject.to_string()),
    }
}

fn stream_of(key: &Key, stream: &Stream) -> state_streams::Stream {
    let answer = |run: &Run| state_streams::Answer {
        first: run.first,
        count: run.count,
        answer: Some(match &run.answer {
            streams::StreamAnswer::Jobs(job) => state_streams::answer::Answer::FirstJob(*job),
            streams::StreamAnswer::Refused(refusal) => {
                state_streams::answer::Answer::Refusal(refusal.as_ref().clone())
            }
        }),
    };
    state_streams::Stream {
        key: Bytes::copy_from_slice(key),
        last: stream.last,
        minute: stream.minute,
        answers: stream.answers.iter().map(answer).collect(),
        owner: stream.owner.to_string(),
    }
}

/// The jobs of one shard, in pieces of bounded size, each with its own table of terms.
fn job_pieces(shard: &[(u64, &Arc<Job>)]) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut known: BTreeMap<Arc<JobSettings>, u32> = BTreeMap::new();
    let mut piece = StateJobs::default();
    let mut bytes = 0;
    for (_, job) in shard {
        let settings_position = *known.entry(job.settings.clone()).or_insert_with(|| {
            piece.terms.push(job.settings.message());
            piece.terms.len() as u32 - 1
        });
        bytes += job.text.spec().len() + job.text.name().len() + job.replaced_spec_bytes() + 100;
        piece.jobs.push(job_of(job, settings_position));
        if bytes >= PIECE_BYTES {
            pieces.push(Piece::Jobs(std::mem::take(&mut piece)));
            known.clear();
            bytes = 0;
        }
    }
    if !piece.jobs.is_empty() {
        pieces.push(Piece::Jobs(piece));
    }
    pieces
}

pub(crate) fn job_of(job: &Job, settings_position: u32) -> state_jobs::Job {
    let counts = &job.counts;
    state_jobs::Job {
        spec: Bytes::copy_from_slice(job.text.spec()),
        name: job.text.name().to_owned(),
        terms: settings_position,
        created_ms: job.created_ms,
        started_ms: job.started_ms.get(),
        ended_ms: job.ended_ms.get(),
        ended_s: job.ended_s,
        highest_attempt: job.highest_attempt,
        ends: job.runs.ends,
        run_ms: job.runs.run_ms,
        held: job.held,
        released: job.released,
        rest: job.tasks.rest() as u32,
        extra: job.extra.as_deref().map(extra_of),
        counts: Some(state_jobs::Counts {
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
        }),
    }
}

fn extra_of(extra: &RareFields) -> state_jobs::Extra {
    let groups = extra.failures.groups.iter();
    state_jobs::Extra {
        ranges: extra
            .ranges
            .as_ref()
            .map_or_else(Vec::new, |array| array.ranges().to_vec()),
        after: extra
            .after
            .iter()
            .map(|edge| state_jobs::Edge {
                job: edge.job,
                condition: edge.condition as i32,
                met: edge.met,
                exit_codes: edge.exit_codes.to_vec(),
            })
            .collect(),
        blobs: extra
            .blobs
            .iter()
            .map(|hash| Bytes::copy_from_slice(hash))
            .collect(),
        reason: extra.reason.as_deref().map(str::to_owned),
        failures: groups
            .map(|((cause, exit_code, signal), group)| state_jobs::Group {
                cause: *cause,
                exit_code: *exit_code,
                signal: *signal,
                count: group.count,
                ordinals: group.ordinals.clone(),
                detail: group.detail.to_string(),
            })
            .collect(),
        streaks: extra.streaks.as_deref().map(Streaks::encode),
        details_bytes: extra.details_bytes,
        stopped_ms: extra.stopped_ms,
        stopped_cause: extra.stopped_cause as i32,
        released_ms: extra.released_ms,
        not_before_ms: extra.not_before_ms,
        fired_limits: u32::from(extra.fired[0]) | u32::from(extra.fired[1]) << 1,
        cost_nanos: extra.cost_nanos,
        restored_cost_nanos: extra.restored_cost_nanos,
        archived_dependents: extra.archived_dependents.as_deref().cloned(),
        reused_tasks: extra.reused_tasks,
        reused_job_id: extra.reused_job_id,
        gang: extra.gang.as_deref().map(Gang::encode),
        overwritten_outputs: extra.overwritten_outputs,
        overwriting_ordinals: extra.overwriting.map_or_else(Vec::new, Vec::from),
        evictions: extra.losses.evictions,
        lost_cpu_ms: extra.losses.cpu_ms,
        evicted_for: extra.evicted_for,
        stalled_by: extra.stalled_by.as_deref().unwrap_or_default().to_owned(),
        waiting_since_ms: extra.waiting_since_ms,
        revisions: extra.revisions.as_deref().cloned().unwrap_or_default(),
    }
}

/// A job's chunks, task records and outputs, in pieces of bounded size.
fn task_pieces(id: u64, job: &Job) -> impl Iterator<Item = Piece> + '_ {
    let mut chunks = job
        .tasks
        .chunks_from(0)
        .map(|(number, chunk)| chunk_of(number, chunk))
        .peekable();
    let mut records = job.records.iter().peekable();
    let mut outputs = job
        .extra
        .as_deref()
        .into_iter()
        .flat_map(|extra| extra.outputs.iter_from(0))
        .peekable();
    std::iter::from_fn(move || {
        let mut piece = StateTasks {
            job: id,
            ..StateTasks::default()
        };
        let mut bytes = 0;
        while bytes < PIECE_BYTES {
            if let Some(chunk) = chunks.next() {
                bytes += 120 + 3 * chunk.newest.len() + chunk.entries.len();
                piece.chunks.push(chunk);
            } else if let Some((ordinal, record)) = records.next() {
                let record = record_of(*ordinal, record);
                bytes += record.encoded_len();
                piece.records.push(record);
            } else if let Some((ordinal, published)) = outputs.next() {
                let published = published_of(ordinal, published);
                bytes += published.encoded_len();
                piece.outputs.push(published);
            } else {
                break;
            }
        }
        (bytes > 0).then_some(Piece::Tasks(piece))
    })
}

pub(crate) fn chunk_of(number: u32, chunk: &Chunk) -> state_tasks::Chunk {
    let (newest, entries) = match &chunk.facts {
        None => (Vec::new(), Bytes::new()),
        Some(facts) => (
            facts.newest.to_vec(),
            Bytes::copy_from_slice(&facts.entries),
        ),
    };
    state_tasks::Chunk {
        number,
        planes: chunk.planes.concat(),
        newest,
        entries,
    }
}

pub(crate) fn published_of(ordinal: u32, published: Published) -> state_tasks::Published {
    published.into_message(ordinal)
}

fn record_of(ordinal: u32, record: &Record) -> state_tasks::Record {
    use state_tasks::record::Phase as Out;
    let phase = match &record.phase {
        Phase::Pending => None,
        Phase::Backoff { until_ms } => Some(Out::BackoffUntilMs(*until_ms)),
        Phase::Leased(lease) => Some(Out::Lease(state_tasks::Lease {
            session: lease.session,
            granted_index: lease.granted_index,
            granted_wall_ms: lease.granted_wall_ms,
            kill_index: lease.kill.map(|kill| kill.index),
            kill_cause: lease.kill.map_or(0, |kill| kill.cause as i32),
            granted_ms: lease.granted_ms,
            start_delay_ms: lease.start_delay_ms,
            start_ms: lease.start_ms,
            image_digest: lease
                .image
                .as_ref()
                .map(|digest| digest.0.to_vec())
                .unwrap_or_default()
                .into(),
            revision: lease.revision,
            ahead: lease.ahead,
            has_exited: lease.has_exited,
            pinned: lease.pinned.as_deref().map(|shape| (*shape).into()),
        })),
        Phase::Ended(end) => Some(Out::NodeEnd(end.encode())),
        Phase::Publishing(publication) => Some(Out::Publication(state_tasks::Publication {
            session: publication.assigned.map(|(session, _)| session),
            assigned_index: publication.assigned.map_or(0, |(_, index)| index),
            fact: fact_bytes(&publication.fact).into(),
            manifest: publication.manifest.clone(),
            began_ms: publication.began_ms,
        })),
    };
    state_tasks::Record {
        ordinal,
        attempt: record.attempt,
        failures: u32::from(record.failures),
        lost: u32::from(record.lost),
        requeues: u32::from(record.requeues),
        memory_mib: record.memory_mib,
        evictions: u32::from(record.evictions),
        eviction: record.eviction.as_deref().map(Into::into),
        phase,
    }
}

fn row_of(row: &Row) -> Option<state_sessions::Row> {
    (row.count > 0).then_some(state_sessions::Row {
        job_id: row.job,
        count: row.count,
        lowest_ordinal: row.lowest,
        highest_ordinal: row.highest,
    })
}
