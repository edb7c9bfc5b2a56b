//! The reads that concern multi-node jobs (*gangs*). `docs/design/multi-node.md` has
//! the design; the rules are in `apply::gangs`, and the placement in `plan::gangs`.

use proto::v1::{AttemptKey, StartNode};

use crate::{
    State,
    job::{Gang, Job},
    resources::{
        requirements::Requirements,
        session::{Session, WorkerDescriptor},
    },
};

impl WorkerDescriptor {
    /// The zone that all nodes of a job must share; empty if the worker names none.
    pub fn zone(&self) -> &str {
        self.labels
            .get(proto::gang::ZONE_LABEL)
            .or_else(|| self.labels.get("zone"))
            .map_or("", String::as_str)
    }
}

impl Session {
    /// Whether the worker could run a node once its other tasks have ended.
    pub fn could_run_node(&self, requirements: &Requirements) -> bool {
        self.accepts()
            && self.silent_since_ms.is_none()
            && requirements.shape_on(&self.descriptor).is_some()
    }
}

impl Job {
    /// The current attempt of a multi-node job.
    pub fn gang(&self) -> Option<&Gang> {
        self.extra.as_deref()?.gang.as_deref()
    }

    /// Whether this is a multi-node job that needs workers: it is queued, or its failed attempt is being stopped.
    pub fn awaits_nodes(&self) -> bool {
        let may_restart = |gang: &Gang| gang.first_failure.is_some() && gang.stopped.is_none();
        let restarts =
            self.gang().is_some_and(may_restart) && !self.settings.at_most_once && self.startable();
        self.settings.nodes() > 0 && (self.ready() || restarts)
    }
}

impl State {
    /// The number of nodes of a multi-node job; 0 for any other job.
    pub fn nodes_of(&self, job: u64) -> u32 {
        self.jobs.get(job).map_or(0, |job| job.settings.nodes())
    }

    /// The nodes of a multi-node job that have not ended, each with its session. Empty for any other job, and once a
    /// node was asked to stop.
    pub fn live_nodes(&self, job_id: u64) -> Vec<(u64, AttemptKey)> {
        let Some(job) = self.jobs.get(job_id).filter(|job| job.gang().is_some()) else {
            return Vec::new();
        };

        let mut nodes = Vec::new();
        for (ordinal, record) in job.records.iter() {
            let Some(lease) = record.lease() else {
                continue;
            };
            if lease.kill.is_some() {
                return Vec::new();
            }

            let key = AttemptKey {
                job_id,
                ordinal: *ordinal,
                attempt: record.attempt,
            };
            nodes.push((lease.session, key));
        }
        nodes
    }

    /// The message that starts a node, once all nodes of its attempt are ready and unless it was asked to stop.
    pub fn start_of_node(&self, key: &AttemptKey) -> Option<StartNode> {
        let job = self.jobs.get(key.job_id)?;
        let gang = job.gang().filter(|gang| gang.has_started())?;
        let lease = job
            .records
            .get(&key.ordinal)
            .filter(|record| record.attempt == key.attempt)?
            .lease()?;
        let start = || StartNode {
            attempt: Some(*key),
            addresses: gang.addresses.clone(),
            port: gang.port,
        };
        lease.kill.is_none().then(start)
    }
}
