//! The invariants of multi-node jobs.

use std::collections::BTreeSet;

use super::{Violation, equal, holds};
use crate::{
    State,
    job::{Job, Phase, Record},
};

impl State {
    pub(super) fn check_gang(&self, id: u64, job: &Job) -> Result<(), Violation> {
        let nodes = job.settings.nodes();
        let counts = &job.counts;
        let which = || format!("job {id}: {counts:?}, {:?}", job.gang());
        let waits = |record: &Record| matches!(record.phase, Phase::Ended(_));
        if nodes == 0 {
            return holds(
                "only multi-node jobs have nodes",
                job.gang().is_none() && !job.records.values().any(waits),
                which,
            );
        }
        let granted = if job.gang().is_some() { nodes } else { 0 };
        holds(
            "all nodes are granted, or none",
            counts.leased + counts.running == granted,
            which,
        )?;
        holds(
            "all nodes are queued, or none",
            [0, nodes].contains(&counts.queued()),
            which,
        )?;
        let attempts: BTreeSet<u32> = (0..nodes).map(|rank| job.attempt_of(rank)).collect();
        holds(
            "all nodes have one attempt number",
            attempts.len() == 1,
            which,
        )?;
        let budgets: BTreeSet<_> = job
            .records
            .values()
            .map(|one| (one.failures, one.lost, one.requeues))
            .collect();
        holds("all nodes have the same budgets", budgets.len() <= 1, which)?;
        let Some(gang) = job.gang() else {
            return Ok(());
        };
        equal(
            "an attempt has an address for each node",
            &gang.addresses.len(),
            &(nodes as usize),
        )?;
        let leases: Vec<_> = job.records.values().filter_map(Record::lease).collect();
        holds(
            "an attempt is decided when its last node ends",
            !leases.is_empty(),
            which,
        )?;
        holds(
            "no node is granted ahead",
            leases.iter().all(|lease| !lease.ahead),
            which,
        )?;
        let are_stopped = leases.iter().all(|lease| lease.kill.is_some());
        holds(
            "a failure stops all nodes",
            are_stopped || !gang.is_stopping(),
            which,
        )?;
        let workers = || {
            leases
                .iter()
                .filter_map(|lease| self.sessions.get(&lease.session))
                .map(|one| &one.descriptor)
        };
        let names: BTreeSet<_> = workers().map(|descriptor| &descriptor.worker).collect();
        holds(
            "each node has its own worker",
            names.len() == leases.len(),
            which,
        )?;
        let sites: BTreeSet<_> = workers()
            .map(|descriptor| (&descriptor.pool, descriptor.zone()))
            .collect();
        holds(
            "all nodes are in one pool and zone",
            sites.len() == 1,
            which,
        )
    }

    pub(super) fn check_gang_reservations(&self) -> Result<(), Violation> {
        let jobs: BTreeSet<u64> = self
            .gang_reservations
            .values()
            .map(|kept| kept.job)
            .collect();
        equal(
            "a job has a reservation in one pool at most",
            &jobs.len(),
            &self.gang_reservations.len(),
        )
    }
}
