//! `millgrid job set` and `millgrid job reprioritize`

use std::time::Duration;

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::{duration::proto_duration, money, numbers},
    tracking::targets::{ACTIVE_STATES, Targets},
    view::cost,
};
use proto::v1::SetJobRequest;
use submission::costs;

/// Arguments of set.
#[derive(Debug, Clone, clap::Args)]
pub struct Set {
    #[command(flatten)]
    targets: Targets,
    /// Time limit of each attempt, including running ones; `none` removes it
    #[arg(long, value_parser = numbers::time_limit, value_name = "TIME", allow_hyphen_values = true)]
    time: Option<Duration>,
    /// How long a task may wait for its first start; `none` removes the limit
    #[arg(long, value_parser = numbers::time_limit, value_name = "TIME", allow_hyphen_values = true)]
    queue_time: Option<Duration>,
    /// Time limit of the whole job; `none` removes it
    #[arg(long, value_parser = numbers::time_limit, value_name = "TIME", allow_hyphen_values = true)]
    total_time: Option<Duration>,
    /// Maximum number of tasks running at once; `none` removes the limit
    #[arg(long, value_parser = numbers::limit::<u32>, value_name = "N", allow_hyphen_values = true)]
    max_running: Option<u32>,
    /// Stop the job after N of its tasks have failed; `none` removes the limit
    #[arg(long, value_parser = numbers::limit::<u32>, value_name = "N", allow_hyphen_values = true)]
    max_failures: Option<u32>,
    /// Cost at which the job is held; raising it releases a job that has reached it; `none` removes the limit
    #[arg(long, value_parser = money::limit, value_name = "AMOUNT", allow_hyphen_values = true)]
    max_cost: Option<u64>,
    /// Priority from -1000 to 1000; higher runs first
    #[arg(long, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    priority: Option<i32>,
}

/// Arguments of reprioritize.
#[derive(Debug, Clone, clap::Args)]
pub struct Reprioritize {
    #[command(flatten)]
    targets: Targets,
    /// Priority from -1000 to 1000; higher runs first
    #[arg(long, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    priority: i32,
}

impl Set {
    fn request(&self) -> SetJobRequest {
        SetJobRequest {
            request_id: String::new(),
            job_id: 0,
            priority: self.priority,
            time_limit: self.time.map(proto_duration),
            queue_time_limit: self.queue_time.map(proto_duration),
            total_time_limit: self.total_time.map(proto_duration),
            max_running: self.max_running,
            max_failures: self.max_failures,
            max_cost_nanos: self.max_cost,
        }
    }
}

/// Changes limits and priority.
pub async fn set(set: Set, grid: &client::Grid, context: &Context) -> Result<u8, Failure> {
    let request = set.request();
    if request == SetJobRequest::default() {
        return Err(Failure::usage("", "no change was given for the job")
            .hint("pass an option, e.g. `--time 2h`; see `millgrid job set --help`"));
    }
    if request.max_cost_nanos() > 0 {
        costs::warn_without_prices("`--max-cost`", grid, context).await;
    }
    change(&set.targets, request, grid, context).await
}

/// Changes the priority alone.
pub async fn reprioritize(
    args: Reprioritize,
    grid: &client::Grid,
    context: &Context,
) -> Result<u8, Failure> {
    let request = SetJobRequest {
        priority: Some(args.priority),
        ..SetJobRequest::default()
    };
    change(&args.targets, request, grid, context).await
}

async fn change(
    targets: &Targets,
    request: SetJobRequest,
    grid: &client::Grid,
    context: &Context,
) -> Result<u8, Failure> {
    super::whole_jobs(&targets.selectors, "changed")?;
    let set = async |job_id, _| {
        let job = grid
            .jobs()
            .set(SetJobRequest {
                job_id,
                ..request.clone()
            })
            .await?;
        context.done(&format!("job {job_id} was changed"));
        if (1..=job.cost_nanos()).contains(&request.max_cost_nanos()) {
            let spent = cost::money(cost::amount(job.cost_nanos()), &job.currency);
            context.note(&format!(
                "warning: job {job_id} has already cost {spent}, so this limit holds it"
            ));
        }
        Ok(job)
    };
    targets
        .choose("change", ACTIVE_STATES, grid, context)
        .await?
        .change(context, set)
        .await
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn parse(words: &str) -> Option<SetJobRequest> {
        let parser = Set::augment_args(clap::Command::new("x").no_binary_name(true));
        let matches = parser.try_get_matches_from(words.split_whitespace()).ok()?;
        Some(Set::from_arg_matches(&matches).unwrap().request())
    }

    #[test]
    fn limits_are_set_lifted_or_left() {
        let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
        assert_eq!(parse("42"), Some(SetJobRequest::default()));
        let expected = SetJobRequest {
            priority: Some(-5),
            time_limit: seconds(7200),
            queue_time_limit: seconds(0),
            max_running: Some(0),
            max_failures: Some(3),
            ..SetJobRequest::default()
        };
        let words =
            "42 --priority -5 --time 2h --queue-time none --max-running none --max-failures 3";
        assert_eq!(parse(words), Some(expected));
        for wrong in [
            "",
            "42 --time 2",
            "42 --max-cost 0",
            "42 --priority 1001",
            "42 --max-running -1",
            "--time 2h",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
