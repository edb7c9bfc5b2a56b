//! The Slurm options that are resolved by asking the grid, just before the job is submitted.

use cli_base::{connection::worker_names, failure::Failure};
use proto::{
    constraint::WORKER_LABEL,
    limits,
    skew::NewField,
    template,
    v1::{
        Capacity, Constraint, Dependency, DependencyCondition, GetHistoryRequest, GetQueueRequest,
        JobSpec, JobState, ListJobsRequest, ListPoolsRequest, PlanJobsRequest, Pool, Queue, Worker,
    },
};
use tonic::Code;

use super::{shape::Shape, variables};
use crate::placeholders::SCHEDULE_LABEL;

/// The label of a worker that serves one queue only.
const QUEUE_LABEL: &str = "millgrid/queue";

const NO_WHOLE_MACHINE: &str =
    "--exclusive and --mem=0 are ignored: no known machine fits this job";
const NO_SINGLETON_IN_SCHEDULE: &str = "in a schedule, `--overlap` takes the place of `--dependency=singleton`: with \
    `--overlap queue`, a run waits for the previous one";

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
        notes.extend(narrow_afternotok(spec, grid).await?);
        notes.extend(self.choose_queue(spec, grid).await?);

        let takes_whole_machine = self.all_cpus || self.all_memory;
        let names_workers = !self.nodes.is_empty() || !self.excluded.is_empty();
        let workers = if takes_whole_machine || names_workers {
            grid.workers().all().await?
        } else {
            Vec::new()
        };

        notes.extend(constrain_to_names(spec, "nodelist", &self.nodes, &workers)?);
        notes.extend(constrain_to_names(
            spec,
            "exclude",
            &self.excluded,
            &workers,
        )?);

        if takes_whole_machine {
            let machines = machines(spec, workers, grid).await?;
            match whole_machine(spec, &machines) {
                Some(machine) => self.grow(spec, machine),
                None => notes.push(NO_WHOLE_MACHINE.to_owned()),
            }
        }

        let is_scheduled = spec.labels.contains_key(SCHEDULE_LABEL);
        if self.singleton && is_scheduled {
            notes.push(NO_SINGLETON_IN_SCHEDULE.to_owned());
        } else if self.singleton {
            wait_for_namesakes(spec, grid).await?;
        }

        variables::refresh(spec);
        Ok(notes)
    }

    /// Takes the first queue in which the job could start now, or else the first that exists. Returns a note on the
    /// partitions that don't exist.
    async fn choose_queue(
        &self,
        spec: &mut JobSpec,
        grid: &client::Grid,
    ) -> Result<Option<String>, Failure> {
        let mut queues = Vec::new();
        let mut unknown = Vec::new();
        for name in &self.partitions {
            match find_queue(name, grid).await? {
                Some(queue) => queues.push(queue),
                None => unknown.push(name.as_str()),
            }
        }

        queues.sort_by_key(|queue| queue.paused || queue.draining);
        if let Some(queue) = best_queue(&queues, spec, grid).await {
            spec.queue.clone_from(&queue.name);
        }

        let Some(name) = unknown.first() else {
            return Ok(None);
        };
        let hint = format!(
            "a partition is a queue here, which an operator creates with `millgrid queue create {name}`"
        );
        if queues.is_empty() && self.needs_partition {
            let message = format!("invalid partition specified: {name}");
            return Err(Failure::usage("", message).hint(hint));
        }

        let unknown = unknown.join(",");
        Ok(Some(format!(
            "`--partition={unknown}` is ignored: there is no such queue; {hint}"
        )))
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

async fn find_queue(name: &str, grid: &client::Grid) -> Result<Option<Queue>, Failure> {
    let request = GetQueueRequest {
        name: name.to_owned(),
    };
    match grid.queues().get(request).await {
        Ok(queue) => Ok(Some(queue)),
        Err(error) if matches!(error.code(), Code::NotFound | Code::InvalidArgument) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The first queue in which the job could start now, or else the first of all.
async fn best_queue<'q>(
    queues: &'q [Queue],
    spec: &JobSpec,
    grid: &client::Grid,
) -> Option<&'q Queue> {
    if queues.len() < 2 {
        return queues.first();
    }

    for queue in queues {
        let request = PlanJobsRequest {
            specs: vec![JobSpec {
                queue: queue.name.clone(),
                ..spec.clone()
            }],
            ..PlanJobsRequest::default()
        };

        // A queue that refuses the job is passed over.
        let plans = grid.jobs().plan(request).await.unwrap_or_default().plans;
        if plans.iter().any(|plan| plan.tasks_startable_now > 0) {
            return Some(queue);
        }
    }
    queues.first()
}

/// Adds the constraint for `--nodelist` or `--exclude`. Returns a note on names that mean no worker: a script from another
/// cluster names that cluster's nodes.
fn constrain_to_names(
    spec: &mut JobSpec,
    option: &str,
    names: &[String],
    workers: &[Worker],
) -> Result<Option<String>, Failure> {
    let mut values = Vec::new();
    let mut first_unknown = None;
    for name in names {
        let full_name = worker_names::full_name(workers, name)?;
        if workers.iter().any(|worker| worker.name == full_name) {
            values.push(full_name);
        } else {
            first_unknown.get_or_insert(name);
        }
    }

    let negated = option == "exclude";
    let needs_other_workers = values.len() < spec.nodes as usize;
    if !values.is_empty() {
        spec.constraints.push(Constraint {
            label: WORKER_LABEL.to_owned(),
            preferred: !negated && needs_other_workers,
            values,
            negated,
            ..Constraint::default()
        });
    }

    Ok(first_unknown.map(|name| {
        format!(
            "--{option}: names that are not workers of this grid, such as `{name}`, are ignored"
        )
    }))
}

/// The sizes of the workers, and of the pools' machines, that meet a job's constraints.
async fn machines(
    spec: &JobSpec,
    mut workers: Vec<Worker>,
    grid: &client::Grid,
) -> Result<Vec<Capacity>, Failure> {
    let answer = grid.workers().pools(ListPoolsRequest::default()).await?;
    workers.extend(answer.pools.iter().flat_map(possible_workers));

    let eligible = workers.iter().filter(|worker| is_eligible(worker, spec));
    Ok(eligible.filter_map(|worker| worker.capacity).collect())
}

/// One worker of each kind that a pool can start.
fn possible_workers(pool: &Pool) -> impl Iterator<Item = Worker> {
    pool.groups.iter().map(|group| {
        let mut labels = pool.labels.clone();
        labels.extend(group.labels.clone());

        Worker {
            pool: pool.name.clone(),
            labels,
            capacity: group.machine,
            ..Worker::default()
        }
    })
}

/// Whether a worker serves a job's queue and meets its constraints.
fn is_eligible(worker: &Worker, spec: &JobSpec) -> bool {
    let queue = if spec.queue.is_empty() {
        "default"
    } else {
        &spec.queue
    };
    let value_of = |label: &str| match label {
        "pool" => Some(worker.pool.as_str()),
        WORKER_LABEL => Some(worker.name.as_str()),
        label => worker.labels.get(label).map(String::as_str),
    };

    let serves_queue = value_of(QUEUE_LABEL).is_none_or(|only| only == queue);
    let mut required = spec
        .constraints
        .iter()
        .filter(|constraint| !constraint.preferred);
    serves_queue && required.all(|constraint| constraint.holds(value_of))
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
