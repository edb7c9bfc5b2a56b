//! Jobs as Slurm lists them: a line for each, and for an array one for each element that has started and one for the rest.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use cli_base::{
    connection::context,
    failure::Failure,
    grammar::{
        moment::proto_time,
        selector::{JobRef, Selector},
        slurm,
    },
    tracking::targets::{ACTIVE_STATES, FINAL_STATES},
    view::times::moment,
};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use proto::v1::{
    ExplainJobRequest, GetCallerRequest, Job, JobState, ListJobsRequest, ListTasksRequest, Task,
    TaskState,
};
use submission::sbatch::{self, OptionError, getopt::ParsedArgs};
use tonic::Code;

use super::state::{self, State, States};

/// Jobs that are fetched concurrently.
const PARALLEL_CALLS: usize = 16;
/// The most lines in one listing; a larger array must be listed in parts.
const MAX_LINES: usize = 1_000_000;
/// Pages of an array's waiting elements that are read to say which they are; what lies behind is `...`, as in Slurm.
const PENDING_PAGES: usize = 20;
/// The most waiting jobs whose reason is fetched; the others show `Priority`.
const EXPLAINED_JOBS: usize = 20;
/// Ended jobs are searched among those submitted up to this long before the requested time.
const MAX_LOOKBACK: Duration = Duration::from_secs(2 * 86_400);
/// The label of an array with one element, which nothing else tells from a plain job.
pub const ARRAY_LABEL: &str = "slurm_array";

/// The selection of jobs, and the level of detail.
#[derive(Debug, Clone)]
pub struct Filter {
    /// Selected jobs; empty: all.
    pub selectors: Vec<Selector>,
    /// The states to list.
    pub states: States,
    /// Names of users; empty: all users.
    pub users: Vec<String>,
    /// Names of jobs; empty: all.
    pub names: Vec<String>,
    /// Partitions; empty: all.
    pub partitions: Vec<String>,
    /// Accounts; empty: all.
    pub accounts: Vec<String>,
    /// Workers, of which a line must have one; empty: all.
    pub nodes: Vec<String>,
    /// Jobs that ended before this time are left out.
    pub ended_since: Timestamp,
    /// A line for each waiting element, too.
    pub spread: bool,
    /// Whether it matters why jobs wait.
    pub reasons: bool,
}

/// One line.
#[derive(Debug, Clone)]
pub struct Line {
    /// The job, with its spec.
    pub job: Arc<Job>,
    /// The part of the job that the line shows.
    pub part: Part,
    /// The submitter's name.
    pub user: String,
    /// The reason why the job waits.
    pub reason: &'static str,
}

/// The part of a job that a line shows.
#[derive(Debug, Clone)]
pub enum Part {
    /// A plain job, with its task, if it is known.
    Whole(Option<Box<Task>>),
    /// A multi-node job, with the task of each node.
    Nodes(Vec<Task>),
    /// An element of an array.
    Element(Box<Task>),
    /// Elements of an array that wait: `0-3,7%2`.
    Waiting(String),
}

impl Line {
    /// `42`, `42_7`, `42_[0-3%2]`.
    pub fn id(&self) -> String {
        match &self.part {
            Part::Whole(_) | Part::Nodes(_) => self.job.id.to_string(),
            Part::Element(task) => format!("{}_{}", self.job.id, task.index),
            Part::Waiting(indexes) => format!("{}_[{indexes}]", self.job.id),
        }
    }

    /// The id as a plain number, which is the `SLURM_JOB_ID` of an element.
    pub fn number(&self) -> String {
        match &self.part {
            Part::Element(task) => proto::task_id::text(self.job.id, task.index),
            Part::Whole(_) | Part::Nodes(_) | Part::Waiting(_) => self.job.id.to_string(),
        }
    }

    /// The line's tasks that were read.
    pub fn tasks(&self) -> &[Task] {
        match &self.part {
            Part::Nodes(tasks) => tasks,
            _ => self.task().map(std::slice::from_ref).unwrap_or_default(),
        }
    }

    /// The line's task, if it shows exactly one; of a multi-node job, the node that failed or else the first.
    pub fn task(&self) -> Option<&Task> {
        match &self.part {
            Part::Whole(task) => task.as_deref(),
            Part::Nodes(tasks) => tasks.get(self.job.failed_node.unwrap_or_default() as usize),
            Part::Element(task) => Some(task),
            Part::Waiting(_) => None,
        }
    }

    /// A variable that the job was submitted with.
    pub fn variable(&self, name: &str) -> Option<String> {
        let text = self.job.spec.as_ref()?.env.get(name)?;
        Some(
            proto::template::expand(text, |_| None)
                .map_or_else(|_| text.clone(), |text| text.to_string()),
        )
    }

    /// The line's Slurm state.
    pub fn state(&self) -> State {
        match &self.part {
            Part::Whole(_) | Part::Nodes(_) => state::of_job(self.job.state(), self.job.cause()),
            Part::Element(task) => state::of_task(task.state(), task.cause()),
            Part::Waiting(_) => state::PENDING,
        }
    }
}

/// Reads ids of jobs: `42`, `42_7`.
pub fn selectors(ids: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<Selector>, Failure> {
    ids.into_iter()
        .map(|id| slurm::selector(id.as_ref()).map_err(|problem| Failure::usage("", problem)))
        .collect()
}

/// Takes an option that lists nodes.
pub fn nodes(given: &mut ParsedArgs, option: &'static str) -> Result<Vec<String>, Failure> {
    Ok(sbatch::read(given, option, sbatch::hosts)
        .map_err(OptionError::into_failure)?
        .unwrap_or_default())
}

/// All lines, by the jobs' numbers.
pub async fn lines(grid: &client::Grid, filter: &Filter) -> Result<Vec<Line>, Failure> {
    let own = cli_base::local::user::name();
    let me = caller(grid).await;
    let is_mine = |job: &Job| me.as_deref() == Some(job.owner.as_str());
    let user = |job: &Job| {
        if is_mine(job) && !own.is_empty() {
            own.clone()
        } else {
            job.owner.clone()
        }
    };
    // If only the caller's jobs are wanted, the grid can do the filtering.
    let mine = !filter.users.is_empty()
        && filter
            .users
            .iter()
            .all(|user| *user == own || Some(user) == me.as_ref());
    let chosen = jobs(grid, filter, mine).await?;
    let wanted = |(job, _): &(Job, Vec<_>)| {
        let among =
            |list: &[String], word: &str| list.is_empty() || list.iter().any(|one| one == word);
        among(&filter.names, &job.name)
            && among(&filter.partitions, &job.queue)
            && among(
                &filter.accounts,
                job.labels.get("account").map_or("", String::as_str),
            )
            && (among(&filter.users, &user(job)) || among(&filter.users, &job.owner))
    };
    let chosen: Vec<_> = chosen.into_iter().filter(wanted).collect();
    let parts = chosen.into_iter().map(|(job, ranges)| async move {
        let job = if job.spec.is_some() {
            job
        } else {
            context::job(grid, job.id).await?
        };
        let parts = parts(grid, &job, ranges, filter).await?;
        Ok::<_, Failure>((Arc::new(job), parts))
    });
    let mut lines: Vec<Line> = Vec::new();
    let mut found = pin!(stream::iter(parts).buffered(PARALLEL_CALLS));
    while let Some((job, parts)) = found.try_next().await? {
        let user = user(&job);
        let line = |part| Line {
            job: job.clone(),
            part,
            user: user.clone(),
            reason: "None",
        };
        let is_there = |line: &Line| {
            filter.nodes.is_empty()
                || line
                    .tasks()
                    .iter()
                    .any(|task| filter.nodes.contains(&task.worker))
        };
        lines.extend(
            parts
                .into_iter()
                .map(line)
                .filter(is_there)
                .filter(|line| filter.states.contain(line.state())),
        );
        if lines.len() > MAX_LINES {
            return Err(Failure::usage(
                "",
                format!("more than {MAX_LINES} lines; name jobs, or elements: 42_[0-999]"),
            ));
        }
    }
    if filter.reasons {
        explain(grid, &mut lines).await;
    }
    Ok(lines)
}

/// The caller's name in the grid. If the call fails, no job counts as the caller's.
async fn caller(grid: &client::Grid) -> Option<String> {
    grid.identities()
        .caller(GetCallerRequest {})
        .await
        .ok()
        .map(|caller| caller.name)
}

type SelectedJobs = Vec<(Job, Vec<proto::v1::IndexRange>)>;

async fn jobs(grid: &client::Grid, filter: &Filter, mine: bool) -> Result<SelectedJobs, Failure> {
    if !filter.selectors.is_empty() {
        let mut named: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for selector in &filter.selectors {
            let JobRef::Id(id) = selector.job else {
                continue;
            };
            match named.entry(id) {
                Entry::Vacant(new) => _ = new.insert(selector.tasks.clone()),
                // A selector for the whole job overrides selectors for some of its tasks.
                Entry::Occupied(known) if selector.tasks.is_empty() || known.get().is_empty() => {
                    known.into_mut().clear();
                }
                Entry::Occupied(known) => known.into_mut().extend(selector.tasks.iter().copied()),
            }
        }
        let found = named.into_iter().map(|(id, ranges)| async move {
            match context::job(grid, id).await {
                Ok(job) => Ok(Some((job, ranges))),
                Err(Failure::Grid(error)) if error.code() == Code::NotFound => Ok(None),
                Err(failure) => Err(failure),
            }
        });
        let found: Vec<Option<_>> = stream::iter(found)
            .buffered(PARALLEL_CALLS)
            .try_collect()
            .await?;
        return Ok(found.into_iter().flatten().collect());
    }
    let states = |states: &[JobState]| states.iter().map(|state| i32::from(*state)).collect();
    let request = ListJobsRequest {
        all: !mine,
        states: states(ACTIVE_STATES),
        ..ListJobsRequest::default()
    };
    let mut found = grid.jobs().list_up_to(request, None).await?;
    if filter.states.any_ended() {
        let created_after = filter
            .ended_since
            .checked_sub(MAX_LOOKBACK)
            .ok()
            .map(proto_time);
        let request = ListJobsRequest {
            all: !mine,
            states: states(FINAL_STATES),
            created_after,
            ..ListJobsRequest::default()
        };
        let ended = grid.jobs().list_up_to(request, None).await?;
        found.extend(
            ended
                .into_iter()
                .filter(|job| moment(job.end_time).is_none_or(|end| end >= filter.ended_since)),
        );
    }
    found.sort_by_key(|job| job.id);
    // A job that ended between the two listings is in both.
    found.dedup_by_key(|job| job.id);
    Ok(found.into_iter().map(|job| (job, Vec::new())).collect())
}

/// The lines of one job.
async fn parts(
    grid: &client::Grid,
    job: &Job,
    ranges: Vec<proto::v1::IndexRange>,
    filter: &Filter,
) -> Result<Vec<Part>, Failure> {
    let request = ListTasksRequest {
        job_id: job.id,
        ranges,
        ..ListTasksRequest::default()
    };
    if job.nodes > 0 {
        let mut nodes = Vec::new();
        let pages = grid.jobs().each_page_of_tasks(
            ListTasksRequest {
                ranges: Vec::new(),
                ..request
            },
            |tasks| {
                nodes.extend(tasks);
                true
            },
        );
        pages.await?;
        return Ok(vec![Part::Nodes(nodes)]);
    }
    if !is_array(job) {
        let tasks = grid.jobs().list_tasks(request).await?.tasks;
        return Ok(vec![Part::Whole(tasks.into_iter().next().map(Box::new))]);
    }
    let started = [TaskState::Leased, TaskState::Running].into_iter();
    let ended = [
        TaskState::Succeeded,
        TaskState::Failed,
        TaskState::Cancelled,
        TaskState::Skipped,
    ];
    let ended = ended.into_iter().filter(|_| filter.states.any_ended());
    let states: Vec<i32> = started.chain(ended).map(i32::from).collect();
    let mut parts = Vec::new();
    if filter.states.contain(state::PENDING) {
        parts = waiting(grid, job, request.clone(), filter.spread).await?;
    }
    let pages = grid
        .jobs()
        .each_page_of_tasks(ListTasksRequest { states, ..request }, |tasks| {
            parts.extend(tasks.into_iter().map(|task| Part::Element(Box::new(task))));
            parts.len() <= MAX_LINES
        });
    pages.await?;
    Ok(parts)
}

async fn waiting(
    grid: &client::Grid,
    job: &Job,
    request: ListTasksRequest,
    spread: bool,
) -> Result<Vec<Part>, Failure> {
    let counts = job.tasks.unwrap_or_default();
    if counts.waiting + counts.queued == 0 {
        return Ok(Vec::new());
    }
    let states = [TaskState::Waiting, TaskState::Queued]
        .map(i32::from)
        .to_vec();
    let mut tasks = Vec::new();
    let mut pages = 0;
    let all = grid
        .jobs()
        .each_page_of_tasks(ListTasksRequest { states, ..request }, |page| {
            tasks.extend(page);
            pages += 1;
            pages < PENDING_PAGES || (spread && tasks.len() <= MAX_LINES)
        });
    all.await?;
    // The last element that waits has a line of its own, as in Slurm.
    if spread || (tasks.len() == 1 && job.task_count > 1) {
        return Ok(tasks
            .into_iter()
            .map(|task| Part::Element(Box::new(task)))
            .collect());
    }
    if tasks.is_empty() {
        return Ok(Vec::new());
    }
    let mut indexes = ranges(tasks.iter().map(|task| task.index));
    if pages == PENDING_PAGES && (tasks.len() as u64) < counts.waiting + counts.queued {
        indexes.push_str(",...");
    }
    match job.spec.as_ref().map_or(0, |spec| spec.max_running) {
        0 => {}
        limit => indexes.push_str(&format!("%{limit}")),
    }
    Ok(vec![Part::Waiting(indexes)])
}

fn is_array(job: &Job) -> bool {
    job.task_count > 1 || job.labels.contains_key(ARRAY_LABEL)
}

/// `0-3,7`.
fn ranges(indexes: impl Iterator<Item = u64>) -> String {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for index in indexes {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == index => *last = index,
            _ => runs.push((index, index)),
        }
    }
    let run = |(first, last): &(u64, u64)| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    };
    runs.iter().map(run).collect::<Vec<_>>().join(",")
}

/// Fills in why the first pending jobs wait. A failed call doesn't fail the listing.
async fn explain(grid: &client::Grid, lines: &mut [Line]) {
    let waiting = lines
        .iter_mut()
        .filter(|line| line.state() == state::PENDING);
    let asked = waiting.enumerate().map(|(position, line)| async move {
        line.reason = "Priority";
        // A job with a cost may have been held by its cost limit, which only the explanation tells.
        if line.job.held && (line.job.cost_nanos() == 0 || position >= EXPLAINED_JOBS) {
            line.reason = "JobHeldUser";
        } else if line.job.not_before.is_some() {
            line.reason = "BeginTime";
        } else if position < EXPLAINED_JOBS {
            let index = line.task().map(|task| task.index);
            let answer = grid
                .jobs()
                .explain(ExplainJobRequest {
                    job_id: line.job.id,
                    index,
                })
                .await;
            let first = answer
                .ok()
                .and_then(|answer| answer.reasons.first().map(|one| one.reason()));
            line.reason = first.map_or("None", state::reason);
        }
    });
    stream::iter(asked)
        .buffer_unordered(PARALLEL_CALLS)
        .collect::<()>()
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_elements_are_told_in_ranges() {
        for (indexes, expected) in [
            (&[2, 3][..], "2-3"),
            (&[1, 3, 5, 9], "1,3,5,9"),
            (&[0, 1, 2, 7], "0-2,7"),
            (&[4], "4"),
        ] {
            assert_eq!(ranges(indexes.iter().copied()), expected);
        }
    }
}
