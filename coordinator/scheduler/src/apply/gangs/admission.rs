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

impl State {
    /// Refuses a multi-node job that is malformed, or has more nodes than the grid could ever run.
    pub(in crate::apply) fn admit_gang(
        &self,
        owner: &str,
        queue: &str,
        job: &JobSubmission,
    ) -> Result<(), Rejection> {
        if job.nodes == 0 && !job.launches_first && job.ready_time_ms == 0 {
            return Ok(());
        }
        self.admit_since(Feature::Gangs.since())?;
        Rejection::within("nodes", job.nodes, 1..=limits::NODES)?;
        if !(1_000..=limits::LONGEST_READY_MS).contains(&job.ready_time_ms) {
            return Err(Rejection::invalid(
                "ready_time",
                "the ready time must be between one second and one day",
            ));
        }
        let ranks = IndexRange {
            first: 0,
            last: u64::from(job.nodes) - 1,
            step: 1,
        };
        let by_task = job
            .after
            .iter()
            .any(|edge| edge.condition() == DependencyCondition::Element);
        let grows = job
            .retry_rules
            .iter()
            .any(|rule| rule.memory_factor_milli > 0);
        let conflicts = [
            (
                job.is_array || job.ranges != [ranks],
                "array",
                "be an array",
                "submit one job for each element",
            ),
            (
                !job.alternatives.is_empty(),
                "alternatives",
                "have alternative resources",
                "ask for one size of node",
            ),
            (
                job.max_running > 0,
                "max_running",
                "limit its running tasks",
                "all its nodes run at once",
            ),
            (
                job.max_failures > 0,
                "max_failures",
                "limit its failures",
                "the first failure stops all its nodes",
            ),
            (
                by_task,
                "after",
                "wait task by task",
                "wait for the whole job",
            ),
            (
                grows,
                "retry.rules",
                "grow its memory",
                "retry it with `millgrid job retry --mem`",
            ),
        ];
        if let Some((_, field, what, hint)) =
            conflicts.into_iter().find(|(conflicts, ..)| *conflicts)
        {
            return Err(
                Rejection::invalid(field, format!("a multi-node job can't {what}")).hint(hint),
            );
        }
        let shape = job.resources.as_ref().map(Shape::from).unwrap_or_default();
        self.admit_by_limits(owner, queue, job, &shape)?;
        self.admit_by_pools(job.nodes, &shape)
    }

    /// Refuses more nodes than any pool may have, unless enough workers run that no pool has started. A grid without a
    /// suitable pool refuses nothing here, because any number of workers may join it.
    fn admit_by_pools(&self, nodes: u32, shape: &Shape) -> Result<(), Rejection> {
        let suits = |pool: &Pool| pool.groups.iter().any(|group| shape.fits(&group.shape()));
        let pools = self.pools.iter().filter(|(_, pool)| suits(pool));
        let mut sizes: BTreeMap<&str, u32> = pools
            .map(|(name, pool)| (&**name, pool.most_machines()))
            .collect();
        let Some((name, most)) = sizes
            .iter()
            .map(|(name, max)| (*name, *max))
            .max_by_key(|(_, max)| *max)
        else {
            return Ok(());
        };
        let is_fixed = |descriptor: &&WorkerDescriptor| {
            self.pools
                .get(descriptor.pool.as_str())
                .is_none_or(|pool| pool.machine_of(descriptor).is_none())
        };
        let workers = self.sessions.values().map(|session| &*session.descriptor);
        let mut fixed = workers
            .filter(|descriptor| shape.fits(&descriptor.capacity))
            .filter(is_fixed);
        let is_enough = most >= nodes
            || fixed.any(|descriptor| {
                let size = sizes.entry(&descriptor.pool).or_default();
                *size += 1;
                *size >= nodes
            });
        if is_enough {
            return Ok(());
        }
        let message = format!(
            "the job needs {nodes} nodes in one pool, but the largest, `{name}`, may have {most}"
        );
        let raise = match self.pools[name]
            .limit_name()
            .filter(|_| most < self.pools[name].max)
        {
            Some(limit) => format!(
                "the shared limit with `millgrid pool set {name} --shared-limit {limit}=CPUS`"
            ),
            None => format!("the maximum with `millgrid pool set {name} --max {nodes}`"),
        };
        let hint = format!("ask for fewer nodes, or raise {raise}");
        Err(Rejection::conflict(ErrorReason::Infeasible, message)
            .field("nodes")
            .hint(hint))
    }

    fn admit_by_limits(
        &self,
        owner: &str,
        name: &str,
        job: &JobSubmission,
        shape: &Shape,
    ) -> Result<(), Rejection> {
        let queue = self.queues.get(name).expect("it was looked up");
        let idle = Load::default();
        let by_license = job.licenses.iter().map(|(license, each)| {
            let total = self
                .licenses
                .by_name
                .get(license.as_str())
                .map_or(0, |license| license.total);
            (
                total / u64::from(*each),
                format!("the seats of license `{license}`"),
                "license set".to_owned(),
            )
        });
        let by_quota = queue.quotas.remaining_capacity(owner, &idle, shape);
        let mut bounds = [
            (
                queue.remaining_capacity(&idle, shape),
                format!("the limits of queue `{name}`"),
                format!("queue set {name}"),
            ),
            (
                by_quota,
                format!("the quota of `{owner}` in queue `{name}`"),
                format!("queue quota {name}"),
            ),
        ]
        .into_iter()
        .chain(by_license);
        let Some((most, bound, command)) = bounds.find(|(most, ..)| *most < u64::from(job.nodes))
        else {
            return Ok(());
        };
        let message = format!(
            "the job needs {} nodes at once, but at most {most} fit into {bound}",
            job.nodes
        );
        let hint =
            format!("ask for fewer or smaller nodes, or raise the limit with `millgrid {command}`");
        Err(Rejection::conflict(ErrorReason::Infeasible, message)
            .field("nodes")
            .hint(hint))
    }
}

impl Job {
    /// Refuses to `verb` only some nodes of a multi-node job.
    pub(in crate::apply) fn admit_all_nodes(
        &self,
        selection: &[OrdinalRange],
        verb: &str,
    ) -> Result<(), Rejection> {
        let is_selected = |rank| selection.iter().map(Span::from).any(|span| span.has(rank));
        if selection.is_empty() || (0..self.settings.nodes()).all(is_selected) {
            return Ok(());
        }
        let message = "the nodes of a multi-node job start and stop together";
        Err(Rejection::invalid("ranges", message).hint(format!("{verb} the whole job")))
    }
}
