//! Instructions to workers: the events of an entry, rendered for the sessions that they concern.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proto::{
    legacy::{self, WorkerRelease},
    v1::{
        AttemptKey, Cause, Grant, GrantedJob, Instructions, JobSpec, Kill, Manifest, Publish,
        Resources, Rows, TimeLimit, coordinator_message, open_session::Resume,
    },
};
use scheduler::{Event, Feature, Instruction, State};

use crate::{
    core::context::Context,
    jobs::{rows::RowReader, steps},
    limits,
    messages::CallId,
};

/// Decoded specs of jobs that are being granted, within [`limits::MAX_CACHED_SPEC_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct Specs {
    /// The specs, by job and revision.
    jobs: BTreeMap<(u64, u32), Spec>,
    bytes: usize,
}

#[derive(Debug)]
struct Spec {
    job: GrantedJob,
    rows: Option<Rows>,
    reader: RowReader,
    /// Bytes of the encoded spec.
    length: usize,
}

impl Specs {
    fn of(&mut self, state: &State, job: u64) -> Option<&mut Spec> {
        self.of_revision(state, job, state.current_revision(job))
    }

    fn of_revision(&mut self, state: &State, job: u64, revision: u32) -> Option<&mut Spec> {
        if !self.jobs.contains_key(&(job, revision)) {
            let spec = Spec::read(state, job, revision)?;
            self.bytes += spec.bytes();
            // The oldest job is evicted first: it is the most likely to have had all its grants.
            while self.bytes > limits::MAX_CACHED_SPEC_BYTES
                && let Some((_, oldest)) = self.jobs.pop_first()
            {
                self.bytes -= oldest.bytes();
            }
            self.jobs.insert((job, revision), spec);
        }
        self.jobs.get_mut(&(job, revision))
    }

    /// Whether tasks of one job have outputs of another as inputs.
    pub(crate) fn reads_from(&mut self, state: &State, reader: u64, job: u64) -> bool {
        let spec = self
            .of(state, reader)
            .and_then(|spec| spec.job.spec.as_ref());
        spec.is_some_and(|spec| {
            spec.inputs
                .iter()
                .any(|input| is_output_of(&input.source, job))
        })
    }

    /// Whether the task of a job reads what its submitter sends.
    pub(crate) fn takes_input(&mut self, state: &State, job: u64) -> bool {
        self.of(state, job)
            .and_then(|spec| spec.job.spec.as_ref())
            .is_some_and(|spec| spec.takes_input)
    }
}

impl Spec {
    fn read(state: &State, job: u64, revision: u32) -> Option<Self> {
        let encoded = state.spec_of_revision(job, revision)?;
        let length = encoded.len();
        let legacy_syntax = state.has_legacy_syntax(job, encoded);
        let mut spec = JobSpec::decode(encoded).ok()?;
        steps::resolve(&mut spec, job);
        // The next leader may be of an older release, which ends the stream of a worker that asks for input.
        spec.takes_input &= state.has(Feature::MachineSessions);
        // The worker gets its own row with each grant; the whole table it has no use for.
        let rows = spec.array.take().and_then(|array| array.rows);
        let owner = state.submission(job)?.terms.owner;
        let job = GrantedJob {
            job_id: job,
            spec: Some(spec),
            resources: None,
            owner,
            time_limit_ms: 0,
            legacy_syntax,
            revision,
        };
        Some(Self {
            job,
            rows,
            reader: RowReader::default(),
            length,
        })
    }

    /// The job in a syntax that a worker of this release reads correctly.
    fn for_worker(&self, release: WorkerRelease) -> GrantedJob {
        let mut job = self.job.clone();
        if let Some(spec) = job
            .spec
            .as_mut()
            .filter(|spec| spec.current_staging && release != WorkerRelease::Current)
        {
            super::old_outputs::spell_out_directories(spec);
        }
        match (&mut job.spec, release, job.legacy_syntax) {
            (Some(spec), WorkerRelease::First, false) => legacy::to_legacy_syntax(spec),
            (Some(spec), WorkerRelease::Second, true) => legacy::to_current_syntax(spec),
            _ => {}
        }
        job
    }

    /// Approximate memory use, in bytes.
    fn bytes(&self) -> usize {
        let rows = if self.rows.is_some() {
            limits::MAX_CACHED_ROWS_BYTES
        } else {
            0
        };
        self.length + limits::MAX_CACHED_JOB_BYTES + rows
    }
}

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
                spec.length,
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
                bytes += spec.length;
                instructions.jobs.push(GrantedJob {
                    resources: Some(job_resources),
                    time_limit_ms,
                    ..spec.for_worker(sent.release)
                });
            }
            let row = spec
                .rows
                .as_ref()
                .and_then(|rows| spec.reader.row(context.state(), rows, key.ordinal));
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
            let spec = self
                .of(context.state(), key.job_id)
                .and_then(|spec| spec.job.spec.as_ref());
            // The nodes of a multi-node job share node 0's checkpoint.
            let has_checkpoint = spec.is_some_and(|spec| {
                spec.checkpoint.is_some() && (spec.nodes == 0 || key.ordinal == 0)
            });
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

/// Whether an input's source is an output of a job, or may be once its placeholders are replaced.
fn is_output_of(source: &str, job: u64) -> bool {
    let Some(named) = source.strip_prefix("job:") else {
        return source.starts_with('{');
    };
    let task = named.split('/').next().unwrap_or_default();
    task.contains('{')
        || task
            .split('.')
            .next()
            .is_some_and(|text| text.parse() == Ok(job))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_names_the_job_whose_output_it_is() {
        for (source, expected) in [
            ("job:41/a", true),
            ("job:41.7/a", true),
            ("job:41", true),
            ("job:{line}/a", true),
            ("{line}", true),
            ("job:4/41", false),
            ("job:4.41/a", false),
            ("s3://b/job:41/a", false),
            ("job:", false),
        ] {
            assert_eq!(is_output_of(source, 41), expected, "{source}");
        }
    }
}
