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
use proto::v1::{IndexRange, ListTasksRequest, WatchJobsRequest};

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
    let part = watch
        .then(|| PagedList::endless(context.output))
        .transpose()?;
    let job = context::job(grid, context::job_id(grid, selector.job).await?).await?;
    let sizes = selector
        .tasks
        .iter()
        .map(|range| ((range.last - range.first) / range.step.max(1)).saturating_add(1));
    if sizes
        .reduce(u64::saturating_add)
        .unwrap_or(u64::MAX)
        .min(job.task_count)
        > MAX_TASKS
    {
        return Err(Failure::usage("", format!("`{selector}` has more than {MAX_TASKS} tasks")).hint(format!(
            "select some, e.g. `{0}.1-1000`; `millgrid show {0} --attempts -o jsonl` streams all attempts",
            job.id
        )));
    }
    let mut reader = Reader {
        grid,
        job_id: job.id,
        told: BTreeMap::new(),
    };
    let mut events = vec![Event::submitted(&job)];
    let Some(mut part) = part else {
        events.extend(reader.news(selector.tasks).await?);
        events.extend(Event::ended(&job));
        context.output.rows(&events)?;
        return Ok(0);
    };
    let mut watch = grid.jobs().watch(WatchJobsRequest {
        job_ids: vec![job.id],
        tasks: true,
        ..Default::default()
    });
    let is_selected = |index: &u64| {
        selector.tasks.is_empty() || proto::ranges::ordinal_of(&selector.tasks, *index).is_some()
    };
    loop {
        let message = watch
            .next()
            .await
            .map_err(|error| live_list::ended_by_timeout(error.into(), grid))?;
        // A watch joins changes; the records of the attempts have each step.
        let changed = message
            .tasks
            .iter()
            .map(|task| task.index)
            .filter(is_selected);
        let changed: Vec<_> = changed
            .map(|index| IndexRange {
                first: index,
                last: index,
                step: 1,
            })
            .collect();
        if message.reset {
            events.extend(reader.news(selector.tasks.clone()).await?);
        } else if !changed.is_empty() {
            events.extend(reader.news(changed).await?);
        }
        let end = message.jobs.last().and_then(Event::ended);
        events.extend(end.clone());
        part.add(&std::mem::take(&mut events))?;
        if end.is_some() {
            return Ok(0);
        }
    }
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
