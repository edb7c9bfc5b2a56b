//! Finds the succeeded tasks whose `job:` inputs have changed since they ran (`docs/design/results.md`).
//!
//! Nothing is stored about readers. A task is out of date if a result that it reads changed after its grant, if it got a
//! superseded result, or if it reads from a task that is out of date.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Take,
    ops::Range,
    path::Path,
};

use proto::{
    internal::{Refusal, call_request::Request, call_response::Response},
    ranges, template,
    v1::{ExplainJobRequest, IndexRange, OutOfDate},
};
use scheduler::{Detail, Feature, Reader, ResultChange, State};

use crate::{
    auth::authorization::{Action, Rights},
    calls::CallOrigin,
    core::context::Context,
    history::{History, Purpose},
    jobs::{
        queries,
        sources::{self, Source, SourceTasks},
    },
    limits,
    pools::Needs,
    workers::sessions::Sessions,
};

/// The most jobs, the explained one included, that one call examines.
const MAX_JOBS: usize = 256;
/// The most steps of one call. A step is a look at one task, or at [`SPEC_BYTES_PER_STEP`] of a spec.
const MAX_STEPS: usize = 50_000;
const SPEC_BYTES_PER_STEP: usize = 256;
/// The most indexes in an answer.
const MAX_INDEXES: usize = 1_000;

/// Answers `ExplainJob`. If the job reads from jobs in the history, they are fetched first, and the call comes back here.
pub(crate) fn explain(
    context: &mut Context,
    history: &mut History,
    (sessions, needs): (&Sessions, &Needs),
    origin: CallOrigin,
    request: ExplainJobRequest,
) -> Result<(), Refusal> {
    let call = origin.call;
    let mut explanation = queries::explain(context, history, (sessions, needs), &origin, &request)?;

    match find(context, history, &origin, &request) {
        Ok(out_of_date) => {
            explanation.out_of_date = out_of_date;
            context.reply(call, Response::Explanation(explanation));
        }
        Err(NotFetched(jobs)) => {
            let purpose = Purpose::Query(origin, Request::ExplainJob(request));
            // The purpose comes back only if none of the jobs has to be fetched.
            let _ = history.fetch_first(context, call, purpose, &jobs);
        }
    }
    Ok(())
}

/// Jobs in the history that are needed, and haven't been fetched for the call yet.
struct NotFetched(Vec<u64>);

/// A job that the explained one reads from, directly or not, or that job itself.
struct FlowJob<'s> {
    state: &'s State,
    sources: Vec<Source>,
    /// Whether the grid's rules let its tasks read superseded results.
    reads_superseded: bool,
}

/// An input, with the job that it takes files from.
struct SourceJob<'s> {
    state: &'s State,
    id: u64,
    source: &'s Source,
    /// The relation of the input's job to this one, if it may have got superseded results.
    reader: Option<Reader>,
}

/// The out-of-date tasks of one job, and the jobs behind that.
#[derive(Default)]
struct Finding {
    indexes: BTreeSet<u64>,
    changed_jobs: BTreeSet<u64>,
    rerun_jobs: BTreeSet<u64>,
    /// The changed jobs whose rerun has failed.
    failed_jobs: BTreeSet<u64>,
}

impl Finding {
    /// Adds out-of-date tasks with the jobs behind `cause`, unless there are no such tasks.
    fn add(&mut self, indexes: Vec<u64>, cause: &Self) {
        if indexes.is_empty() {
            return;
        }

        self.indexes.extend(indexes);
        self.changed_jobs.extend(&cause.changed_jobs);
        self.rerun_jobs.extend(&cause.rerun_jobs);
        self.failed_jobs.extend(&cause.failed_jobs);
    }
}

/// The times before which a grant got other files of a source than the present ones.
#[derive(Clone, Copy, Default)]
struct LastChange {
    /// Among all tasks that are read.
    any_ms: Option<i64>,
    /// Among those whose rerun has failed.
    failed_ms: Option<i64>,
}

/// A task that has succeeded.
struct Success {
    index: u64,
    granted_ms: i64,
}

/// The work that one call may do.
#[derive(Default)]
struct Budget {
    steps: usize,
    /// Whether any job or task was left out.
    is_incomplete: bool,
}

impl Budget {
    fn spend(&mut self, steps: usize) -> bool {
        self.steps += steps;
        self.is_incomplete |= self.steps > MAX_STEPS;
        self.steps <= MAX_STEPS
    }

    /// The first of these tasks, as far as half of the remaining steps reach. The other half is for using what they show.
    fn afford(&mut self, ordinals: Range<u32>) -> Take<Range<u32>> {
        let most = MAX_STEPS.saturating_sub(self.steps) / 2;
        self.is_incomplete |= ordinals.len() > most;
        self.steps += ordinals.len().min(most);
        ordinals.take(most)
    }
}

fn find(
    context: &Context,
    history: &History,
    origin: &CallOrigin,
    request: &ExplainJobRequest,
) -> Result<Option<OutOfDate>, NotFetched> {
    let state = history.state_for(context, origin.call, request.job_id);
    let counts = state.job(request.job_id).and_then(|job| job.tasks);
    if counts.is_none_or(|counts| counts.succeeded == 0) {
        return Ok(None);
    }

    let mut budget = Budget::default();
    let jobs = collect_jobs(context, history, origin, request.job_id, &mut budget)?;

    // A job has a higher id than its sources, so their findings are there when its turn comes.
    let mut findings = BTreeMap::new();
    for &id in jobs.keys() {
        let only = request.index.filter(|_| id == request.job_id);
        let finding = examine(id, only, &jobs, &findings, &mut budget);
        findings.insert(id, finding);
    }

    let finding = findings.remove(&request.job_id).unwrap_or_default();
    if finding.indexes.is_empty() && !budget.is_incomplete {
        return Ok(None);
    }
    Ok(Some(OutOfDate {
        tasks: finding.indexes.len() as u64,
        indexes: finding.indexes.into_iter().take(MAX_INDEXES).collect(),
        changed_job_ids: finding.changed_jobs.into_iter().collect(),
        rerun_job_ids: finding.rerun_jobs.into_iter().collect(),
        failed_job_ids: finding.failed_jobs.into_iter().collect(),
        incomplete: budget.is_incomplete,
    }))
}

/// Follows the inputs of job `first`, nearest jobs first. Removed jobs, and those that the caller may not see, are left out.
fn collect_jobs<'s>(
    context: &'s Context,
    history: &'s History,
    origin: &CallOrigin,
    first: u64,
    budget: &mut Budget,
) -> Result<BTreeMap<u64, FlowJob<'s>>, NotFetched> {
    let current = context.state();
    let rights = Rights::of(current, &origin.caller);
    let is_away =
        |id: &u64| current.gone(*id).is_some() && history.moved(origin.call, *id).is_none();

    let mut jobs = BTreeMap::new();
    let mut seen = BTreeSet::from([first]);
    let mut segments = BTreeSet::new();
    let mut level = vec![first];
    while !level.is_empty() {
        let away: Vec<u64> = level.iter().copied().filter(is_away).collect();
        if !away.is_empty() {
            return Err(NotFetched(away));
        }

        for id in std::mem::take(&mut level) {
            let state = history.state_for(context, origin.call, id);
            let is_visible = state
                .whose(id)
                .is_some_and(|place| rights.may(Action::See, place));
            let steps = 1 + sources::encoded_spec(state, id).len() / SPEC_BYTES_PER_STEP;
            if !is_visible || !budget.spend(steps) {
                continue;
            }

            let sources = sources::of_job(state, id);
            for earlier in sources.iter().filter_map(Source::job) {
                if earlier >= id || seen.contains(&earlier) {
                    continue;
                }
                if seen.len() < MAX_JOBS && add_segments(current, earlier, &mut segments) {
                    seen.insert(earlier);
                    level.push(earlier);
                } else {
                    budget.is_incomplete = true;
                }
            }
            let job = FlowJob {
                state,
                sources,
                reads_superseded: current.has(Feature::ReadableSuperseded),
            };
            jobs.insert(id, job);
        }
    }
    Ok(jobs)
}

/// Adds a job's segments of the history to those that the call reads. Returns false if they would be too many.
fn add_segments(state: &State, job: u64, segments: &mut BTreeSet<u32>) -> bool {
    let needed = state.segments_of(job, Detail::Tasks);
    let new_count = needed.clone().filter(|one| !segments.contains(one)).count();
    let fits = segments.len() + new_count <= limits::MAX_SEGMENTS_PER_PAGE;

    if fits {
        segments.extend(needed);
    }
    fits
}

/// Finds the out-of-date tasks of job `id`, or checks `only` the one with this index.
fn examine(
    id: u64,
    only: Option<u64>,
    jobs: &BTreeMap<u64, FlowJob<'_>>,
    findings: &BTreeMap<u64, Finding>,
    budget: &mut Budget,
) -> Finding {
    let mut finding = Finding::default();
    let reader = &jobs[&id];
    if reader.sources.is_empty() {
        return finding;
    }

    let successes = successes(reader.state, id, only, budget);
    let Some(first_grant_ms) = successes.iter().map(|task| task.granted_ms).min() else {
        return finding;
    };

    for source in &reader.sources {
        let Some((&job, upstream)) = source.job().and_then(|job| findings.get_key_value(&job))
        else {
            continue;
        };

        let source_job = SourceJob {
            state: jobs[&job].state,
            id: job,
            source,
            reader: reader
                .state
                .reader(id, job)
                .filter(|_| reader.reads_superseded),
        };
        if may_have_changed(&source_job, first_grant_ms) {
            add_readers_of_changed(&mut finding, id, &source_job, &successes, budget);
        }
        if !upstream.indexes.is_empty() && budget.spend(successes.len()) {
            let indexes = readers_of_out_of_date(upstream, source, &successes);
            finding.add(indexes, upstream);
        }
    }
    finding
}

/// Whether any task that was granted from this time on may have got other files than the job's present results.
fn may_have_changed(job: &SourceJob<'_>, granted_ms: i64) -> bool {
    let may_stay_superseded = job.reader.is_some() && job.state.may_stay_superseded(job.id);
    may_stay_superseded || !job.state.had_ended_by(job.id, granted_ms)
}

/// Adds the `readers`, which are tasks of job `id`, that got other files from `job` than its present results.
fn add_readers_of_changed(
    finding: &mut Finding,
    id: u64,
    job: &SourceJob<'_>,
    readers: &[Success],
    budget: &mut Budget,
) {
    let source = job.source;

    // Unless each task reads another one, all tasks share one answer.
    let mut shared: Option<LastChange> = None;

    for reader in readers {
        let only = index_read_by(source, reader.index);
        let change = shared.unwrap_or_else(|| last_change(job, only, budget));
        if source.tasks() != SourceTasks::SameIndex {
            shared = Some(change);
        }

        if change.any_ms > Some(reader.granted_ms) {
            finding.indexes.insert(reader.index);
            finding.changed_jobs.insert(job.id);
            finding.rerun_jobs.insert(id);
        }
        if change.failed_ms > Some(reader.granted_ms) {
            finding.failed_jobs.insert(job.id);
        }
        if !budget.spend(1) {
            break;
        }
    }
}

/// The indexes of the `readers` that take files of an out-of-date task from a source.
fn readers_of_out_of_date(upstream: &Finding, source: &Source, readers: &[Success]) -> Vec<u64> {
    let reads_one = |reader: &u64| {
        index_read_by(source, *reader).is_none_or(|index| upstream.indexes.contains(&index))
    };
    let indexes = readers.iter().map(|reader| reader.index);
    indexes.filter(reads_one).collect()
}

/// The succeeded tasks of a job, or `only` the one with this index.
fn successes(state: &State, job: u64, only: Option<u64>, budget: &mut Budget) -> Vec<Success> {
    let success = |ordinal: u32| {
        Some(Success {
            granted_ms: state.success_granted_ms(job, ordinal)?,
            index: state.index_of(job, ordinal)?,
        })
    };
    let ordinals = budget.afford(ordinals(state, job, only));
    ordinals.filter_map(success).collect()
}

/// The one task whose outputs the task `reader_index` takes from a source; `None` if it may be any.
fn index_read_by(source: &Source, reader_index: u64) -> Option<u64> {
    match source.tasks() {
        SourceTasks::One(index) => Some(index),
        SourceTasks::SameIndex => Some(reader_index),
        SourceTasks::All | SourceTasks::Unknown => None,
    }
}

/// The last change of a source, among all tasks of its job or `only` one.
fn last_change(job: &SourceJob<'_>, only: Option<u64>, budget: &mut Budget) -> LastChange {
    let SourceJob {
        state,
        id,
        source,
        reader,
    } = *job;

    let change_ms = |ordinal: u32| match state.last_result_change(id, ordinal)? {
        ResultChange::Replaced { wall_ms } => {
            let until_ms = reader.and_then(|reader| state.superseded_until_ms(id, ordinal, reader));
            until_ms.max(Some(wall_ms))
        }
        ResultChange::Added { wall_ms } => is_read(state, id, ordinal, source).then_some(wall_ms),
    };

    let mut last = LastChange::default();
    for ordinal in budget.afford(ordinals(state, id, only)) {
        let changed_ms = change_ms(ordinal);
        last.any_ms = last.any_ms.max(changed_ms);
        if state.has_failed_rerun(id, ordinal) {
            last.failed_ms = last.failed_ms.max(changed_ms);
        }
    }
    last
}

/// Whether a source takes any of a task's first outputs. With a placeholder that can't be told, and in a pipeline whose
/// steps overlap the answer is usually no.
fn is_read(state: &State, job: u64, ordinal: u32, source: &Source) -> bool {
    let may_be_another_task = source.tasks() == SourceTasks::Unknown;
    if may_be_another_task || !template::placeholders(source.path()).is_empty() {
        return false;
    }
    let Some(outputs) = state.result(job, ordinal) else {
        return false;
    };

    // The paths of a stored manifest are on S3.
    let is_stored = !outputs.manifest.hash.is_empty();
    let mut entries = outputs.manifest.entries.iter();
    is_stored || entries.any(|entry| Path::new(&entry.path).starts_with(source.path()))
}

/// The ordinals of all tasks of a job, or `only` that of the task with this index.
fn ordinals(state: &State, job: u64, only: Option<u64>) -> Range<u32> {
    let array = state.ranges(job).unwrap_or_default();
    let Some(index) = only else {
        let count: u64 = array.iter().map(IndexRange::count).sum();
        return 0..u32::try_from(count).unwrap_or(u32::MAX);
    };

    ranges::ordinal_of(array, index).map_or(0..0, |ordinal| ordinal..ordinal + 1)
}
