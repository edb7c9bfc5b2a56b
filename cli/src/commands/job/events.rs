//! `millgrid job events`

use std::collections::BTreeMap;

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    grammar::selector::Selector,
    tracking::live_list,
    view::{
        event::{Event, Position},
        output::PagedList,
    },
};
use proto::v1::{IndexRange, Job, ListTasksRequest, WatchJobsRequest, WatchJobsResponse};

/// Most tasks whose events are listed: all have to be in memory to be sorted.
const MAX_TASKS: u64 = 100_000;

/// Arguments of job events.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// A job or some of its tasks: 42, 42.7, 42.0-9, last
    #[arg(value_name = "JOB")]
    selector: Selector,
    /// Keep streaming until the job finishes
    #[arg(short, long)]
    watch: bool,
}

/// Lists the events of a job, oldest first.
pub async fn run(
    Args { selector, watch }: Args,
    grid: &client::Grid,
    context: &Context,
) -> Result<u8, Failure> {
    let endless_list = if watch {
        Some(PagedList::endless(context.output)?)
    } else {
        None
    };

    let job_id = context::job_id(grid, selector.job).await?;
    let job = context::job(grid, job_id).await?;
    if most_selected_tasks(&selector, &job) > MAX_TASKS {
        let message = format!("`{selector}` has more than {MAX_TASKS} tasks");
        let hint = format!(
            "select some, e.g. `{0}.1-1000`; `millgrid show {0} --attempts -o jsonl` streams all attempts",
            job.id
        );
        return Err(Failure::usage("", message).hint(hint));
    }

    let mut reader = Reader {
        grid,
        job_id: job.id,
        told: BTreeMap::new(),
    };
    let mut events = vec![Event::submitted(&job)];
    if let Some(list) = endless_list {
        follow(reader, &selector, events, list).await?;
        return Ok(0);
    }

    events.extend(reader.news(selector.tasks).await?);
    events.extend(Event::ended(&job));
    context.output.rows(&events)?;
    Ok(0)
}

/// An upper bound: the selector's ranges may name indexes that the job lacks.
fn most_selected_tasks(selector: &Selector, job: &Job) -> u64 {
    if selector.tasks.is_empty() {
        return job.task_count;
    }

    let mut named: u64 = 0;
    for range in &selector.tasks {
        let steps = (range.last - range.first) / range.step.max(1);
        named = named.saturating_add(steps).saturating_add(1);
    }
    named.min(job.task_count)
}

/// Prints the `unprinted` events, and then each new one, until the job ends.
async fn follow(
    mut reader: Reader<'_>,
    selector: &Selector,
    mut unprinted: Vec<Event>,
    mut list: PagedList,
) -> Result<(), Failure> {
    let grid = reader.grid;
    let mut watch = grid.jobs().watch(WatchJobsRequest {
        job_ids: vec![reader.job_id],
        tasks: true,
        ..Default::default()
    });

    loop {
        let message = watch
            .next()
            .await
            .map_err(|error| live_list::ended_by_timeout(error.into(), grid))?;

        // A watch joins changes; the records of the attempts have each step.
        let changed = changed_tasks(&message, selector);
        if message.reset {
            unprinted.extend(reader.news(selector.tasks.clone()).await?);
        } else if !changed.is_empty() {
            unprinted.extend(reader.news(changed).await?);
        }

        let end = message.jobs.last().and_then(Event::ended);
        let has_ended = end.is_some();
        unprinted.extend(end);

        list.add(&std::mem::take(&mut unprinted))?;
        if has_ended {
            return Ok(());
        }
    }
}

/// The selected tasks that a watch reports, each as a range of its own.
fn changed_tasks(message: &WatchJobsResponse, selector: &Selector) -> Vec<IndexRange> {
    let mut changed = Vec::new();
    for task in &message.tasks {
        let is_selected = selector.tasks.is_empty()
            || proto::ranges::ordinal_of(&selector.tasks, task.index).is_some();
        if is_selected {
            changed.push(IndexRange {
                first: task.index,
                last: task.index,
                step: 1,
            });
        }
    }
    changed
}

struct Reader<'g> {
    grid: &'g client::Grid,
    job_id: u64,
    /// The last event that was returned of each task.
    told: BTreeMap<u64, Position>,
}

impl Reader<'_> {
    /// The events of these tasks (none: all) that were not returned before, oldest first.
    async fn news(&mut self, ranges: Vec<IndexRange>) -> Result<Vec<Event>, Failure> {
        let request = ListTasksRequest {
            job_id: self.job_id,
            ranges,
            attempts: true,
            ..Default::default()
        };
        let mut events = Vec::new();
        let listed = self.grid.jobs().each_page_of_tasks(request, |tasks| {
            for task in &tasks {
                let told = self.told.entry(task.index).or_default();
                for event in Event::of_task(task) {
                    if event.position > *told {
                        *told = event.position;
                        events.push(event);
                    }
                }
            }
            true
        });
        listed.await?;
        events.sort_by_key(|event| event.order);
        Ok(events)
    }
}
