//! The result of `submit --plan`.

use proto::v1::{JobSpec, plan_jobs_response::JobPlan};
use serde::Serialize;

use super::{
    explanation::Reason,
    times::{Moment, from_now, local, moment, seconds},
};
use crate::view::preview::FirstTask;

/// A plan as JSON has it.
#[derive(Debug, Serialize)]
pub struct Plan {
    schema: &'static str,
    name: String,
    task_count: u64,
    /// The number of nodes of a multi-node job; otherwise null.
    nodes: Option<u32>,
    tasks_startable_now: u64,
    /// The running tasks that would be preempted for the job.
    victims: u64,
    /// The job's earliest start, if that is in the future.
    not_before: Moment,
    workers: u32,
    workers_that_fit: u32,
    workers_free_now: u32,
    reasons: Vec<Reason>,
    infeasible: Option<String>,
    /// Whether the job waits for other jobs first.
    waits: bool,
    estimated_start_time: Moment,
    /// The cost of all tasks together, if each runs for an hour.
    cost_per_hour: Option<f64>,
    /// The cost of all tasks together, if each runs once, to its time limit.
    estimated_cost: Option<f64>,
    first_tasks: Vec<FirstTask>,
    #[serde(skip)]
    script: bool,
}

impl Plan {
    /// The view of a job's plan, with a preview of its first tasks.
    pub fn new(plan: &JobPlan, spec: &JobSpec, waits: bool, first_tasks: Vec<FirstTask>) -> Self {
        let cost_per_hour = plan.task_hour_cost_nanos.map(|nanos| nanos as f64 * plan.task_count as f64 / 1e9);
        let limit = seconds(spec.time_limit.as_ref()).filter(|seconds| *seconds > 0.0);
        let not_before = moment(spec.not_before).filter(|time| *time > jiff::Timestamp::now());
        Self {
            schema: "millgrid/v1",
            name: spec.name.clone(),
            task_count: plan.task_count,
            tasks_startable_now: plan.tasks_startable_now,
            nodes: super::some(spec.nodes),
            victims: plan.victims,
            not_before,
            workers: plan.workers,
            workers_that_fit: plan.workers_that_fit,
            workers_free_now: plan.workers_free_now,
            reasons: plan.reasons.iter().map(Reason::from).collect(),
            infeasible: super::text(&plan.infeasible),
            waits,
            estimated_start_time: moment(plan.estimated_start_time).filter(|_| !waits && not_before.is_none()),
            cost_per_hour,
            estimated_cost: cost_per_hour.zip(limit).map(|(cost, seconds)| cost * seconds / 3600.0),
            first_tasks,
            script: !spec.script.is_empty(),
        }
    }

    /// The plan for people; `named` where there are several.
    pub fn screen(&self, named: bool) -> Vec<String> {
        let noun = if self.nodes.is_some() { "node" } else { "task" };
        let tasks = super::counted(self.task_count, noun);
        let name = if named { format!("{}: ", self.name) } else { String::new() };
        let when = match (self.waits, self.not_before) {
            (true, _) => "once its dependencies have finished".to_owned(),
            (false, None) => "now".to_owned(),
            (false, time) => format!("at {}", local(time)),
        };
        let end = if named { "" } else { "; nothing was submitted" };
        let mut lines = vec![
            format!("{name}{tasks}, {} could start {when}{end}", self.tasks_startable_now),
            format!(
                "  workers: {} in all, one {noun} fits {} of them, {} have room now",
                self.workers, self.workers_that_fit, self.workers_free_now
            ),
        ];
        lines.extend(self.reasons.iter().flat_map(Reason::lines));
        if self.victims > 0 {
            lines.push(format!("  it would preempt {}", super::counted(self.victims, "running task")));
        }
        if self.estimated_start_time.is_some() {
            lines.push(format!("  the first may start in about {}", from_now(self.estimated_start_time)));
        }
        if let Some(cost) = self.estimated_cost.or(self.cost_per_hour) {
            let span = if self.estimated_cost.is_some() { "to its time limit" } else { "for an hour" };
            lines.push(format!("  cost: about {} if each task runs {span}", super::money(cost)));
        }
        lines.extend(self.first_tasks.iter().flat_map(|task| task.lines(self.script)));
        lines
    }
}
