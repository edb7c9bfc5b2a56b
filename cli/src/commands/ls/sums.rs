//! `millgrid ls --cost --by`: the cost of jobs, added up by owner, queue or label.

use std::{cmp::Reverse, collections::BTreeMap};

use cli_base::{connection::context::Context, failure::Failure, view::cost::Sum};
use proto::v1::{self, ListJobsRequest};

/// The key by which jobs are grouped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupBy {
    Owner,
    Queue,
    Label(String),
}

impl GroupBy {
    /// The value of `--by`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        match (text, text.strip_prefix("label:")) {
            ("owner", _) => Ok(Self::Owner),
            ("queue", _) => Ok(Self::Queue),
            (_, Some(key)) if !key.is_empty() => Ok(Self::Label(key.to_owned())),
            _ => Err("write `owner`, `queue` or `label:KEY`, e.g. `label:team`"),
        }
    }

    fn name_of(&self, job: &v1::Job) -> Option<String> {
        match self {
            Self::Owner => Some(job.owner.clone()),
            Self::Queue => Some(job.queue.clone()),
            Self::Label(key) => job.labels.get(key).cloned(),
        }
    }
}

/// Shows the sums of all jobs that are selected, the largest first.
pub async fn run(request: ListJobsRequest, by: &GroupBy, context: &Context) -> Result<(), Failure> {
    let grid = context.grid()?;
    let mut sums: BTreeMap<Option<String>, Sum> = BTreeMap::new();
    let mut pages = super::pages(grid, request.clone(), super::PAGE, usize::MAX);
    while let Some(jobs) = pages.recv().await.transpose()? {
        for job in &jobs {
            sums.entry(by.name_of(job))
                .or_insert_with_key(|name| Sum::new(name.clone()))
                .add(job);
        }
    }
    let mut sums: Vec<Sum> = sums.into_values().collect();
    sums.sort_by_key(|sum| Reverse(sum.nanos));
    context.output.rows(&sums)?;
    let more = if request.all {
        ""
    } else {
        "; `--all` includes finished jobs and other users' jobs"
    };
    context.note(&format!("estimated from pool prices{more}"));
    Ok(())
}
