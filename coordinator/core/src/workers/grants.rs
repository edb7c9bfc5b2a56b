//! Instructions to workers: the events of an entry, rendered for the sessions that they concern.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::{
    legacy::WorkerRelease,
    v1::{
        AttemptKey, Cause, Grant, GrantedJob, Instructions, Kill, Manifest, Publish, Resources,
        TimeLimit, coordinator_message, open_session::Resume,
    },
};
use scheduler::{Event, Instruction, State};

use crate::{core::context::Context, limits, messages::CallId, workers::specs::Specs};

/// The newest jobs whose specs were sent on a worker's connection.
#[derive(Debug, Default)]
pub(crate) struct SentSpecs {
    /// The revision, resources and time limit that each job was last sent with.
    sent: BTreeMap<u64, (u32, Resources, u64)>,
    /// The jobs in the order sent, with the lengths of their specs.
    order: VecDeque<(u64, usize)>,
    bytes: usize,
    release: WorkerRelease,
}

impl SentSpecs {
    /// For a new connection of a worker of this release.
    pub(crate) fn new(release: WorkerRelease) -> Self {
        Self {
            release,
            ..Self::default()
        }
    }

    /// Whether the spec must be sent, again when the revision, the resources or the time limit differ.
    fn must_send(&mut self, job: u64, length: usize, needs: (u32, Resources, u64)) -> bool {
        match self.sent.insert(job, needs) {
            Some(before) => before != needs,
            None => {
                self.order.push_back((job, length));
                self.bytes += length;
                while (self.order.len() > limits::MAX_SPECS_PER_CONNECTION
                    || self.bytes > limits::MAX_SPEC_BYTES_PER_CONNECTION)
                    && let Some((oldest, length)) = self.order.pop_front()
                {
                    self.sent.remove(&oldest);
                    self.bytes -= length;
                }
                true
            }
        }
    }
}

/// The instructions for one session: those of one entry, or all outstanding ones after a reconnect.
#[derive(Debug, Default)]
pub(crate) struct InstructionBatch {
    grants: Vec<(AttemptKey, bool, Option<Resources>)>,
    kills: Vec<(AttemptKey, Cause)>,
    /// Attempts that are to start if they are nodes of a multi-node job whose nodes are all ready.
    starts: Vec<AttemptKey>,
    publications: Vec<(AttemptKey, Manifest)>,
    /// The current time limits, in milliseconds, of jobs whose attempts the session may hold.
    time_limits: BTreeMap<u64, u64>,
}

/// The instructions that an entry causes, by session.
pub(crate) fn batches(state: &State, events: &[Event]) -> BTreeMap<u64, InstructionBatch> {
    let mut batches: BTreeMap<u64, InstructionBatch> = BTreeMap::new();
    for event in events {
        match event {
            Event::Granted {
                session,
                key,
                ahead,
                resources,
            } => {
                batches
                    .entry(*session)
                    .or_default()
                    .grants
                    .push((*key, *ahead, *resources));
            }
            Event::TimeLimitChanged { job, time_limit_ms } => {
                for session in state.sessions_of(*job) {
                    batches
                        .entry(session)
                        .or_default()
                        .time_limits
                        .insert(*job, *time_limit_ms);
                }
            }
            Event::NodeStarts { session, key } => {
                batches.entry(*session).or_default().starts.push(*key)
            }
            Event::KillAsked {
                session,
                key,
                cause,
            } => {
                batches
                    .entry(*session)
                    .or_default()
                    .kills
                    .push((*key, *cause));
            }
            Event::PublicationAssigned { session, key } => {
                let manifest = state.publication(*session, key);
                let batch = batches.entry(*session).or_default();
                batch
                    .publications
                    .extend(manifest.map(|manifest| (*key, manifest)));
            }
            _ => {}
        }
    }
    batches
}

impl InstructionBatch {
    /// All outstanding instructions for a resumed session, except those that its worker says it has.
    pub(crate) fn for_resumed_session(state: &State, resume: &Resume) -> Self {
        let mut batch = Self::default();
        let place = |key: &AttemptKey| (key.job_id, key.ordinal, key.attempt);
        let [held, publishing] = [&resume.held, &resume.publishing]
            .map(|keys| keys.iter().map(place).collect::<BTreeSet<_>>());
        let mut with_former_limit = BTreeSet::new();
        for instruction in state.instructions_of(resume.session) {
            if let Instruction::Grant { key, .. } = &instruction {
                batch.starts.push(*key);
                if state.revision_of(key).map(|(_, limit_ms)| limit_ms)
                    != state.time_limit_ms(key.job_id)
                {
                    with_former_limit.insert(key.job_id);
                }
            }
            match instruction {
                Instruction::Grant {
                    key,
                    ahead,
                    resources,
                    ..
                } if !held.contains(&place(&key)) => {
                    batch.grants.push((key, ahead, resources));
                }
                // The time limit may have been changed while the worker was away.
                Instruction::Grant { key, .. } => {
                    let time_limit_ms = state.time_limit_ms(key.job_id);
                    batch
                        .time_limits
                        .insert(key.job_id, time_limit_ms.unwrap_or_default());
                }
                Instruction::Kill { key, cause, .. } => batch.kills.push((key, cause)),
                Instruction::Publish { key, manifest, .. }
                    if !publishing.contains(&place(&key)) =>
                {
                    batch.publications.push((key, manifest));
                }
                Instruction::Publish { .. } => {}
            }
        }
        // A worker applies a limit to all attempts of the job, but that of a retry is only for later ones.
        batch
            .time_limits
            .retain(|job, _| !with_former_limit.contains(job));
        batch
    }
}

impl Specs {
    /// Sends a batch to a session. `call` is the session's stream, and `sent` the specs already sent on it.
    pub(crate) fn instruct(
        &mut self,
        context: &mut Context,
        (call, sent): (CallId, &mut SentSpecs),
        index: u64,
        batch: &InstructionBatch,
    ) {
        let mut instructions = Instructions {
            index,
            ..Instructions::default()
        };
        let mut full = Vec::new();
        let mut bytes = 0;
        let mut revisions = BTreeMap::new();
        for (key, ahead, resources) in &batch.grants {
            let Some((revision, time_limit_ms)) = context.state().revision_of(key) else {
                continue;
            };
            let Some(spec) = self.of_revision(context.state(), key.job_id, revision) else {
                continue;
            };
            let Some((job_resources, _)) = context.state().needs(key.job_id) else {
                continue;
            };
            let must_send = sent.must_send(
                key.job_id,
                spec.encoded_len(),
                (revision, job_resources, time_limit_ms),
            );
            // A worker reads the specs of a message before its grants, so a message has one revision of each job.
            let is_mixed = revisions
                .insert(key.job_id, revision)
                .is_some_and(|before| before != revision);
            if bytes >= limits::MAX_INSTRUCTION_BYTES || is_mixed {
                full.push(std::mem::replace(
                    &mut instructions,
                    Instructions {
                        index,
                        ..Instructions::default()
                    },
                ));
                bytes = 0;
            }
            if must_send {
                bytes += spec.encoded_len();
                instructions.jobs.push(GrantedJob {
                    resources: Some(job_resources),
                    time_limit_ms,
                    ..spec.for_worker(sent.release)
                });
            }
            let row = spec.row(context.state(), key.ordinal);
            let Some(task_index) = context.state().index_of(key.job_id, key.ordinal) else {
                continue;
            };
            let row = row.unwrap_or_default();
            bytes += row.len();
            let attempt = Some(*key);
            let ahead = *ahead;
            let resources = *resources;
            instructions.grants.push(Grant {
                attempt,
                task_index,
                row,
                ahead,
                resources,
            });
        }
        let limit = |(job, limit): (&u64, &u64)| TimeLimit {
            job_id: *job,
            time_limit_ms: *limit,
        };
        instructions
            .time_limits
            .extend(batch.time_limits.iter().map(limit));
        for (job, limit) in &batch.time_limits {
            // The worker changes its cached spec too, so a later return to the former limit must be sent again.
            sent.sent
                .entry(*job)
                .and_modify(|(.., known)| *known = *limit);
        }
        for start in batch
            .starts
            .iter()
            .filter_map(|key| context.state().start_of_node(key))
        {
            if bytes >= limits::MAX_INSTRUCTION_BYTES {
                full.push(std::mem::replace(
                    &mut instructions,
                    Instructions {
                        index,
                        ..Instructions::default()
                    },
                ));
                bytes = 0;
            }
            bytes += start.encoded_len();
            instructions.starts.push(start);
        }
        for (key, cause) in &batch.kills {
            let max_grace_ms = context.state().max_grace_ms(key);
            instructions.kills.push(Kill {
                attempt: Some(*key),
                cause: *cause as i32,
                max_grace_ms,
            });
        }
        for (key, manifest) in &batch.publications {
            let Some(task_index) = context.state().index_of(key.job_id, key.ordinal) else {
                continue;
            };
            if bytes >= limits::MAX_INSTRUCTION_BYTES {
                full.push(std::mem::replace(
                    &mut instructions,
                    Instructions {
                        index,
                        ..Instructions::default()
                    },
                ));
                bytes = 0;
            }
            bytes += manifest.encoded_len();
            let manifest = Some(manifest.clone());
            let has_checkpoint = self.has_checkpoint(context.state(), key);
            instructions.publications.push(Publish {
                attempt: Some(*key),
                manifest,
                task_index,
                has_checkpoint,
            });
        }
        for instructions in full {
            context.send_worker(
                call,
                coordinator_message::Message::Instructions(instructions),
            );
        }
        let empty = instructions.grants.is_empty()
            && instructions.kills.is_empty()
            && instructions.starts.is_empty()
            && instructions.publications.is_empty()
            && instructions.time_limits.is_empty();
        if empty {
            return;
        }
        context.send_worker(
            call,
            coordinator_message::Message::Instructions(instructions),
        );
    }
}
