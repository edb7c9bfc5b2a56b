//! The options of multi-node jobs.

use std::time::Duration;

use proto::{
    limits,
    v1::{JobSpec, Launch},
};

use crate::{
    failure::Failure,
    grammar::{
        Malformed,
        duration::{self, proto_duration},
    },
};

/// The number of a job's nodes, and how its command starts on them.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct Nodes {
    /// Run on N workers that start together, at most 256; resources are per node
    #[arg(id = "nodes", long = "nodes", env = "MILLGRID_SUBMIT_NODES", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::NODES)), help_heading = "Multi-node jobs")]
    pub count: Option<u32>,
    /// Processes per node, for torchrun, mpirun and srun [default: one per GPU, or 1]
    #[arg(long, env = "MILLGRID_SUBMIT_PROCS", hide_env = true, value_name = "N", allow_hyphen_values = true, value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::PROCS)), help_heading = "Multi-node jobs")]
    pub procs: Option<u32>,
    /// Run the command on each node, or only on the first, as mpirun needs [default: each]
    #[arg(long, env = "MILLGRID_SUBMIT_LAUNCH", hide_env = true, value_parser = launch, value_name = "each|first", help_heading = "Multi-node jobs")]
    pub launch: Option<Launch>,
    /// Time limit for all nodes to stage their inputs and image [default: 30m]
    #[arg(long, env = "MILLGRID_SUBMIT_READY_TIME", hide_env = true, value_parser = ready_time, value_name = "TIME", allow_hyphen_values = true, help_heading = "Multi-node jobs")]
    pub ready_time: Option<Duration>,
}

/// Parses `each` or `first`.
pub fn launch(text: &str) -> Result<Launch, Malformed> {
    match text {
        "each" => Ok(Launch::Each),
        "first" => Ok(Launch::First),
        _ => Err(Malformed::new("expected `each` or `first`")),
    }
}

/// Parses a time from a second to a day.
pub fn ready_time(text: &str) -> Result<Duration, Malformed> {
    let allowed = Duration::from_secs(1)..=Duration::from_millis(limits::LONGEST_READY_MS);
    Some(duration::parse(text)?).filter(|time| allowed.contains(time)).ok_or(Malformed::new("not between 1s and 1d"))
}

impl Nodes {
    /// Merges these options with the script's; these take precedence.
    pub fn over(self, script: Self) -> Self {
        Self {
            count: self.count.or(script.count),
            procs: self.procs.or(script.procs),
            launch: self.launch.or(script.launch),
            ready_time: self.ready_time.or(script.ready_time),
        }
    }

    /// Writes these options into a spec that has all its others, but for its array.
    pub fn apply(self, spec: &mut JobSpec, is_array: bool) -> Result<(), Failure> {
        let first = |options: &[(&'static str, bool)]| options.iter().find(|(_, given)| *given).map(|(name, _)| *name);
        let Some(count) = self.count else {
            let given = [
                ("procs", self.procs.is_some()),
                ("launch", self.launch.is_some()),
                ("ready-time", self.ready_time.is_some()),
            ];
            return first(&given).map_or(Ok(()), |option| {
                Err(Failure::usage(option, "it applies only to a multi-node job")
                    .hint("add `--nodes`, or leave it out"))
            });
        };
        if is_array {
            return Err(Failure::usage("nodes", "a multi-node job can't be an array or a sweep")
                .hint("submit one job for each element"));
        }
        let mut rules = spec.retry.iter().flat_map(|retry| &retry.rules);
        let excluded = [
            ("alt", !spec.alternatives.is_empty()),
            ("reuse", spec.reuse),
            ("max-running", spec.max_running > 0),
            ("max-failures", spec.max_failures > 0),
            ("mem-growth", rules.any(|rule| rule.memory_factor_milli > 0)),
        ];
        if let Some(option) = first(&excluded) {
            return Err(Failure::usage(
                option,
                "it can't be used with `--nodes`: the nodes are alike, and run together",
            )
            .hint("use only one of them"));
        }
        spec.nodes = count;
        spec.procs = self.procs.unwrap_or_default();
        spec.launch = self.launch.unwrap_or_default().into();
        spec.ready_time = self.ready_time.map(proto_duration);
        Ok(())
    }
}
