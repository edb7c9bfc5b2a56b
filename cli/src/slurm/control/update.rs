//! `scontrol update`: changes jobs, nodes and partitions.

use std::time::Duration;

use cli_base::{
    connection::{
        context::{self, Context},
        worker_names,
    },
    failure::Failure,
    grammar::{duration::proto_duration, selector::JobRef, slurm},
    terminal::tell,
};
use proto::{
    limits::PRIORITY,
    v1::{
        CordonWorkerRequest, GetWorkerRequest, QueueSettings, SetJobRequest, SetQueueRequest,
        UncordonWorkerRequest, WorkerState,
    },
};
use tonic::Code;

/// Runs `scontrol update`.
pub async fn run(words: &[String], context: &Context) -> Result<u8, Failure> {
    let mut settings = settings(words);
    let grid = context.grid()?;

    if let Some(jobs) = take(&mut settings, "jobid", 3) {
        update_jobs(&grid, jobs, &JobChange::parse(&settings)?).await
    } else if let Some(nodes) = take(&mut settings, "nodename", 4) {
        update_nodes(&grid, nodes, settings).await
    } else if let Some(partition) = take(&mut settings, "partitionname", 4) {
        update_partition(&grid, partition, settings).await
    } else {
        Err(Failure::usage("", "No valid entity in update command")
            .hint("name a JobId, NodeName or PartitionName, as in `scontrol update JobId=42 TimeLimit=2:00:00`"))
    }
}

/// `Key=value`.
#[derive(Debug, Clone, Copy)]
struct Setting<'a> {
    key: &'a str,
    value: &'a str,
}

impl Setting<'_> {
    /// Whether the key is this name, or at least `shortest` of its first letters.
    fn is(self, name: &str, shortest: usize) -> bool {
        self.key.len() >= shortest && name.starts_with(&self.key.to_ascii_lowercase())
    }

    fn invalid(self) -> Failure {
        Failure::usage("", format!("Invalid {} value: {}", self.key, self.value))
    }

    fn unsupported(self, supported: &str) -> Failure {
        let message = format!(
            "Update of this parameter is not supported: {}={}",
            self.key, self.value
        );
        Failure::usage("", message).hint(format!("you can change {supported}"))
    }
}

/// Splits the words at `=`. A job may also be named as in `job 42`.
fn settings(words: &[String]) -> Vec<Setting<'_>> {
    let mut words = words.iter();
    let mut settings = Vec::new();

    while let Some(word) = words.next() {
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        let mut setting = Setting { key, value };
        if setting.is("jobid", 3) && !word.contains('=') {
            setting.value = words.next().map_or("", String::as_str);
        }
        settings.push(setting);
    }
    settings
}

/// Removes a setting, and returns its value.
fn take<'a>(settings: &mut Vec<Setting<'a>>, name: &str, shortest: usize) -> Option<&'a str> {
    let position = settings
        .iter()
        .position(|setting| setting.is(name, shortest))?;
    Some(settings.remove(position).value)
}

fn no_changes() -> Failure {
    Failure::usage("", "No changes specified")
}

/// A new time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeLimit {
    /// `None`: unlimited.
    Set(Option<Duration>),
    Longer(Duration),
    Shorter(Duration),
}

impl TimeLimit {
    /// `TimeLimit=90`, `TimeLimit=+10` or `TimeLimit-=5`.
    fn parse(setting: Setting) -> Result<Self, Failure> {
        let has_sign = |sign: char| setting.key.ends_with(sign) || setting.value.starts_with(sign);
        let amount = setting.value.trim_start_matches(['+', '-']);
        let amount = slurm::time_limit(amount)
            .map_err(|problem| setting.invalid().hint(problem.to_string()))?;

        Ok(if has_sign('+') {
            Self::Longer(amount.unwrap_or_default())
        } else if has_sign('-') {
            Self::Shorter(amount.unwrap_or_default())
        } else {
            Self::Set(amount)
        })
    }

    /// The limit that replaces the current one. Zero is none.
    fn applied_to(self, current: Duration) -> Result<Duration, Failure> {
        match self {
            Self::Set(limit) => Ok(limit.unwrap_or_default()),
            _ if current.is_zero() => Ok(current),
            Self::Longer(amount) => Ok(current + amount),
            Self::Shorter(amount) if amount < current => Ok(current - amount),
            Self::Shorter(_) => Err(Failure::usage(
                "",
                "TimeLimit decrement larger than current time limit",
            )
            .hint("to end the job now, use scancel")),
        }
    }
}

/// The new settings of a job.
#[derive(Debug, Default, PartialEq, Eq)]
struct JobChange {
    time_limit: Option<TimeLimit>,
    priority: Option<i32>,
    max_running: Option<u32>,
}

impl JobChange {
    fn parse(settings: &[Setting]) -> Result<Self, Failure> {
        if settings.is_empty() {
            return Err(no_changes());
        }

        let mut change = Self::default();
        for &setting in settings {
            let key = setting.key.trim_end_matches(['+', '-']);

            if (Setting { key, ..setting }).is("timelimit", 5) {
                change.time_limit = Some(TimeLimit::parse(setting)?);
            } else if setting.is("priority", 2) {
                change.priority = Some(setting.value.parse().map_err(|_| setting.invalid())?);
            } else if setting.is("nice", 2) {
                change.priority = Some(priority_of_nice(setting)?);
            } else if setting.is("arraytaskthrottle", 10) {
                change.max_running = Some(setting.value.parse().map_err(|_| setting.invalid())?);
            } else {
                return Err(setting.unsupported("TimeLimit, Priority, Nice and ArrayTaskThrottle"));
            }
        }
        Ok(change)
    }

    async fn apply(&self, grid: &client::Grid, job_id: u64) -> Result<(), Failure> {
        let spec = context::job(grid, job_id).await?.spec.unwrap_or_default();
        let current = spec
            .time_limit
            .and_then(|limit| Duration::try_from(limit).ok());
        let time_limit = self
            .time_limit
            .map(|limit| limit.applied_to(current.unwrap_or_default()));

        let request = SetJobRequest {
            job_id,
            time_limit: time_limit.transpose()?.map(proto_duration),
            priority: self.priority,
            max_running: self.max_running,
            ..SetJobRequest::default()
        };
        grid.jobs().set(request).await?;
        Ok(())
    }
}

/// `Nice` lowers the priority, by 100 if it has no value.
fn priority_of_nice(setting: Setting) -> Result<i32, Failure> {
    let nice: i32 = match setting.value {
        "" => 100,
        value => value.parse().map_err(|_| setting.invalid())?,
    };
    Ok(nice
        .saturating_neg()
        .clamp(*PRIORITY.start(), *PRIORITY.end()))
}

async fn update_jobs(grid: &client::Grid, list: &str, change: &JobChange) -> Result<u8, Failure> {
    let job_ids: Result<Vec<u64>, Failure> = list.split(',').map(whole_job).collect();

    let mut exit_code = 0;
    for job_id in job_ids? {
        if is_not_found(change.apply(grid, job_id).await)? {
            tell!("Invalid job id specified for job {job_id}");
            exit_code = 1;
        }
    }
    Ok(exit_code)
}

fn whole_job(text: &str) -> Result<u64, Failure> {
    let selector = slurm::selector(text).map_err(|problem| Failure::usage("", problem))?;
    match selector.job {
        JobRef::Id(id) if selector.tasks.is_empty() => Ok(id),
        _ => Err(Failure::usage(
            "",
            format!("{text} is part of a job; only whole jobs can be changed"),
        )),
    }
}

/// Whether a call failed because its subject doesn't exist. Other failures are passed on.
fn is_not_found(result: Result<(), Failure>) -> Result<bool, Failure> {
    match result {
        Err(Failure::Grid(error)) if error.code() == Code::NotFound => Ok(true),
        other => other.map(|()| false),
    }
}

async fn update_nodes(
    grid: &client::Grid,
    list: &str,
    mut settings: Vec<Setting<'_>>,
) -> Result<u8, Failure> {
    let names = slurm::hosts(list)
        .ok_or_else(|| Failure::usage("", format!("Invalid hostlist: {list}")))?;
    let state = take(&mut settings, "state", 1);
    let reason = take(&mut settings, "reason", 1).filter(|reason| !reason.is_empty());
    if let Some(other) = settings.first() {
        return Err(other.unsupported("a node's State and Reason"));
    }

    let cordon_reason = cordon_reason(state.ok_or_else(no_changes)?, reason)?;
    for name in worker_names::resolve(grid, &names).await? {
        if is_not_found(set_cordon(grid, name, cordon_reason).await)? {
            tell!("slurm_update error: Invalid node name specified");
            return Ok(1);
        }
    }
    Ok(0)
}

/// The reason for which a node with this new state is cordoned; `None` if it takes jobs again.
fn cordon_reason<'a>(state: &str, reason: Option<&'a str>) -> Result<Option<&'a str>, Failure> {
    match (state.to_ascii_lowercase().as_str(), reason) {
        ("resume" | "undrain" | "idle", _) => Ok(None),
        ("drain", Some(_)) => Ok(reason),
        ("drain", None) => Err(Failure::usage(
            "",
            "You must specify a reason when DOWNING or DRAINING a node",
        )
        .hint("add Reason=TEXT")),
        _ => Err(
            Failure::usage("", format!("Invalid node state specified: {state}"))
                .hint("expected DRAIN, RESUME, UNDRAIN or IDLE"),
        ),
    }
}

/// Slurm's drain is a cordon, since it lasts until it is lifted.
async fn set_cordon(
    grid: &client::Grid,
    name: String,
    reason: Option<&str>,
) -> Result<(), Failure> {
    let request_id = String::new();
    if let Some(reason) = reason {
        let reason = reason.to_owned();
        grid.workers()
            .cordon(CordonWorkerRequest {
                request_id,
                name,
                reason,
            })
            .await?;
        return Ok(());
    }

    // A lost worker isn't found here, and its cordon can be lifted all the same.
    let worker = grid
        .workers()
        .get(GetWorkerRequest { name: name.clone() })
        .await;
    let state = worker.map(|worker| worker.state());
    if matches!(state, Ok(WorkerState::Draining | WorkerState::Drained)) {
        return Err(Failure::conflict(format!(
            "worker {name} was drained by `millgrid worker drain`"
        ))
        .hint(proto::workers::END_DRAIN_HINT));
    }
    grid.workers()
        .uncordon(UncordonWorkerRequest { request_id, name })
        .await?;
    Ok(())
}

async fn update_partition(
    grid: &client::Grid,
    name: &str,
    mut settings: Vec<Setting<'_>>,
) -> Result<u8, Failure> {
    let state = take(&mut settings, "state", 2);
    if let Some(other) = settings.first() {
        return Err(other.unsupported("a partition's State; for the rest use `millgrid queue set`"));
    }

    let request = SetQueueRequest {
        request_id: String::new(),
        name: name.to_owned(),
        settings: Some(queue_settings(state.ok_or_else(no_changes)?)?),
    };
    let result = grid.queues().set(request).await;

    if is_not_found(result.map(drop).map_err(Failure::from))? {
        tell!("slurm_update error: Invalid partition name specified");
        return Ok(1);
    }
    Ok(0)
}

fn queue_settings(state: &str) -> Result<QueueSettings, Failure> {
    let (paused, draining) = match state.to_ascii_lowercase().as_str() {
        "up" => (false, false),
        "down" => (true, false),
        "drain" => (false, true),
        "inactive" => (true, true),
        _ => {
            return Err(
                Failure::usage("", format!("Invalid partition state specified: {state}"))
                    .hint("expected UP, DOWN, DRAIN or INACTIVE"),
            );
        }
    };

    Ok(QueueSettings {
        paused: Some(paused),
        draining: Some(draining),
        ..QueueSettings::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(word: &str) -> Result<JobChange, Failure> {
        JobChange::parse(&settings(&[word.to_owned()]))
    }

    #[test]
    fn a_time_limit_is_set_or_moved() {
        for (word, current_minutes, expected) in [
            ("TimeLimit=30", 90, Some(30)),
            ("timel=+10", 90, Some(100)),
            ("TimeLimit-=5", 90, Some(85)),
            ("TimeLimit=+10", 0, Some(0)),
            ("TimeLimit=UNLIMITED", 90, Some(0)),
            // The result would be zero, which the grid takes for no limit.
            ("TimeLimit=-90", 90, None),
        ] {
            let limit = change(word).unwrap().time_limit.unwrap();
            let result = limit.applied_to(Duration::from_secs(current_minutes * 60));
            assert_eq!(
                result.ok().map(|limit| limit.as_secs() / 60),
                expected,
                "{word}"
            );
        }
    }

    #[test]
    fn a_key_that_begins_like_a_supported_one_is_refused() {
        for word in [
            "TimeMin=1",
            "Time=1",
            "Prefer=1",
            "Name=1",
            "JobName=1",
            "Partition=1",
        ] {
            assert!(change(word).is_err(), "{word}");
        }
    }
}
