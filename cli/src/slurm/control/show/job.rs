//! The record of a job.

use super::{
    super::super::{
        columns::{self, Column, Presenter, QOS},
        layout::Field,
        listing::{Line, Part},
        pattern, wrapper,
    },
    text,
};

/// The lines of a job's record. Keys without a counterpart in Millgrid have the values that Slurm gives them by default.
pub fn record(line: &Line, presenter: &Presenter) -> Vec<String> {
    let job = JobRecord { line, presenter };
    [
        job.identity(),
        job.times(),
        job.placement(),
        job.resources(),
        job.files(),
    ]
    .concat()
}

struct JobRecord<'a> {
    line: &'a Line,
    presenter: &'a Presenter,
}

impl JobRecord<'_> {
    fn get(&self, column: Column) -> String {
        match self.presenter.value(self.line, column) {
            value if value.is_empty() => "(null)".to_owned(),
            value if column.is_free_text() => text(&value),
            value => value,
        }
    }

    fn identity(&self) -> Vec<String> {
        let get = |column| self.get(column);
        let user = format!("{}({})", get(Column::User), get(Column::UserId));
        let group = format!("{}({})", get(Column::Group), get(Column::GroupId));

        vec![
            format!(
                "JobId={}{} JobName={}",
                get(Column::Number),
                self.array(),
                get(Column::Name)
            ),
            format!("UserId={user} GroupId={group} MCS_label=N/A"),
            format!(
                "Priority={} Nice={} Account={} QOS={QOS}",
                get(Column::Priority),
                get(Column::Nice),
                get(Column::Account)
            ),
            format!(
                "JobState={} Reason={} Dependency={}",
                get(Column::State),
                get(Column::Reason),
                get(Column::Dependency)
            ),
            format!(
                "Requeue={} Restarts={} BatchFlag=1 Reboot=0 ExitCode={}",
                get(Column::Requeue),
                get(Column::Restarts),
                get(Column::ExitCode)
            ),
        ]
    }

    fn array(&self) -> String {
        if matches!(self.line.part, Part::Whole(_) | Part::Nodes(_)) {
            return String::new();
        }

        let job = &self.line.job;
        let ids = format!(
            " ArrayJobId={} ArrayTaskId={}",
            job.id,
            self.get(Column::ArrayTask)
        );
        match job.spec.as_ref().map_or(0, |spec| spec.max_running) {
            0 => ids,
            limit => format!("{ids} ArrayTaskThrottle={limit}"),
        }
    }

    fn times(&self) -> Vec<String> {
        let get = |column| self.get(column);
        let submit = get(Column::Submit);
        let eligible = get(Column::Eligible);

        vec![
            format!(
                "RunTime={} TimeLimit={} TimeMin=N/A",
                get(Column::Elapsed),
                get(Column::TimeLimit)
            ),
            format!("SubmitTime={submit} EligibleTime={eligible}"),
            format!("AccrueTime={eligible}"),
            format!(
                "StartTime={} EndTime={} Deadline=N/A",
                get(Column::Start),
                get(Column::End)
            ),
            format!("SuspendTime=None SecsPreSuspend=0 LastSchedEval={submit} Scheduler=Main"),
        ]
    }

    fn placement(&self) -> Vec<String> {
        let get = |column| self.get(column);
        let mut lines = vec![
            format!(
                "Partition={} AllocNode:Sid={}:0",
                get(Column::Partition),
                get(Column::SubmitHost)
            ),
            format!(
                "ReqNodeList={} ExcNodeList={}",
                get(Column::RequestedNodes),
                get(Column::ExcludedNodes)
            ),
            format!(
                "NodeList={}",
                self.presenter.value(self.line, Column::Nodes)
            ),
        ];

        if let Some(first) = self.line.workers().first() {
            lines.push(format!("BatchHost={first}"));
        }
        lines
    }

    fn resources(&self) -> Vec<String> {
        let get = |column| self.get(column);
        let size = format!(
            "NumNodes={} NumCPUs={} NumTasks={}",
            get(Column::NodeCount),
            get(Column::Cpus),
            get(Column::Processes)
        );
        let memory_key =
            columns::memory_per_cpu_mib(self.line).map_or("MinMemoryNode", |_| "MinMemoryCPU");

        vec![
            format!(
                "{size} CPUs/Task={} ReqB:S:C:T=0:0:*:*",
                get(Column::CpusPerProcess)
            ),
            format!("TRES={}", get(Column::TresRequested)),
            format!(
                "Socks/Node=* NtasksPerN:B:S:C={}:0:*:* CoreSpec=*",
                get(Column::ProcessesPerNode)
            ),
            format!(
                "MinCPUsNode={} {memory_key}={} MinTmpDiskNode={}",
                get(Column::MinCpus),
                get(Column::MinMemory),
                get(Column::Scratch)
            ),
            format!("Features={} DelayBoot=00:00:00", get(Column::Features)),
            format!(
                "OverSubscribe=OK Contiguous=0 Licenses={} Network=(null)",
                get(Column::Licenses)
            ),
        ]
    }

    fn files(&self) -> Vec<String> {
        let mut lines = vec![
            format!("Command={}", self.get(Column::Command)),
            format!("WorkDir={}", self.get(Column::WorkDir)),
        ];
        if self.line.job.labels.contains_key("comment") {
            lines.push(format!("Comment={} ", self.get(Column::Comment)));
        }

        // Only the jobs of `sbatch` write to files.
        if self.line.variable(wrapper::STDOUT).is_some() {
            let streams = [
                ("StdErr", Column::Stderr),
                ("StdIn", Column::Stdin),
                ("StdOut", Column::Stdout),
            ];
            lines.extend(streams.map(|(key, column)| format!("{key}={}", self.path(column))));
        }

        lines.push("Power=".to_owned());
        if self.line.resources().gpus > 0 {
            lines.push(format!("TresPerNode={}", self.get(Column::Gpus)));
        }
        lines.push(String::new());
        lines
    }

    fn path(&self, column: Column) -> String {
        let line = self.line;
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

        text(&pattern::expand(
            &self.presenter.value(line, column),
            letter,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proto::v1::{Job, JobSpec, JobState, Task};

    use super::{columns::ColumnStyle, *};

    #[test]
    fn a_job_has_the_keys_that_it_has_in_slurm() {
        let spec = JobSpec {
            max_running: 2,
            env: [(wrapper::STDOUT.to_owned(), "/out".to_owned())].into(),
            ..JobSpec::default()
        };
        let task = Task {
            state: proto::v1::TaskState::Succeeded.into(),
            worker: "node1".to_owned(),
            ..Task::default()
        };
        let job = Job {
            id: 5,
            state: JobState::Succeeded.into(),
            spec: Some(Box::new(spec)),
            ..Job::default()
        };
        let line = Line {
            job: Arc::new(job),
            part: Part::Element(Box::new(task)),
            user: "root".to_owned(),
            reason: "None",
        };

        let keys = |text: &str| -> Vec<String> {
            text.split_whitespace()
                .filter_map(|word| Some(word.split_once('=')?.0.to_owned()))
                .collect()
        };
        let ours = record(&line, &Presenter::new(ColumnStyle::Record)).join("\n");
        assert_eq!(
            keys(&ours),
            keys(include_str!("../../testdata/scontrol-job.txt"))
        );
    }
}
