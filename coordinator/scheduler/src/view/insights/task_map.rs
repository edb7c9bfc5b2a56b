//! A job's tasks in cells, counted by state.

use proto::v1::{TaskMap, TaskState};

use crate::{
    State,
    job::{Job, TaskPhase},
    view::{state_of, timestamp},
};

impl State {
    /// Divides `count` tasks from the ordinal `first` on into at most `max_cells` cells. A count of 0 means all.
    pub fn task_map(
        &self,
        job: u64,
        first: u32,
        count: u32,
        max_cells: u32,
        now_ms: i64,
    ) -> Option<TaskMap> {
        let job = self.jobs.get(job)?;
        let task_count = job.tasks.count();
        let first = first.min(task_count);
        let count = if count == 0 {
            task_count - first
        } else {
            count.min(task_count - first)
        };
        let tasks_per_cell = count.div_ceil(max_cells.max(1)).max(1);
        let cells = count.div_ceil(tasks_per_cell);
        let time = Some(timestamp(now_ms));
        let mut map = TaskMap {
            time,
            task_count,
            first,
            count,
            tasks_per_cell,
            cells,
            ..TaskMap::default()
        };
        for start in (first..first + count).step_by(tasks_per_cell as usize) {
            add_cell(
                &mut map,
                job,
                start,
                (start + tasks_per_cell).min(first + count),
            );
        }
        let TaskMap {
            waiting,
            queued,
            leased,
            running,
            succeeded,
            failed,
            cancelled,
            skipped,
            ..
        } = &mut map;
        for counts in [
            waiting, queued, leased, running, succeeded, failed, cancelled, skipped,
        ] {
            if counts.iter().all(|count| *count == 0) {
                *counts = Vec::new();
            }
        }
        Some(map)
    }
}

fn add_cell(map: &mut TaskMap, job: &Job, first: u32, end: u32) {
    let places = job.tasks.count_places(first, end);
    let count = |place: TaskPhase| places[place as usize];
    let mut leased = 0;
    let mut running = 0;
    if count(TaskPhase::Active) > 0 {
        for (ordinal, _) in job.records.range(first..end) {
            let state = state_of(job, *ordinal);
            leased += u32::from(state == TaskState::Leased);
            running += u32::from(state == TaskState::Running);
        }
    }
    let unreleased = if job.released {
        0
    } else {
        count(TaskPhase::Pending)
    };
    map.first_indexes
        .push(job.index_of(first).unwrap_or_default());
    map.last_indexes
        .push(job.index_of(end - 1).unwrap_or_default());
    map.waiting.push(unreleased + count(TaskPhase::Blocked));
    map.queued
        .push(count(TaskPhase::Pending) - unreleased + count(TaskPhase::Active) - leased - running);
    map.leased.push(leased);
    map.running.push(running);
    map.succeeded.push(count(TaskPhase::Succeeded));
    map.failed.push(count(TaskPhase::Failed));
    map.cancelled.push(count(TaskPhase::Cancelled));
    map.skipped.push(count(TaskPhase::Skipped));
}
