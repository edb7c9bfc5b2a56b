//! The columns of `squeue` and `sacct`.

use std::time::Duration;

use cli_base::{
    grammar::needs::DEFAULT_CPU_MILLI,
    view::times::{Moment, between, moment},
};
use jiff::{Timestamp, tz::TimeZone};
use proto::{
    constraint::WORKER_LABEL,
    v1::{Cause, Constraint, Resources},
};
use submission::sbatch::GPU_MODEL_LABEL;

use super::{
    layout::Field,
    listing::{Line, Part},
    state, wrapper,
};

/// The content of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    Account,
    ArrayJob,
    ArrayTask,
    Comment,
    Cpus,
    CpusPerNode,
    CpuSeconds,
    CpuTime,
    CpuUsed,
    Dependency,
    Elapsed,
    ElapsedSeconds,
    Eligible,
    End,
    ExitCode,
    Features,
    Gpus,
    Id,
    Memory,
    MemoryMib,
    MemoryUsed,
    Name,
    Nodes,
    NodeCount,
    NodesOrReason,
    Number,
    Partition,
    Priority,
    Processes,
    Reason,
    Start,
    State,
    StateCode,
    Submit,
    TimeLeft,
    TimeLimit,
    TimeLimitMinutes,
    TresAllocated,
    TresRequested,
    Nothing,
    Cluster,
    User,
    WorkDir,
}

impl Column {
    /// The column that takes this one's place, given whether `--noconvert` is set.
    pub fn unconverted(self, is_set: bool) -> Self {
        if is_set && self == Self::Memory {
            Self::MemoryMib
        } else {
            self
        }
    }
}

impl Field for Column {
    fn is_free_text(self) -> bool {
        matches!(
            self,
            Self::Account
                | Self::Comment
                | Self::Features
                | Self::Gpus
                | Self::Name
                | Self::Partition
                | Self::User
                | Self::WorkDir
        )
    }
}

/// The letters and the long names of `squeue`, with their headers.
pub const QUEUE: [(char, &str, &str, Column); 30] = [
    ('a', "account", "ACCOUNT", Column::Account),
    ('A', "jobid", "JOBID", Column::Number),
    ('b', "tres-per-node", "TRES_PER_NODE", Column::Gpus),
    ('c', "mincpus", "MIN_CPUS", Column::CpusPerNode),
    ('C', "numcpus", "CPUS", Column::Cpus),
    ('D', "numnodes", "NODES", Column::NodeCount),
    ('e', "endtime", "END_TIME", Column::End),
    ('E', "dependency", "DEPENDENCY", Column::Dependency),
    ('f', "feature", "FEATURES", Column::Features),
    ('F', "arrayjobid", "ARRAY_JOB_ID", Column::ArrayJob),
    ('i', "jobarrayid", "JOBID", Column::Id),
    ('j', "name", "NAME", Column::Name),
    ('k', "comment", "COMMENT", Column::Comment),
    ('K', "arraytaskid", "ARRAY_TASK_ID", Column::ArrayTask),
    ('l', "timelimit", "TIME_LIMIT", Column::TimeLimit),
    ('L', "timeleft", "TIME_LEFT", Column::TimeLeft),
    ('m', "minmemory", "MIN_MEMORY", Column::Memory),
    ('M', "timeused", "TIME", Column::Elapsed),
    ('N', "nodelist", "NODELIST", Column::Nodes),
    ('P', "partition", "PARTITION", Column::Partition),
    ('q', "qos", "QOS", Column::Nothing),
    ('Q', "prioritylong", "PRIORITY", Column::Priority),
    ('r', "reason", "REASON", Column::Reason),
    ('R', "reasonlist", "NODELIST(REASON)", Column::NodesOrReason),
    ('S', "starttime", "START_TIME", Column::Start),
    ('t', "statecompact", "ST", Column::StateCode),
    ('T', "state", "STATE", Column::State),
    ('u', "username", "USER", Column::User),
    ('V', "submittime", "SUBMIT_TIME", Column::Submit),
    ('Z', "workdir", "WORK_DIR", Column::WorkDir),
];

/// The fields of `sacct`, with their widths.
pub const ACCOUNTING: [(&str, usize, Column); 49] = [
    ("Account", 10, Column::Account),
    ("AllocCPUS", 10, Column::Cpus),
    ("AllocNodes", 10, Column::NodeCount),
    ("AllocTRES", 10, Column::TresAllocated),
    ("AveCPU", 10, Column::Nothing),
    ("AveRSS", 10, Column::Nothing),
    ("Cluster", 10, Column::Cluster),
    ("Comment", 14, Column::Comment),
    ("Constraints", 19, Column::Features),
    ("CPUTime", 10, Column::CpuTime),
    ("CPUTimeRAW", 10, Column::CpuSeconds),
    ("DerivedExitCode", 15, Column::ExitCode),
    ("Elapsed", 10, Column::Elapsed),
    ("ElapsedRaw", 10, Column::ElapsedSeconds),
    ("Eligible", 19, Column::Eligible),
    ("End", 19, Column::End),
    ("ExitCode", 8, Column::ExitCode),
    ("Group", 9, Column::Nothing),
    ("JobID", 12, Column::Id),
    // Snakemake looks for an array's elements under `42_7` in this column.
    ("JobIDRaw", 12, Column::Id),
    ("JobName", 10, Column::Name),
    ("MaxDiskRead", 12, Column::Nothing),
    ("MaxDiskWrite", 12, Column::Nothing),
    ("MaxRSS", 10, Column::MemoryUsed),
    ("MaxVMSize", 10, Column::Nothing),
    ("NCPUS", 10, Column::Cpus),
    ("NNodes", 8, Column::NodeCount),
    ("NodeList", 15, Column::Nodes),
    ("NTasks", 8, Column::Processes),
    ("Partition", 10, Column::Partition),
    ("Priority", 10, Column::Priority),
    ("QOS", 10, Column::Nothing),
    ("Reason", 22, Column::Reason),
    ("ReqCPUS", 8, Column::Cpus),
    ("ReqMem", 10, Column::Memory),
    ("ReqNodes", 8, Column::NodeCount),
    ("ReqTRES", 10, Column::TresRequested),
    ("Reservation", 20, Column::Nothing),
    ("Start", 19, Column::Start),
    ("State", 10, Column::State),
    ("Submit", 19, Column::Submit),
    ("SystemCPU", 10, Column::Nothing),
    ("Timelimit", 10, Column::TimeLimit),
    ("TimelimitRaw", 10, Column::TimeLimitMinutes),
    ("TotalCPU", 10, Column::CpuUsed),
    ("User", 9, Column::User),
    ("UserCPU", 10, Column::Nothing),
    ("WCKey", 10, Column::Nothing),
    ("WorkDir", 20, Column::WorkDir),
];

/// The formatting style: that of `squeue` or of `sacct`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnStyle {
    /// `0:05`, `N/A`.
    Queue,
    /// `00:00:05`, `Unknown`.
    Accounting,
}

/// The text of a line's cell in a column.
pub fn value(line: &Line, column: Column, manner: ColumnStyle) -> String {
    let job = &*line.job;
    let spec = job.spec.as_ref();
    let state = line.state();
    let resources = spec.and_then(|spec| spec.resources).unwrap_or_default();
    let constraints = spec
        .map(|spec| spec.constraints.as_slice())
        .unwrap_or_default();
    let label = |name: &str| job.labels.get(name).cloned();
    let span = |time| span(time, manner);
    let width = u64::from(job.nodes.max(1));
    let workers = line
        .tasks()
        .iter()
        .map(|task| task.worker.as_str())
        .filter(|worker| !worker.is_empty());
    let nodes =
        || Some(workers.clone().collect::<Vec<_>>().join(",")).filter(|list| !list.is_empty());
    // A pending job shows why it waits; an ended job shows why it ended.
    let reason = if state == state::PENDING {
        line.reason
    } else {
        state.reason
    };
    let limit = spec
        .and_then(|spec| spec.time_limit.as_ref())
        .map(|limit| Duration::from_secs(limit.seconds.max(0) as u64));
    let reserved_seconds = || {
        elapsed(line)
            .as_secs()
            .saturating_mul(cpus(resources) * width)
    };
    let or_null = |text: String| {
        if text.is_empty() && manner == ColumnStyle::Queue {
            "(null)".to_owned()
        } else {
            text
        }
    };
    match column {
        Column::Account => or_null(label("account").unwrap_or_default()),
        Column::ArrayJob => job.id.to_string(),
        Column::ArrayTask => match &line.part {
            Part::Whole(_) | Part::Nodes(_) => "N/A".to_owned(),
            Part::Element(task) => task.index.to_string(),
            Part::Waiting(indexes) => indexes.clone(),
        },
        Column::Cluster => "millgrid".to_owned(),
        Column::Comment => or_null(label("comment").unwrap_or_default()),
        Column::Cpus => (cpus(resources) * width).to_string(),
        Column::CpusPerNode => cpus(resources).to_string(),
        Column::CpuSeconds => reserved_seconds().to_string(),
        Column::CpuTime => span(Duration::from_secs(reserved_seconds())),
        Column::CpuUsed => span(Duration::from_secs(
            line.tasks()
                .iter()
                .map(|task| task.cpu_seconds)
                .sum::<f64>() as u64,
        )),
        Column::Dependency => {
            let after = spec.map(|spec| spec.after.as_slice()).unwrap_or_default();
            or_null(
                after
                    .iter()
                    .map(|after| after.job_id.to_string())
                    .collect::<Vec<_>>()
                    .join(","),
            )
        }
        Column::Elapsed => span(elapsed(line)),
        Column::ElapsedSeconds => elapsed(line).as_secs().to_string(),
        Column::Eligible => time(moment(job.create_time).max(moment(job.not_before)), manner),
        Column::End => time(times(line).1, manner),
        Column::ExitCode => exit_code(line),
        Column::Features => {
            let is_feature = |one: &&Constraint| {
                !one.preferred && ![GPU_MODEL_LABEL, WORKER_LABEL].contains(&&*one.label)
            };
            or_null(
                constraints
                    .iter()
                    .filter(is_feature)
                    .map(Constraint::text)
                    .collect::<Vec<_>>()
                    .join("&"),
            )
        }
        Column::Gpus if resources.gpus == 0 => "N/A".to_owned(),
        Column::Gpus => {
            let model = constraints
                .iter()
                .find(|one| one.label == GPU_MODEL_LABEL)
                .and_then(|one| one.values.first());
            format!(
                "gres:gpu:{}{}",
                model.map(|model| format!("{model}:")).unwrap_or_default(),
                resources.gpus
            )
        }
        Column::Id => line.id(),
        Column::Memory => memory(resources.memory_mib),
        Column::MemoryMib if resources.memory_mib == 0 => "0".to_owned(),
        Column::MemoryMib => format!("{}M", resources.memory_mib),
        Column::MemoryUsed => {
            let most = line.tasks().iter().map(|task| task.max_memory_mib).max();
            most.map(|mib| format!("{}K", mib << 10))
                .unwrap_or_default()
        }
        Column::Name => job.name.clone(),
        Column::Nodes => nodes().unwrap_or_else(|| match manner {
            ColumnStyle::Queue => String::new(),
            ColumnStyle::Accounting => "None assigned".to_owned(),
        }),
        Column::NodeCount => width.to_string(),
        Column::Processes => {
            (width * u64::from(spec.map_or(1, |spec| spec.procs.max(1)))).to_string()
        }
        Column::NodesOrReason if state == state::RUNNING => nodes().unwrap_or_default(),
        Column::NodesOrReason => format!("({reason})"),
        Column::Nothing => String::new(),
        Column::Number => line.number(),
        Column::Partition => job.queue.clone(),
        Column::Priority => job.priority.to_string(),
        Column::Reason => reason.to_owned(),
        // `squeue` shows the expected start of a pending job.
        Column::Start if manner == ColumnStyle::Queue && job.not_before.is_some() => {
            time(moment(job.not_before), manner)
        }
        Column::Start => time(times(line).0, manner),
        Column::State => state.word.to_owned(),
        Column::StateCode => state.code.to_owned(),
        Column::Submit => time(moment(job.create_time), manner),
        Column::TimeLeft => limit.map_or("UNLIMITED".to_owned(), |limit| {
            span(limit.saturating_sub(elapsed(line)))
        }),
        Column::TimeLimit => limit.map_or("UNLIMITED".to_owned(), span),
        Column::TimeLimitMinutes => limit.map_or("UNLIMITED".to_owned(), |limit| {
            limit.as_secs().div_ceil(60).to_string()
        }),
        Column::TresAllocated if nodes().is_none() => String::new(),
        Column::TresAllocated | Column::TresRequested => {
            format!(
                "billing={},{}",
                cpus(resources) * width,
                tres(resources, width)
            )
        }
        Column::User => line.user.clone(),
        Column::WorkDir => {
            let recorded = line
                .variable(wrapper::WORK_DIR)
                .or_else(|| line.variable("SLURM_SUBMIT_DIR"));
            recorded
                .or_else(|| spec.map(|spec| spec.chdir.clone()))
                .unwrap_or_default()
        }
    }
}

/// The key by which a column sorts: numbers, sizes and durations by their value, and all else as text.
pub fn sort_key(line: &Line, column: Column) -> (i64, u64, String) {
    let text = value(line, column.unconverted(true), ColumnStyle::Accounting);
    match column {
        Column::Id | Column::Number => (
            line.job.id as i64,
            line.task().map_or(u64::MAX, |task| task.index),
            text,
        ),
        Column::Memory | Column::Elapsed | Column::TimeLeft | Column::TimeLimit => {
            ((text == "UNLIMITED").into(), text.len() as u64, text)
        }
        _ if column.is_free_text() => (0, 0, text),
        _ => (text.parse().unwrap_or_default(), 0, text),
    }
}

/// The line with which `--long` begins.
pub fn date_line() -> String {
    jiff::ZonedDateTime::now()
        .strftime("%a %b %d %H:%M:%S %Y")
        .to_string()
}

/// A size in MiB, as Slurm writes it.
pub fn memory(mib: u64) -> String {
    match mib {
        0 => "0".to_owned(),
        _ if mib.is_multiple_of(1024) => format!("{}G", mib >> 10),
        _ => format!("{mib}M"),
    }
}

/// The resources of several nodes as Slurm's trackable resources (TRES): `cpu=2,gres/gpu=1,mem=4G,node=1`.
pub fn tres(each: Resources, nodes: u64) -> String {
    let gpus = if each.gpus > 0 {
        format!("gres/gpu={},", u64::from(each.gpus) * nodes)
    } else {
        String::new()
    };
    let memory = if each.memory_mib > 0 {
        format!("mem={},", memory(each.memory_mib * nodes))
    } else {
        String::new()
    };
    format!("cpu={},{gpus}{memory}node={nodes}", cpus(each) * nodes)
}

/// Whole cpus, as Slurm counts them.
pub fn cpus(resources: Resources) -> u64 {
    let milli = if resources.cpu_milli == 0 {
        DEFAULT_CPU_MILLI
    } else {
        resources.cpu_milli
    };
    milli.div_ceil(1000)
}

fn times(line: &Line) -> (Moment, Moment) {
    match (&line.part, line.task()) {
        (Part::Waiting(_), _) => (None, None),
        (_, Some(task)) => (moment(task.start_time), moment(task.end_time)),
        _ => (moment(line.job.start_time), moment(line.job.end_time)),
    }
}

fn elapsed(line: &Line) -> Duration {
    let (start, end) = times(line);
    start
        .map(|start| between(start, end.unwrap_or_else(Timestamp::now)))
        .unwrap_or_default()
}

/// `CODE:SIGNAL`.
fn exit_code(line: &Line) -> String {
    let (code, signal, cause) = match line.task() {
        Some(task) => (task.exit_code, task.signal, task.cause()),
        None => (line.job.exit_code, line.job.signal, line.job.cause()),
    };
    // A task that could not be launched has no exit code, and is shown with 1.
    let launched = !matches!(
        cause,
        Cause::StageIn | Cause::CommandNotFound | Cause::CommandNotExecutable | Cause::Infeasible
    );
    format!("{}:{signal}", code.unwrap_or(i32::from(!launched)))
}

/// Local time without an offset.
pub fn time(moment: Moment, manner: ColumnStyle) -> String {
    let unknown = if manner == ColumnStyle::Queue {
        "N/A"
    } else {
        "Unknown"
    };
    let text = moment.map(|moment| {
        moment
            .to_zoned_datetime(TimeZone::system())
            .strftime("%Y-%m-%dT%H:%M:%S")
            .to_string()
    });
    text.unwrap_or_else(|| unknown.to_owned())
}

/// `[D-][HH:]M:SS`, or `[D-]HH:MM:SS`.
pub fn span(span: Duration, manner: ColumnStyle) -> String {
    let seconds = span.as_secs();
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    let seconds = seconds % 60;
    match (days, hours) {
        (0, 0) if manner == ColumnStyle::Queue => format!("{minutes}:{seconds:02}"),
        (0, _) if manner == ColumnStyle::Queue => format!("{hours}:{minutes:02}:{seconds:02}"),
        (0, _) => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        _ => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
}
