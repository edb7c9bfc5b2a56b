//! `scontrol show`.

use cli_base::{
    connection::context::Context,
    failure::Failure,
    grammar::slurm::hosts,
    view::{output, times::moment},
};
use jiff::Timestamp;

use super::super::{
    columns::{self, Column, ColumnStyle, value},
    layout::{self, Field},
    listing::{self, Filter, Line, Part},
    nodes, pattern, queue,
    state::{self, States},
    wrapper,
};

/// Runs `scontrol show`.
pub async fn run(words: &[String], one_line: bool, context: &Context) -> Result<u8, Failure> {
    let mut words = words.iter().map(String::as_str);
    let what = words.next().unwrap_or_default().to_ascii_lowercase();
    let name = words.next();
    if words.next().is_some() {
        return Err(Failure::usage("", "too many arguments for keyword:show")
            .hint("separate jobs and hosts by commas"));
    }
    match what.as_str() {
        "job" | "jobs" => jobs(name, one_line, context).await,
        "hostnames" | "hostname" => {
            let own = || {
                ["SLURM_JOB_NODELIST", "MILLGRID_NODE_ADDRESSES"]
                    .into_iter()
                    .find_map(|name| std::env::var(name).ok())
            };
            let list = name.map(str::to_owned).or_else(own).unwrap_or_default();
            let hosts = hosts(&list)
                .ok_or_else(|| Failure::usage("", format!("Invalid hostlist: {list}")))?;
            hosts.iter().try_for_each(|host| output::line(host))?;
            Ok(0)
        }
        "config" => {
            let now = columns::time(Some(Timestamp::now()), ColumnStyle::Queue);
            output::line(&format!("Configuration data as of {now}"))?;
            output::line(&format!("ClusterName             = {}", "millgrid"))?;
            output::line(&format!(
                "MaxArraySize            = {}",
                proto::ranges::MAX_ARRAY_TASKS
            ))?;
            output::line(&format!(
                "MinJobAge               = {} sec",
                queue::ENDED_JOB_WINDOW.as_secs()
            ))?;
            output::line(&format!("SLURM_VERSION           = {}", "22.05.8"))?;
            Ok(0)
        }
        "partition" | "partitions" => partitions(name, one_line, context).await,
        "node" | "nodes" => all_nodes(name, one_line, context).await,
        other => Err(
            Failure::usage("", format!("invalid entity:{other} for keyword:show"))
                .hint("expected one of: job, hostnames, config, partition, node"),
        ),
    }
}

async fn jobs(name: Option<&str>, one_line: bool, context: &Context) -> Result<u8, Failure> {
    let now = Timestamp::now();
    let filter = Filter {
        selectors: listing::selectors(name.into_iter().flat_map(|list| list.split(',')))?,
        states: States::ALL,
        users: Vec::new(),
        names: Vec::new(),
        partitions: Vec::new(),
        accounts: Vec::new(),
        nodes: Vec::new(),
        ended_since: now.checked_sub(queue::ENDED_JOB_WINDOW).unwrap_or(now),
        spread: false,
        reasons: true,
    };
    let lines = listing::lines(&context.grid()?, &filter).await?;
    if lines.is_empty() && name.is_some() {
        return Err(Failure::usage("", "Invalid job id specified"));
    }
    for line in &lines {
        record(&(job(line) + &files(line) + "\n"), one_line)?;
    }
    Ok(0)
}

/// Writes a record of several lines. The names of queues and workers hold no newline, and [`job`] replaces those of jobs.
fn record(text: &str, one_line: bool) -> Result<(), Failure> {
    if one_line {
        return output::line(text.replace("\n   ", " ").trim_end());
    }
    output::lines(text.split('\n'))
}

/// A job as Slurm shows it, without the fields that have no counterpart in Millgrid.
fn job(line: &Line) -> String {
    let tell = |column| match value(line, column, ColumnStyle::Accounting) {
        empty if empty.is_empty() => "(null)".to_owned(),
        // Without `=` no text can pass for another key.
        text if column.is_free_text() => {
            layout::without_delimiter(&cli_base::terminal::one_line(&text), "=")
        }
        text => cli_base::terminal::one_line(&text).into_owned(),
    };
    let job = &*line.job;
    let spec = job.spec.as_ref();
    let array = match &line.part {
        Part::Whole(_) | Part::Nodes(_) => String::new(),
        Part::Element(task) => format!(" ArrayJobId={} ArrayTaskId={}", job.id, task.index),
        Part::Waiting(indexes) => format!(" ArrayJobId={} ArrayTaskId={indexes}", job.id),
    };
    let id = line.number();
    let cpus = tell(Column::Cpus);
    let width = job.nodes.max(1);
    let memory = columns::memory(
        spec.and_then(|spec| spec.resources)
            .unwrap_or_default()
            .memory_mib
            * u64::from(width),
    );
    let eligible = tell(Column::Eligible);
    let restarts = line.task().map_or(0, |task| task.attempt.saturating_sub(1));
    let requeue = u8::from(!spec.is_some_and(|spec| spec.at_most_once));
    let submit = columns::time(moment(job.create_time), ColumnStyle::Accounting);
    let ended = line.state() != state::PENDING && line.state() != state::RUNNING;
    let nodes = if line.state() == state::PENDING {
        String::new()
    } else {
        format!("\n   NodeList={}", tell(Column::Nodes))
    };
    format!(
        "JobId={id}{array} JobName={}\n   UserId={}\n   Priority={} Account={}\n   JobState={} Reason={} Dependency={}\n   \
         Requeue={requeue} Restarts={restarts} BatchFlag=1 ExitCode={}\n   RunTime={} TimeLimit={}\n   SubmitTime={submit} EligibleTime={eligible}\n   \
         StartTime={} EndTime={}\n   Partition={}{nodes}\n   NumNodes={width} NumCPUs={cpus} TRES=cpu={cpus},mem={memory},node={width}\n   WorkDir={}",
        tell(Column::Name),
        tell(Column::User),
        tell(Column::Priority),
        tell(Column::Account),
        tell(Column::State),
        tell(Column::Reason),
        tell(Column::Dependency),
        tell(Column::ExitCode),
        tell(Column::Elapsed),
        tell(Column::TimeLimit),
        tell(Column::Start),
        if ended {
            tell(Column::End)
        } else {
            "Unknown".to_owned()
        },
        tell(Column::Partition),
        tell(Column::WorkDir),
    )
}

/// The lines that name the files of a batch script.
fn files(line: &Line) -> String {
    let Some(output) = line.variable(wrapper::STDOUT) else {
        return String::new();
    };
    let error = line
        .variable(wrapper::STDERR)
        .unwrap_or_else(|| output.clone());
    let input = line
        .variable(wrapper::STDIN)
        .unwrap_or_else(|| "/dev/null".to_owned());
    let letter = |letter| match (letter, &line.part) {
        ('A', _) => line.job.id.to_string(),
        ('a', Part::Element(task)) => task.index.to_string(),
        ('a', _) => "4294967294".to_owned(),
        ('j' | 'J', _) => line.number(),
        // Only the worker knows its host's name.
        ('N', _) => "%N".to_owned(),
        ('s', _) => "batch".to_owned(),
        ('u', _) => line.variable("SLURM_JOB_USER").unwrap_or_default(),
        ('x', _) => line.job.name.clone(),
        _ => "0".to_owned(),
    };
    let path = |name: &str| {
        layout::without_delimiter(
            &cli_base::terminal::one_line(&pattern::expand(name, letter)),
            "=",
        )
    };
    format!(
        "\n   StdErr={}\n   StdIn={}\n   StdOut={}",
        path(&error),
        path(&input),
        path(&output)
    )
}

async fn partitions(name: Option<&str>, one_line: bool, context: &Context) -> Result<u8, Failure> {
    let grid = context.grid()?;
    let (queues, workers) = tokio::try_join!(grid.queues().all(), grid.workers().all())?;
    let cpus: u64 = workers
        .iter()
        .map(|worker| worker.capacity.unwrap_or_default().cpu_milli / 1000)
        .sum();
    let names: Vec<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
    let mut found = false;
    for queue in queues
        .iter()
        .filter(|queue| name.is_none_or(|name| name == queue.name))
    {
        found = true;
        let default = if queue.name == "default" { "YES" } else { "NO" };
        let state = if queue.paused {
            "DOWN"
        } else if queue.draining {
            "DRAIN"
        } else {
            "UP"
        };
        record(
            &format!(
                "PartitionName={}\n   Default={default}\n   DefaultTime=NONE\n   MaxNodes={} MaxTime=UNLIMITED MinNodes=1\n   Nodes={}\n   \
             State={state} TotalCPUs={cpus} TotalNodes={}\n   DefMemPerNode=UNLIMITED MaxMemPerNode=UNLIMITED\n",
                queue.name,
                proto::limits::NODES,
                names.join(","),
                workers.len()
            ),
            one_line,
        )?;
    }
    if !found {
        return Err(Failure::usage(
            "",
            format!("Partition {} not found", name.unwrap_or_default()),
        ));
    }
    Ok(0)
}

async fn all_nodes(name: Option<&str>, one_line: bool, context: &Context) -> Result<u8, Failure> {
    let workers = context.grid()?.workers().all().await?;
    let mut found = name.is_none();
    for worker in workers
        .iter()
        .filter(|worker| name.is_none_or(|name| name == worker.name))
    {
        found = true;
        let all = worker.capacity.unwrap_or_default();
        let free = worker.free.unwrap_or_default();
        record(
            &format!(
                "NodeName={}\n   CPUAlloc={} CPUTot={}\n   RealMemory={} AllocMem={}\n   State={}\n",
                worker.name,
                all.cpu_milli.saturating_sub(free.cpu_milli).div_ceil(1000),
                all.cpu_milli / 1000,
                all.memory_mib,
                all.memory_mib.saturating_sub(free.memory_mib),
                nodes::state(worker).to_ascii_uppercase()
            ),
            one_line,
        )?;
    }
    if !found {
        return Err(Failure::usage(
            "",
            format!("Node {} not found", name.unwrap_or_default()),
        ));
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::v1::{Job, JobState};

    use super::*;

    #[test]
    fn a_job_is_shown_in_the_words_of_slurm() {
        let job_of = |state: JobState| Line {
            job: Arc::new(Job {
                id: 5,
                name: "arr".to_owned(),
                state: state.into(),
                ..Job::default()
            }),
            part: Part::Whole(None),
            user: "root".to_owned(),
            reason: "None",
        };
        let keys = |text: &str| -> Vec<String> {
            text.split_whitespace()
                .filter_map(|word| Some(word.split_once('=')?.0.to_owned()))
                .collect()
        };
        let theirs = keys(include_str!("../testdata/scontrol-job.txt"));
        let ours = job(&job_of(JobState::Succeeded));
        assert!(
            ours.contains("JobState=COMPLETED Reason=None Dependency=(null)\n"),
            "{ours}"
        );
        let strange: Vec<String> = keys(&ours)
            .into_iter()
            .filter(|key| !theirs.contains(key))
            .collect();
        assert_eq!(strange, Vec::<String>::new());
    }
}
