//! The Slurm options that are resolved by asking the grid, just before the job is submitted.

use cli_base::failure::Failure;
use proto::{
    constraint::WORKER_LABEL,
    limits,
    skew::NewField,
    template,
    v1::{
        Capacity, Constraint, Dependency, DependencyCondition, GetHistoryRequest, GetQueueRequest,
        JobSpec, JobState, ListJobsRequest, ListPoolsRequest, PlanJobsRequest, Worker,
    },
};
use tonic::Code;

use super::{shape::Shape, variables};
use crate::placeholders::SCHEDULE_LABEL;

/// The label of a worker that serves one queue only.
const QUEUE_LABEL: &str = "millgrid/queue";

/// Where a job is to run, in Slurm's terms.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// The queues to choose from.
    pub partitions: Vec<String>,
    /// Whether a job without any of these queues is refused. Otherwise it keeps its queue, with a note.
    pub needs_partition: bool,
    /// The workers to run on.
    pub nodes: Vec<String>,
    /// The workers to avoid.
    pub excluded: Vec<String>,
    /// `--exclusive`.
    pub all_cpus: bool,
    /// `--mem=0`.
    pub all_memory: bool,
    /// The requests that scale with the cpus and GPUs of `--exclusive`.
    pub shape: Shape,
    /// `--dependency=singleton`.
    pub singleton: bool,
}

impl Placement {
    /// Completes a job's spec, and returns notes for its submitter.
    pub async fn resolve(
        &self,
        spec: &mut JobSpec,
        grid: &client::Grid,
    ) -> Result<Vec<String>, Failure> {
        let mut notes = Vec::new();
        self.choose_queue(spec, grid, &mut notes).await?;
        let needs_workers =
            self.all_cpus || self.all_memory || !self.nodes.is_empty() || !self.excluded.is_empty();
        let workers = if needs_workers {
            grid.workers().all().await?
        } else {
            Vec::new()
        };
        for (option, names, negated) in [
            ("nodelist", &self.nodes, false),
            ("exclude", &self.excluded, true),
        ] {
            // A script from another cluster names that cluster's nodes.
            let (values, unknown): (Vec<String>, Vec<String>) = names
                .iter()
                .cloned()
                .partition(|name| workers.iter().any(|worker| worker.name == *name));
            notes.extend(unknown.first().map(|name| {
                format!("--{option}: names that are not workers of this grid, such as `{name}`, are ignored")
            }));
            if !values.is_empty() {
                spec.constraints.push(Constraint {
                    label: WORKER_LABEL.to_owned(),
                    // A job with more nodes than names needs other workers too.
                    preferred: !negated && values.len() < spec.nodes as usize,
                    values,
                    negated,
                    ..Constraint::default()
                });
            }
        }
        if self.all_cpus || self.all_memory {
            match whole_machine(spec, &machines(spec, workers, grid).await?) {
                Some(machine) => self.grow(spec, machine),
                None => notes.push(
                    "--exclusive and --mem=0 are ignored: no known machine fits this job"
                        .to_owned(),
                ),
            }
        }
        if self.singleton && spec.labels.contains_key(SCHEDULE_LABEL) {
            notes.push("in a schedule, `--overlap` takes the place of `--dependency=singleton`: with `--overlap queue`, a run waits \
                 for the previous one".to_owned());
        } else if self.singleton {
            wait_for_namesakes(spec, grid).await?;
        }
        notes.extend(narrow_afternotok(spec, grid).await?);
        variables::refresh(spec);
        Ok(notes)
    }

    /// Takes the first queue in which the job could start now, or else the first that exists.
    async fn choose_queue(
        &self,
        spec: &mut JobSpec,
        grid: &client::Grid,
        notes: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let mut queues = Vec::new();
        let mut unknown = Vec::new();
        for name in &self.partitions {
            match grid
                .queues()
                .get(GetQueueRequest { name: name.clone() })
                .await
            {
                Ok(queue) => queues.push(queue),
                Err(error) if matches!(error.code(), Code::NotFound | Code::InvalidArgument) => {
                    unknown.push(name.as_str())
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(name) = unknown.first() {
            let hint = format!(
                "a partition is a queue here, which an operator creates with `millgrid queue create {name}`"
            );
            if queues.is_empty() && self.needs_partition {
                return Err(
                    Failure::usage("", format!("invalid partition specified: {name}")).hint(hint),
                );
            }
            notes.push(format!(
                "`--partition={}` is ignored: there is no such queue; {hint}",
                unknown.join(",")
            ));
        }
        queues.sort_by_key(|queue| queue.paused || queue.draining);
        let mut chosen = queues.first();
        for queue in queues.iter().filter(|_| queues.len() > 1) {
            let specs = vec![JobSpec {
                queue: queue.name.clone(),
                ..spec.clone()
            }];
            // A queue that refuses the job is passed over.
            let answer = grid
                .jobs()
                .plan(PlanJobsRequest {
                    specs,
                    ..PlanJobsRequest::default()
                })
                .await;
            if answer
                .is_ok_and(|answer| answer.plans.iter().any(|plan| plan.tasks_startable_now > 0))
            {
                chosen = Some(queue);
                break;
            }
        }
        if let Some(queue) = chosen {
            spec.queue.clone_from(&queue.name);
        }
        Ok(())
    }

    fn grow(&self, spec: &mut JobSpec, machine: Capacity) {
        let resources = spec.resources.get_or_insert_default();
        if self.all_cpus {
            resources.cpu_milli = machine.cpu_milli;
            resources.gpus = if resources.gpus > 0 { machine.gpus } else { 0 };
            let scaled = self
                .shape
                .memory(resources.cpu_milli, resources.gpus)
                .unwrap_or_default();
            resources.memory_mib = resources.memory_mib.max(scaled.min(machine.memory_mib));
        }
        if self.all_memory {
            resources.memory_mib = machine.memory_mib;
        }
    }
}

/// The sizes of the workers, and of the pools' machines, that meet a job's constraints.
async fn machines(
    spec: &JobSpec,
    mut workers: Vec<Worker>,
    grid: &client::Grid,
) -> Result<Vec<Capacity>, Failure> {
    for pool in grid
        .workers()
        .pools(ListPoolsRequest::default())
        .await?
        .pools
    {
        workers.extend(pool.groups.into_iter().map(|group| {
            Worker {
                pool: pool.name.clone(),
                labels: pool
                    .labels
                    .clone()
                    .into_iter()
                    .chain(group.labels)
                    .collect(),
                capacity: group.machine,
                ..Worker::default()
            }
        }));
    }
    let queue = if spec.queue.is_empty() {
        "default"
    } else {
        &spec.queue
    };
    let is_eligible = |worker: &&Worker| {
        let value_of = |label: &str| match label {
            "pool" => Some(worker.pool.as_str()),
            WORKER_LABEL => Some(worker.name.as_str()),
            label => worker.labels.get(label).map(String::as_str),
        };
        value_of(QUEUE_LABEL).is_none_or(|only| only == queue)
            && spec
                .constraints
                .iter()
                .all(|one| one.preferred || one.holds(value_of))
    };
    Ok(workers
        .iter()
        .filter(is_eligible)
        .filter_map(|worker| worker.capacity)
        .collect())
}

/// The machine that a job gets as a whole. It has the most cpus, since a smaller share could land beside other tasks on a
/// larger machine. A job without GPUs avoids machines that have some, and among equals the least memory fits all.
fn whole_machine(spec: &JobSpec, machines: &[Capacity]) -> Option<Capacity> {
    let asked = spec.resources.unwrap_or_default();
    let fits = |machine: &&Capacity| {
        machine.cpu_milli >= asked.cpu_milli
            && machine.memory_mib >= asked.memory_mib
            && machine.gpus >= asked.gpus
            && machine.scratch_gib >= asked.scratch_gib
    };
    let rank = |machine: &&Capacity| {
        (
            (machine.gpus > 0) == (asked.gpus > 0),
            machine.cpu_milli,
            std::cmp::Reverse(machine.memory_mib),
        )
    };
    machines.iter().filter(fits).max_by_key(rank).copied()
}

/// Turns `afternotok` into a wait for a failure if the grid is too old for it, and returns a note that says so.
async fn narrow_afternotok(
    spec: &mut JobSpec,
    grid: &client::Grid,
) -> Result<Option<String>, Failure> {
    let is_afternotok =
        |dependency: &Dependency| dependency.condition() == DependencyCondition::Unsuccessful;
    if !spec.after.iter().any(is_afternotok) {
        return Ok(None);
    }

    let history = grid.jobs().history(GetHistoryRequest {}).await?;
    if history.rules_version >= NewField::AFTER_UNSUCCESSFUL.rules {
        return Ok(None);
    }

    for dependency in &mut spec.after {
        if is_afternotok(dependency) {
            dependency.set_condition(DependencyCondition::Failure);
        }
    }
    let note = "until all coordinators are upgraded, `afternotok` starts a job after a failure, but not after a cancel";
    Ok(Some(note.to_owned()))
}

/// Makes a job wait for the end of the caller's unfinished jobs of the same name, the newest first.
async fn wait_for_namesakes(spec: &mut JobSpec, grid: &client::Grid) -> Result<(), Failure> {
    let name = template::expand(&spec.name, |_| None).unwrap_or_default();
    let states = [JobState::Waiting, JobState::Queued, JobState::Running]
        .map(i32::from)
        .to_vec();
    let jobs = grid
        .jobs()
        .list_up_to(
            ListJobsRequest {
                states,
                ..ListJobsRequest::default()
            },
            None,
        )
        .await?;
    let free_dependencies = limits::DEPENDENCIES.saturating_sub(spec.after.len());
    spec.after.extend(
        jobs.iter()
            .filter(|job| job.name == name)
            .take(free_dependencies)
            .map(|job| Dependency {
                job_id: job.id,
                condition: DependencyCondition::Any.into(),
                ..Dependency::default()
            }),
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::v1::Resources;

    use super::*;

    #[test]
    fn a_whole_machine_is_the_largest_of_the_right_kind() {
        let machine = |cpus: u64, memory_mib, gpus| Capacity {
            cpu_milli: cpus * 1000,
            memory_mib,
            gpus,
            scratch_gib: 0,
        };
        let machines = [
            machine(4, 100, 0),
            machine(8, 201, 0),
            machine(8, 200, 0),
            machine(64, 900, 4),
        ];
        let whole = |memory_mib, gpus| {
            let resources = Some(Resources {
                memory_mib,
                gpus,
                ..Resources::default()
            });
            whole_machine(
                &JobSpec {
                    resources,
                    ..JobSpec::default()
                },
                &machines,
            )
        };
        assert_eq!(
            [whole(0, 0), whole(0, 1), whole(500, 0)],
            [machines[2], machines[3], machines[3]].map(Some)
        );
        assert_eq!(whole(1000, 0), None);
    }
}
