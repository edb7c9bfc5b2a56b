//! The model's jobs and tasks.

use proto::v1::{DependencyCondition as On, JobState, TaskState};

use crate::operation::{Kind, Retry, Submit};

#[derive(Debug, Clone)]
pub struct Job {
    pub asked: Submit,
    pub cpu: u64,
    pub tasks: Vec<Task>,
    pub after: Vec<(usize, On, bool)>,
    pub held: bool,
    pub released: bool,
    pub released_ms: u64,
    /// The queue time limit in seconds; 0: none, or over.
    pub queue_s: u64,
    pub total_s: u64,
    pub queue_is_over: bool,
    pub total_is_over: bool,
    pub max_running: usize,
    /// The job has had a time limit that counts from its release.
    pub was_limited: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Task {
    pub at: TaskStage,
    pub attempt: u32,
    pub failures: u32,
    pub lost: u32,
    /// The next attempt's memory, if the request has grown.
    pub memory: u64,
    /// The task was granted since the submit or the last retry.
    pub tried: bool,
    /// The failure of the last ended attempt, and that attempt's number.
    pub why: Why,
    pub ended_attempt: u32,
    /// An attempt may have run.
    pub started: bool,
}

impl Task {
    pub fn is_selected_by(&self, retry: &Retry) -> bool {
        matches!(self.at, TaskStage::Ended(state) if retry.asks_for(state))
    }

    /// Whether the task was granted in this run, and has not ended.
    pub fn is_under_way(&self) -> bool {
        self.tried && !matches!(self.at, TaskStage::Ended(_))
    }
}

/// A failure, ordered by precedence: whether the task itself is to blame, the shell's code, and the exit code.
pub type Why = (bool, u32, Option<u32>);

pub const OUT_OF_TIME: Why = (true, 124, None);
pub const GRID: Why = (false, 125, None);

pub fn why(kind: Kind) -> Why {
    match kind {
        Kind::Failed => (true, 3, Some(3)),
        Kind::FailedForGood => (true, 4, Some(4)),
        Kind::FailedOtherwise => (true, 5, Some(5)),
        Kind::OutOfMemory => (true, 137, None),
        Kind::NotFound => (true, 127, None),
        _ => GRID,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TaskStage {
    #[default]
    Pending,
    /// The task waits for its twins.
    Blocked,
    Backoff(u64),
    Leased {
        session: usize,
        index: u64,
        ahead: bool,
        runs: bool,
        killed: bool,
        /// Whether the attempt was asked to stop because its job's time limit expired.
        overdue: bool,
        cpu: u64,
        memory: u64,
    },
    Publishing {
        session: Option<usize>,
    },
    Ended(TaskState),
}

impl Job {
    pub fn count(&self, test: impl Fn(&TaskStage) -> bool) -> usize {
        self.tasks.iter().filter(|task| test(&task.at)).count()
    }

    pub fn active(&self) -> usize {
        self.count(|at| matches!(at, TaskStage::Leased { .. } | TaskStage::Publishing { .. }))
    }

    pub fn ended(&self) -> bool {
        self.count(|at| matches!(at, TaskStage::Ended(_))) == self.tasks.len()
    }

    pub fn state(&self) -> JobState {
        let ended_as = |state| self.count(|at| *at == TaskStage::Ended(state)) > 0;
        match () {
            () if self.active() > 0 => JobState::Running,
            () if !self.ended()
                && self.released
                && self.count(|at| {
                    *at != TaskStage::Blocked && !matches!(at, TaskStage::Ended(_))
                }) > 0 =>
            {
                JobState::Queued
            }
            () if !self.ended() => JobState::Waiting,
            () if ended_as(TaskState::Failed) => JobState::Failed,
            () if ended_as(TaskState::Cancelled) => JobState::Cancelled,
            () if ended_as(TaskState::Skipped) => JobState::Skipped,
            () => JobState::Succeeded,
        }
    }

    pub fn task_state(&self, ordinal: usize) -> TaskState {
        match self.tasks[ordinal].at {
            TaskStage::Pending if self.released => TaskState::Queued,
            TaskStage::Pending | TaskStage::Blocked => TaskState::Waiting,
            TaskStage::Backoff(_) => TaskState::Queued,
            TaskStage::Leased { runs: false, .. } => TaskState::Leased,
            TaskStage::Leased { .. } | TaskStage::Publishing { .. } => TaskState::Running,
            TaskStage::Ended(state) => state,
        }
    }

    /// The memory that a task takes on its worker.
    pub fn memory_of(&self, ordinal: usize) -> u64 {
        u64::from(self.asked.memory).max(self.tasks[ordinal].memory)
    }

    pub fn by_task(&self) -> bool {
        self.after.iter().any(|(_, on, _)| *on == On::Element)
    }

    pub fn waits_as_a_whole(&self) -> bool {
        self.after.iter().any(|(_, on, _)| *on != On::Element)
    }

    /// Whether the job meets a dependency on it as a whole; `None` until it has ended, and for one task by task.
    pub fn meets(&self, on: On) -> Option<bool> {
        self.ended().then_some(match on {
            On::Success => self.state() == JobState::Succeeded,
            On::Any => true,
            On::Failure => self.state() == JobState::Failed,
            On::Unsuccessful => self.state() != JobState::Succeeded,
            On::ExitCode => matches!(self.exit_code(), Some(0 | 3)),
            On::Element | On::Unspecified => return None,
        })
    }

    /// The exit code that dependencies on the job are checked against.
    fn exit_code(&self) -> Option<u32> {
        match self.state() {
            JobState::Succeeded => Some(0),
            JobState::Failed => {
                let failed = self
                    .tasks
                    .iter()
                    .filter(|task| task.at == TaskStage::Ended(TaskState::Failed));
                failed
                    .map(|task| task.why)
                    .max_by_key(|(own, code, _)| (*own, *code))
                    .and_then(|(_, _, code)| code)
            }
            _ => None,
        }
    }
}
