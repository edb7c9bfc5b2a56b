//! The model: every task is a record of its own, and whatever can be counted is counted anew.

use std::ops::Range;

use proto::v1::{DependencyCondition as On, TaskState};

use crate::{
    job::{GRID, Job, OUT_OF_TIME, Task, TaskStage, why},
    operation::{Kind, Retry, Submit},
};

const INFRASTRUCTURE_ATTEMPTS: u32 = 10;

#[derive(Debug, Clone, Default)]
pub struct Grid {
    pub jobs: Vec<Job>,
    /// The sessions, by number, from 1; ended ones too.
    pub sessions: Vec<Session>,
    pub time_ms: u64,
    pub index: u64,
    /// Whether the second queue is paused.
    pub paused: bool,
    pub max_running: usize,
    /// Whether the second queue has a quota per owner.
    pub has_quota: bool,
    pub licenses: u64,
}

#[derive(Debug, Clone)]
pub struct Session {
    pub worker: u8,
    pub cpu: u64,
    pub memory: u64,
    pub live: bool,
    pub draining: bool,
    pub sequence: u64,
}

impl Grid {
    /// The cpus and the memory that a session has left.
    pub fn free(&self, session: usize) -> (u64, u64) {
        let all = (
            self.sessions[session - 1].cpu,
            self.sessions[session - 1].memory,
        );
        self.jobs
            .iter()
            .flat_map(|job| &job.tasks)
            .fold(all, |free, task| match task.at {
                TaskStage::Leased {
                    session: by,
                    ahead: false,
                    cpu,
                    memory,
                    ..
                } if by == session => (free.0 - cpu, free.1 - memory),
                _ => free,
            })
    }

    pub fn fits(&self, session: usize, job: &Job, ordinal: usize) -> bool {
        let (cpu, memory) = self.free(session);
        job.cpu <= cpu && job.memory_of(ordinal) <= memory
    }

    /// Whether a job's own limit, its queue and the licenses let one more of its tasks start.
    pub fn has_capacity(&self, id: usize) -> bool {
        let leased = |job: &Job| job.count(|at| matches!(at, TaskStage::Leased { .. }));
        let running: usize = self
            .jobs
            .iter()
            .filter(|job| job.asked.aside)
            .map(leased)
            .sum();
        let licensed: u64 = self
            .jobs
            .iter()
            .map(|job| leased(job) as u64 * u64::from(job.asked.license))
            .sum();
        let job = &self.jobs[id];
        (job.max_running == 0 || job.active() < job.max_running)
            && (!job.asked.aside
                || (!self.paused && (self.max_running == 0 || running < self.max_running)))
            && self.licenses.saturating_sub(licensed) >= u64::from(job.asked.license)
    }

    pub fn live(&self, session: usize) -> bool {
        session >= 1
            && self
                .sessions
                .get(session - 1)
                .is_some_and(|session| session.live)
    }

    /// All attempts that a session holds or is to publish: (job, ordinal), from 0.
    pub fn held_by(&self, session: usize) -> Vec<(usize, usize)> {
        let mine = |at: &TaskStage| match at {
            TaskStage::Leased { session: by, .. } => *by == session,
            TaskStage::Publishing { session: by } => *by == Some(session),
            _ => false,
        };
        let tasks = self.jobs.iter().enumerate();
        tasks
            .flat_map(|(job, record)| {
                record
                    .tasks
                    .iter()
                    .enumerate()
                    .map(move |(ordinal, task)| (job, ordinal, task))
            })
            .filter(|(_, _, task)| mine(&task.at))
            .map(|(job, ordinal, _)| (job, ordinal))
            .collect()
    }

    pub fn submit(&mut self, asked: &Submit, after: Vec<(usize, On)>) {
        let after: Vec<_> = after
            .into_iter()
            .map(|(job, on)| (job, on, false))
            .collect();
        let mut job = Job {
            asked: asked.clone(),
            cpu: u64::from(asked.cpu),
            tasks: vec![Task::default(); usize::from(asked.tasks)],
            held: asked.hold,
            released: after.is_empty(),
            released_ms: self.time_ms,
            queue_s: u64::from(asked.queue_s),
            total_s: u64::from(asked.total_s),
            queue_is_over: false,
            total_is_over: false,
            max_running: usize::from(asked.max_running),
            was_limited: asked.queue_s > 0 || asked.total_s > 0,
            after,
        };
        if job.by_task() {
            job.tasks
                .iter_mut()
                .for_each(|task| task.at = TaskStage::Blocked);
        }
        self.jobs.push(job);
        self.weigh();
    }

    /// Releases and skips until nothing changes any more.
    pub fn weigh(&mut self) {
        loop {
            let mut changed = false;
            for id in 0..self.jobs.len() {
                changed |= self.weigh_tasks(id);
                if self.jobs[id].released || self.jobs[id].ended() {
                    continue;
                }
                let (older, rest) = self.jobs.split_at_mut(id);
                let job = &mut rest[0];
                let mut impossible = false;
                for (other, on, met) in &mut job.after {
                    let Some(meets) = older[*other].meets(*on) else {
                        continue;
                    };
                    *met |= meets;
                    impossible |= !*met;
                }
                if impossible {
                    job.tasks.iter_mut().for_each(|task| {
                        if matches!(task.at, TaskStage::Pending | TaskStage::Blocked) {
                            task.at = TaskStage::Ended(TaskState::Skipped)
                        }
                    });
                    changed = true;
                } else if job
                    .after
                    .iter()
                    .all(|(_, on, met)| *met || *on == On::Element)
                {
                    (job.released, job.released_ms) = (true, self.time_ms);
                    changed = true;
                }
            }
            if !changed {
                return;
            }
        }
    }

    /// Looks at the twins of all tasks that wait for them.
    fn weigh_tasks(&mut self, id: usize) -> bool {
        let mut changed = false;
        for ordinal in 0..self.jobs[id].tasks.len() {
            if self.jobs[id].tasks[ordinal].at != TaskStage::Blocked {
                continue;
            }
            let twins = self.jobs[id]
                .after
                .iter()
                .filter(|(_, on, _)| *on == On::Element);
            let states: Vec<TaskStage> = twins
                .map(|(job, ..)| self.jobs[*job].tasks[ordinal].at)
                .collect();
            let good = TaskStage::Ended(TaskState::Succeeded);
            let to = if states
                .iter()
                .any(|at| matches!(at, TaskStage::Ended(_)) && *at != good)
            {
                TaskStage::Ended(TaskState::Skipped)
            } else if states.iter().all(|at| *at == good) {
                TaskStage::Pending
            } else {
                continue;
            };
            self.jobs[id].tasks[ordinal].at = to;
            changed = true;
        }
        changed
    }

    /// Grants tasks, and returns their number.
    pub fn grant(
        &mut self,
        session: usize,
        id: usize,
        first: usize,
        count: usize,
        ahead: bool,
    ) -> u32 {
        if !self.live(session) || self.sessions[session - 1].draining || id >= self.jobs.len() {
            return 0;
        }
        let mut granted = 0;
        for ordinal in first..(first + count).min(self.jobs[id].tasks.len()) {
            let job = &self.jobs[id];
            if job.tasks[ordinal].at != TaskStage::Pending {
                continue;
            }
            let memory = job.memory_of(ordinal);
            // A task whose memory has grown is granted only as the first of a run, and alone.
            let grown = job.tasks[ordinal].memory > 0;
            if grown && ordinal != first {
                continue;
            }
            let fits = self.fits(session, job, ordinal);
            let may_wait = ahead && !job.asked.at_most_once && job.asked.license == 0;
            let open = job.released && !job.held && self.has_capacity(id);
            if !open || !(fits || may_wait) {
                break;
            }
            let index = self.index;
            let cpu = job.cpu;
            let task = &mut self.jobs[id].tasks[ordinal];
            task.attempt += 1;
            task.tried = true;
            task.at = TaskStage::Leased {
                session,
                index,
                ahead: !fits,
                runs: false,
                killed: false,
                overdue: false,
                cpu,
                memory,
            };
            granted += 1;
            if grown {
                break;
            }
        }
        granted
    }

    /// Applies a report, and returns whether it was accepted; `not_before` is the back-off that the real rules chose.
    pub fn report(
        &mut self,
        session: usize,
        key: (usize, usize, u32),
        kind: Kind,
        not_before: Option<u64>,
    ) -> bool {
        let (id, ordinal, attempt) = key;
        let Some(task) = self.jobs.get(id).and_then(|job| job.tasks.get(ordinal)) else {
            return false;
        };
        if task.attempt != attempt {
            return false;
        }
        match (task.at, kind) {
            (
                TaskStage::Leased {
                    session: by, runs, ..
                },
                Kind::Started,
            ) if by == session => {
                if !runs {
                    self.start(session, id, ordinal);
                }
                true
            }
            (
                TaskStage::Leased {
                    session: by,
                    killed,
                    ..
                },
                Kind::Returned,
            ) if by == session => {
                let task = &mut self.jobs[id].tasks[ordinal];
                task.at = match task.at {
                    _ if killed => TaskStage::Ended(TaskState::Cancelled),
                    TaskStage::Leased { overdue: true, .. } => TaskStage::Ended(TaskState::Failed),
                    _ => TaskStage::Pending,
                };
                task.started |= matches!(task.at, TaskStage::Ended(_));
                (task.why, task.ended_attempt) = (
                    OUT_OF_TIME,
                    if task.started {
                        attempt
                    } else {
                        task.ended_attempt
                    },
                );
                if task.at == TaskStage::Ended(TaskState::Failed) {
                    self.count_failures(id, ordinal);
                }
                true
            }
            (TaskStage::Leased { session: by, .. }, _) if by == session => {
                if matches!(kind, Kind::Published | Kind::PublicationFailed) {
                    return false;
                }
                self.end(id, ordinal, kind, Some(session), not_before);
                true
            }
            (TaskStage::Publishing { session: Some(by) }, Kind::Published) if by == session => {
                self.jobs[id].tasks[ordinal].at = TaskStage::Ended(TaskState::Succeeded);
                true
            }
            (TaskStage::Publishing { session: Some(by) }, Kind::PublicationFailed)
                if by == session =>
            {
                self.end(id, ordinal, kind, None, not_before);
                true
            }
            _ => false,
        }
    }

    fn start(&mut self, session: usize, id: usize, ordinal: usize) {
        if let TaskStage::Leased { runs, .. } = &mut self.jobs[id].tasks[ordinal].at {
            *runs = true;
        }
        if !matches!(
            self.jobs[id].tasks[ordinal].at,
            TaskStage::Leased { ahead: true, .. }
        ) {
            return;
        }
        self.promote(session);
        let TaskStage::Leased {
            ahead: true,
            cpu: mine,
            memory: its,
            ..
        } = self.jobs[id].tasks[ordinal].at
        else {
            return;
        };
        let overtaken = self.held_by(session).into_iter().find(|(job, at)| {
            !self.jobs[*job].asked.at_most_once
                && matches!(self.jobs[*job].tasks[*at].at,
                    TaskStage::Leased { ahead: false, runs: false, cpu, memory, .. } if cpu == mine && memory == its)
        });
        let Some((other, at)) = overtaken else { return };
        for (job, at, becomes) in [(id, ordinal, false), (other, at, true)] {
            if let TaskStage::Leased { ahead, .. } = &mut self.jobs[job].tasks[at].at {
                *ahead = becomes;
            }
        }
    }

    /// Gives free capacity to leases held ahead, in the order of their grants.
    pub fn promote(&mut self, session: usize) {
        loop {
            let waiting = self
                .held_by(session)
                .into_iter()
                .filter_map(|(job, ordinal)| match self.jobs[job].tasks[ordinal].at {
                    TaskStage::Leased {
                        ahead: true,
                        index,
                        cpu,
                        memory,
                        ..
                    } => Some((index, job, ordinal, cpu, memory)),
                    _ => None,
                });
            let Some((_, job, ordinal, cpu, memory)) = waiting.min() else {
                return;
            };
            let (free_cpu, free_memory) = self.free(session);
            if cpu > free_cpu || memory > free_memory {
                return;
            }
            if let TaskStage::Leased { ahead, .. } = &mut self.jobs[job].tasks[ordinal].at {
                *ahead = false;
            }
        }
    }

    fn end(
        &mut self,
        id: usize,
        ordinal: usize,
        kind: Kind,
        session: Option<usize>,
        not_before: Option<u64>,
    ) {
        let Submit {
            retries,
            at_most_once: once,
            outputs,
            picky,
            grows,
            ..
        } = self.jobs[id].asked;
        let memory = self.jobs[id].memory_of(ordinal);
        let task = &mut self.jobs[id].tasks[ordinal];
        task.started = true;
        (task.why, task.ended_attempt) = (why(kind), task.attempt);
        let killed = matches!(task.at, TaskStage::Leased { killed: true, .. });
        let overdue = matches!(task.at, TaskStage::Leased { overdue: true, .. });
        // Whether one of the job's retry rules covers this kind of end.
        let named = |kind: Kind| match kind {
            Kind::Failed => true,
            Kind::OutOfMemory => !picky || grows,
            _ => !picky,
        };
        let again = |budget: &mut u32, most: u32| {
            if once || *budget >= most {
                return TaskStage::Ended(TaskState::Failed);
            }
            *budget += 1;
            TaskStage::Backoff(not_before.expect("the rules try it again too"))
        };
        task.at = match kind {
            _ if killed => TaskStage::Ended(TaskState::Cancelled),
            Kind::Succeeded if outputs => TaskStage::Publishing { session },
            Kind::Succeeded => TaskStage::Ended(TaskState::Succeeded),
            _ if overdue => TaskStage::Ended(TaskState::Failed),
            Kind::Failed | Kind::FailedOtherwise | Kind::OutOfMemory if named(kind) => {
                let next = again(&mut task.failures, u32::from(retries));
                if kind == Kind::OutOfMemory && grows && matches!(next, TaskStage::Backoff(_)) {
                    let grown = (memory * 2).min(4).max(memory);
                    task.memory = if grown > memory { grown } else { task.memory };
                }
                next
            }
            Kind::StagingFailed | Kind::PublicationFailed => {
                again(&mut task.lost, INFRASTRUCTURE_ATTEMPTS)
            }
            _ => TaskStage::Ended(TaskState::Failed),
        };
        if overdue {
            self.jobs[id].tasks[ordinal].why = OUT_OF_TIME;
        }
        self.count_failures(id, ordinal);
    }

    fn count_failures(&mut self, id: usize, ordinal: usize) {
        let job = &self.jobs[id];
        let failed = job.count(|at| *at == TaskStage::Ended(TaskState::Failed));
        let most = usize::from(job.asked.max_failures);
        if job.tasks[ordinal].at == TaskStage::Ended(TaskState::Failed)
            && most > 0
            && failed >= most
        {
            self.stop(id, 0, self.jobs[id].tasks.len());
        }
    }

    /// Cancels all dependents of a job, transitively. A job that has `moved` to the history has lost its edges, so the
    /// cascade stops there.
    pub fn stop_dependents(&mut self, id: usize, moved: &dyn Fn(usize) -> bool) {
        for other in id + 1..self.jobs.len() {
            let behind = self.jobs[other].after.iter().any(|(job, ..)| *job == id);
            if behind && !moved(other) {
                if !self.jobs[other].ended() {
                    self.stop(other, 0, self.jobs[other].tasks.len());
                }
                self.stop_dependents(other, moved);
            }
        }
    }

    /// Stops tasks, and returns their number.
    pub fn stop(&mut self, id: usize, first: usize, count: usize) -> u64 {
        let mut stopped = 0;
        for task in &mut self.jobs[id].tasks[first..first + count] {
            match &mut task.at {
                TaskStage::Pending | TaskStage::Blocked | TaskStage::Backoff(_) => {
                    task.at = TaskStage::Ended(TaskState::Cancelled)
                }
                TaskStage::Leased {
                    killed,
                    overdue: false,
                    ..
                } if !*killed => *killed = true,
                _ => continue,
            }
            stopped += 1;
        }
        stopped
    }

    pub fn end_session(&mut self, session: usize) {
        self.sessions[session - 1].live = false;
        for (id, ordinal) in self.held_by(session) {
            let once = self.jobs[id].asked.at_most_once;
            let task = &mut self.jobs[id].tasks[ordinal];
            task.started = true;
            if matches!(task.at, TaskStage::Leased { .. }) {
                (task.why, task.ended_attempt) = (GRID, task.attempt);
            }
            match task.at {
                TaskStage::Publishing { .. } => task.at = TaskStage::Publishing { session: None },
                TaskStage::Leased { killed: true, .. } => {
                    task.at = TaskStage::Ended(TaskState::Cancelled)
                }
                TaskStage::Leased { overdue: true, .. } => {
                    (task.at, task.why) = (TaskStage::Ended(TaskState::Failed), OUT_OF_TIME);
                    self.count_failures(id, ordinal);
                }
                _ if !once && task.lost < INFRASTRUCTURE_ATTEMPTS => {
                    task.lost += 1;
                    task.at = TaskStage::Pending;
                }
                _ => {
                    task.at = TaskStage::Ended(TaskState::Failed);
                    self.count_failures(id, ordinal);
                }
            }
        }
        self.weigh();
    }

    fn allows_retry(&self, id: usize, tasks: Range<usize>, asked: &Retry) -> bool {
        let job = &self.jobs[id];
        let tasks = &job.tasks[tasks];
        let waits_again = asked.waits_again && !job.after.is_empty();

        let publishing = tasks
            .iter()
            .any(|task| matches!(task.at, TaskStage::Publishing { .. }));
        let any = tasks.iter().any(|task| task.is_selected_by(asked));
        let twice = job.asked.at_most_once
            && tasks
                .iter()
                .any(|task| task.is_selected_by(asked) && task.started);
        let ended_badly = job.after.iter().any(|&(other, on, met)| {
            (waits_again || !met) && self.jobs[other].meets(on) == Some(false)
        });

        let concerned = if job.waits_as_a_whole() {
            &job.tasks[..]
        } else {
            tasks
        };
        let has_started = waits_again && concerned.iter().any(Task::is_under_way);

        let has_work = any || (waits_again && !job.ended());
        let can_run = u64::from(job.asked.license) <= self.licenses;
        has_work && can_run && !(publishing || twice || ended_badly || has_started)
    }

    /// Retries tasks; returns whether the retry is allowed.
    pub fn retry(&mut self, id: usize, tasks: Range<usize>, asked: &Retry) -> bool {
        if !self.allows_retry(id, tasks.clone(), asked) {
            return false;
        }

        let now_ms = self.time_ms;
        let job = &mut self.jobs[id];
        let to = if job.by_task() {
            TaskStage::Blocked
        } else {
            TaskStage::Pending
        };
        for task in &mut job.tasks[tasks] {
            if task.is_selected_by(asked) {
                (task.at, task.failures, task.lost, task.memory, task.tried) = (to, 0, 0, 0, false);
            } else if asked.waits_again && task.at == TaskStage::Pending {
                task.at = to;
            }
        }

        let is_limited = job.queue_s > 0 || job.total_s > 0;
        if job.released && is_limited {
            (job.released_ms, job.queue_is_over, job.total_is_over) = (now_ms, false, false);
        }
        if asked.waits_again && job.waits_as_a_whole() {
            job.released = false;
            job.was_limited = is_limited;
            job.after.iter_mut().for_each(|(.., met)| *met = false);
        }
        if asked.cpu > 0 {
            job.cpu = u64::from(asked.cpu);
        }

        self.weigh();
        true
    }

    pub fn tick(&mut self) {
        let now = self.time_ms;
        for task in self.jobs.iter_mut().flat_map(|job| &mut job.tasks) {
            if matches!(task.at, TaskStage::Backoff(until) if until <= now) {
                task.at = TaskStage::Pending;
            }
        }
        while let Some((_, id, of_queue)) = self.overdue() {
            self.end_limit(id, of_queue);
            self.weigh();
        }
    }

    /// The earliest expired limit: its deadline, its job, and whether it is the queue time limit.
    fn overdue(&self) -> Option<(u64, usize, bool)> {
        let of = |(id, job): (usize, &Job)| {
            let due = |seconds: u64| job.released_ms + 1000 * seconds;
            let open = job.released && !job.ended();
            let queue = (open && job.queue_s > 0 && !job.queue_is_over)
                .then(|| (due(job.queue_s), id, true));
            let total = (open && job.total_s > 0 && !job.total_is_over)
                .then(|| (due(job.total_s), id, false));
            [queue, total]
        };
        let all = self.jobs.iter().enumerate().flat_map(of).flatten();
        all.filter(|(due, ..)| *due <= self.time_ms)
            .min_by_key(|(due, id, of_queue)| (*due, *id, !of_queue))
    }

    fn end_limit(&mut self, id: usize, queue: bool) {
        let total = !queue;
        let job = &mut self.jobs[id];
        (job.queue_is_over, job.total_is_over) =
            (job.queue_is_over || queue, job.total_is_over || total);
        for task in &mut job.tasks {
            match &mut task.at {
                at @ (TaskStage::Pending | TaskStage::Blocked) if queue && !task.tried => {
                    (*at, task.why) = (TaskStage::Ended(TaskState::Failed), GRID);
                }
                at @ (TaskStage::Pending | TaskStage::Blocked | TaskStage::Backoff(_)) if total => {
                    *at = TaskStage::Ended(TaskState::Failed);
                    if !task.tried || task.ended_attempt < task.attempt {
                        task.why = OUT_OF_TIME;
                    }
                }
                TaskStage::Leased {
                    overdue,
                    killed: false,
                    ..
                } if total => *overdue = true,
                _ => {}
            }
        }
    }
}
