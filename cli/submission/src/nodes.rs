//! The options of multi-node jobs.

use std::time::Duration;

use cli_base::{
    failure::Failure,
    grammar::{Malformed, duration},
};
use proto::{
    limits,
    v1::{JobSpec, Launch},
};

use super::options::Options;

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
    Some(duration::parse(text)?)
        .filter(|time| allowed.contains(time))
        .ok_or(Malformed::new("not between 1s and 1d"))
}

impl Options {
    /// Checks the options of multi-node jobs against the rest of the spec.
    pub(super) fn check_nodes(&self, spec: &JobSpec) -> Result<(), Failure> {
        let first = |options: &[(&'static str, bool)]| {
            options
                .iter()
                .find(|(_, given)| *given)
                .map(|(name, _)| *name)
        };
        if self.nodes.is_none() {
            let given = [
                ("procs", self.procs.is_some()),
                ("launch", self.launch.is_some()),
                ("ready-time", self.ready_time.is_some()),
            ];
            return first(&given).map_or(Ok(()), |option| {
                Err(
                    Failure::usage(option, "it applies only to a multi-node job")
                        .hint("add `--nodes`, or leave it out"),
                )
            });
        }
        if self.tasks.is_array() {
            return Err(
                Failure::usage("nodes", "a multi-node job can't be an array or a sweep")
                    .hint("submit one job for each element"),
            );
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
        Ok(())
    }
}
