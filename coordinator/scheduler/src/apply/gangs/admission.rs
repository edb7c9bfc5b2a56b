//! Validation of multi-node jobs, and of the commands that would split one.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::{JobSubmission, OrdinalRange},
    v1::{DependencyCondition, IndexRange},
};

use crate::{
    Feature, Rejection, State,
    job::{Job, Span},
    limits,
    resources::{pools::Pool, session::WorkerDescriptor, shape::Shape},
    sharing::queue::Load,
};

/// The shortest ready time that a job may ask for.
const MIN_READY_MS: u64 = 1_000;

impl State {
    /// Refuses a multi-node job that is malformed.
    pub(in crate::apply) fn admit_gang(&self, job: &JobSubmission) -> Result<(), Rejection> {
        let has_gang_settings = job.nodes > 0 || job.launches_first || job.ready_time_ms > 0;
        if !has_gang_settings {
            return Ok(());
        }

        self.admit_since(Feature::Gangs.since())?;
        Rejection::within("nodes", job.nodes, 1..=limits::NODES)?;
        if !(MIN_READY_MS..=limits::LONGEST_READY_MS).contains(&job.ready_time_ms) {
            let message = "the ready time must be between one second and one day";
            return Err(Rejection::invalid("ready_time", message));
        }
        admit_no_conflicts(job)
    }

    /// Refuses a multi-node job with more nodes than the grid could ever run. The job must be well-formed.
    pub(in crate::apply) fn admit_node_count(
        &self,
        owner: &str,
        queue: &str,
        job: &JobSubmission,
    ) -> Result<(), Rejection> {
        if job.nodes == 0 {
            return Ok(());
        }

        let shape = job.resources.as_ref().map(Shape::from).unwrap_or_default();
        self.admit_by_limits(owner, queue, job, &shape)?;
        self.admit_by_pools(job.nodes, &shape)
    }

    /// Refuses more nodes than the queue's limits, the owner's quota or a license would allow if nothing else ran.
    fn admit_by_limits(
        &self,
        owner: &str,
        queue_name: &str,
        job: &JobSubmission,
        shape: &Shape,
    ) -> Result<(), Rejection> {
        let queue = self.queues.get(queue_name).expect("it was looked up");
        let nodes = u64::from(job.nodes);
        let idle = Load::default();

        let by_limits = queue.remaining_capacity(&idle, shape);
        if nodes > by_limits {
            let bound = format!("the limits of queue `{queue_name}`");
            let command = format!("queue set {queue_name}");
            return Err(too_many_nodes(nodes, by_limits, &bound, &command));
        }

        let by_quota = queue.quotas.remaining_capacity(owner, &idle, shape);
        if nodes > by_quota {
            let bound = format!("the quota of `{owner}` in queue `{queue_name}`");
            let command = format!("queue quota {queue_name}");
            return Err(too_many_nodes(nodes, by_quota, &bound, &command));
        }

        for (license, seats_per_node) in &job.licenses {
            let by_license = self.total_license_seats(license) / u64::from(*seats_per_node);
            if nodes > by_license {
                let bound = format!("the seats of license `{license}`");
                return Err(too_many_nodes(nodes, by_license, &bound, "license set"));
            }
        }
        Ok(())
    }

    /// Refuses more nodes than any pool may have, unless enough workers run that no pool has started. A grid without a
    /// suitable pool refuses nothing here, because any number of workers may join it.
    fn admit_by_pools(&self, nodes: u32, shape: &Shape) -> Result<(), Rejection> {
        let sizes = self.pool_sizes_for_nodes(shape);
        let Some((&largest, &most)) = sizes.iter().max_by_key(|(_, size)| **size) else {
            return Ok(());
        };
        if most >= nodes || self.has_enough_fixed_workers(sizes, nodes, shape) {
            return Ok(());
        }

        let message = format!(
            "the job needs {nodes} nodes in one pool, but the largest, `{largest}`, may have {most}"
        );
        let hint = hint_for_small_pool(largest, &self.pools[largest], nodes);
        Err(Rejection::conflict(ErrorReason::Infeasible, message)
            .field("nodes")
            .hint(hint))
    }

    /// The most machines of each pool that has a group large enough for a node of this shape.
    fn pool_sizes_for_nodes(&self, shape: &Shape) -> BTreeMap<&str, u32> {
        self.pools
            .iter()
            .filter(|(_, pool)| pool.groups.iter().any(|group| shape.fits(&group.shape())))
            .map(|(name, pool)| (&**name, pool.most_machines()))
            .collect()
    }

    /// Whether a pool reaches `nodes` when the suitable workers that it hasn't started are added to its entry in `sizes`.
    fn has_enough_fixed_workers<'s>(
        &'s self,
        mut sizes: BTreeMap<&'s str, u32>,
        nodes: u32,
        shape: &Shape,
    ) -> bool {
        for session in self.sessions.values() {
            let descriptor = &session.descriptor;
            if !shape.fits(&descriptor.capacity) || self.was_started_by_pool(descriptor) {
                continue;
            }

            let size = sizes.entry(&descriptor.pool).or_default();
            *size += 1;
            if *size >= nodes {
                return true;
            }
        }
        false
    }

    fn was_started_by_pool(&self, descriptor: &WorkerDescriptor) -> bool {
        let pool = self.pools.get(descriptor.pool.as_str());
        pool.is_some_and(|pool| pool.machine_of(descriptor).is_some())
    }
}

impl Job {
    /// Refuses to `verb` only some nodes of a multi-node job. An empty selection means all of them.
    pub(in crate::apply) fn admit_all_nodes(
        &self,
        selection: &[OrdinalRange],
        verb: &str,
    ) -> Result<(), Rejection> {
        let mut ranks = 0..self.settings.nodes();
        if selection.is_empty() || ranks.all(|rank| is_selected(selection, rank)) {
            return Ok(());
        }

        let message = "the nodes of a multi-node job start and stop together";
        Err(Rejection::invalid("ranges", message).hint(format!("{verb} the whole job")))
    }
}

fn is_selected(selection: &[OrdinalRange], rank: u32) -> bool {
    selection.iter().any(|range| Span::from(range).has(rank))
}

/// Refuses the settings that make no sense for nodes, which start and stop together.
fn admit_no_conflicts(job: &JobSubmission) -> Result<(), Rejection> {
    let ranks = IndexRange {
        first: 0,
        last: u64::from(job.nodes) - 1,
        step: 1,
    };
    if job.is_array || job.ranges != [ranks] {
        let hint = "submit one job for each element";
        return Err(conflict("array", "be an array").hint(hint));
    }

    if !job.alternatives.is_empty() {
        let hint = "ask for one size of node";
        return Err(conflict("alternatives", "have alternative resources").hint(hint));
    }

    if job.max_running > 0 {
        let hint = "all its nodes run at once";
        return Err(conflict("max_running", "limit its running tasks").hint(hint));
    }

    if job.max_failures > 0 {
        let hint = "the first failure stops all its nodes";
        return Err(conflict("max_failures", "limit its failures").hint(hint));
    }

    let mut conditions = job.after.iter().map(|edge| edge.condition());
    if conditions.any(|condition| condition == DependencyCondition::Element) {
        let hint = "wait for the whole job";
        return Err(conflict("after", "wait task by task").hint(hint));
    }

    let rules = &job.retry_rules;
    if rules.iter().any(|rule| rule.memory_factor_milli > 0) {
        let hint = "retry it with `millgrid job retry --mem`";
        return Err(conflict("retry.rules", "grow its memory").hint(hint));
    }
    Ok(())
}

fn conflict(field: &'static str, action: &str) -> Rejection {
    Rejection::invalid(field, format!("a multi-node job can't {action}"))
}

/// The rejection of a job of which only `most` nodes fit into `bound`, which the subcommand `command` raises.
fn too_many_nodes(nodes: u64, most: u64, bound: &str, command: &str) -> Rejection {
    let message =
        format!("the job needs {nodes} nodes at once, but at most {most} fit into {bound}");
    let hint =
        format!("ask for fewer or smaller nodes, or raise the limit with `millgrid {command}`");

    Rejection::conflict(ErrorReason::Infeasible, message)
        .field("nodes")
        .hint(hint)
}

/// Names the bound that keeps a pool below `nodes` machines: its shared limit, or its own maximum.
fn hint_for_small_pool(name: &str, pool: &Pool, nodes: u32) -> String {
    let bound = if let Some(limit) = pool.limit_name()
        && pool.most_machines() < pool.max
    {
        format!("the shared limit with `millgrid pool set {name} --shared-limit {limit}=CPUS`")
    } else {
        format!("the maximum with `millgrid pool set {name} --max {nodes}`")
    };

    format!("ask for fewer nodes, or raise {bound}")
}
