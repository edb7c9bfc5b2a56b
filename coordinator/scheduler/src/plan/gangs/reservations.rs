//! Reservations for multi-node jobs. A pool has one at most, so two such jobs never wait for each other's workers. It is
//! made only where all nodes can come together, lasts until the job starts, and is always written to the log, because
//! pools keep its machines.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use proto::internal::ReserveGang;

use super::Site;
use crate::{
    GangReservation,
    indexes::Bucket,
    job::Job,
    plan::{Planner, backfill::lacking, lanes::Head, worker::Kept},
};

impl<'s> Planner<'s> {
    /// Loads the replicated reservations that are still valid, and adds workers to those that lack some.
    pub(in crate::plan) fn take_up_gang_reservations(&mut self) {
        let state = self.state;
        for (pool, kept) in &state.gang_reservations {
            // A job for which tasks were evicted has its room.
            if self.taken.contains_key(&kept.job) {
                continue;
            }
            let Some(job) = state.jobs.get(kept.job).filter(|job| self.needs_workers(job)) else { continue };
            let (ask, site) = (&*job.terms.ask, (&**pool, &*kept.zone));
            if self.launches().get(&kept.job).is_some_and(|launch| *launch != site) {
                continue;
            }
            let is_usable = |id: &u64| state.sessions.get(id).is_some_and(|session| session.could_run_node(ask));
            let sessions: Vec<u64> = kept.sessions.iter().copied().filter(is_usable).collect();
            let site = site_at(&self.sites(ask), site);
            // A new leader hasn't heard of every worker yet.
            let unheard = sessions.iter().filter(|id| self.position_of(**id).is_none()).count();
            if self.can_gather(kept.job, &site, unheard) {
                self.keep_site(kept.job, &site, sessions);
            }
        }
    }

    /// Reserves workers for a job that can't start, unless other jobs come first. Returns whether it has a reservation.
    pub(super) fn reserve_for(&mut self, head: &Head<'s>, sites: &[Site<'s>]) -> bool {
        let id = head.turn.1;
        let launch = self.launches().get(&id).copied();
        let held = self.gangs.reserved.iter().find(|(_, kept)| kept.job == id);
        if let Some((pool, kept)) = held.map(|(pool, kept)| (*pool, kept.zone.clone())) {
            // Other queues had their say when the reservation was made, but the order of the job's own queue still holds.
            let is_earlier = |bucket: &&Bucket| bucket.queue == head.bucket.queue;
            let site = sites.iter().find(|site| (site.pool, site.zone) == (pool, &*kept));
            let yields = launch.is_none() && site.is_some_and(|site| self.is_wanted(site, is_earlier));
            if yields {
                self.free_kept_room(id);
                self.gangs.reserved.remove(pool);
            }
            return !yields;
        }
        let is_open = |site: &&Site<'s>| self.may_reserve(id, site.pool) && self.can_gather(id, site, 0);
        let site = match launch {
            Some(launch) => Some(&site_at(sites, launch)).filter(is_open).cloned(),
            None => {
                let open = sites.iter().filter(is_open).filter(|site| !self.is_wanted(site, |_| true));
                open.min_by_key(|site| Reverse(site.workers.len())).cloned()
            }
        };
        let Some(site) = site else { return false };
        if let Some(overtaken) = self.gangs.reserved.get(site.pool).map(|kept| kept.job) {
            self.free_kept_room(overtaken);
        }
        self.keep_site(id, &site, Vec::new());
        true
    }

    /// The changes to write to the log. The grant of a job releases its reservation by itself.
    pub(in crate::plan) fn gang_reservation_changes(&self) -> Vec<ReserveGang> {
        let (before, now) = (&self.state.gang_reservations, &self.gangs.reserved);
        let released = before.keys().filter(|pool| !now.contains_key(&***pool));
        let released = released.map(|pool| ReserveGang { pool: pool.to_string(), ..ReserveGang::default() });
        let starts = |job: u64| self.gangs.grants.iter().any(|grant| grant.job_id == job);
        let changed = now.iter().filter(|(pool, kept)| before.get(**pool) != Some(*kept) && !starts(kept.job));
        let changed = changed.map(|(pool, kept)| ReserveGang {
            pool: (*pool).to_owned(),
            job_id: kept.job,
            zone: kept.zone.to_string(),
            sessions: kept.sessions.clone(),
        });
        released.chain(changed).collect()
    }

    pub(super) fn free_kept_room(&mut self, job: u64) {
        for worker in &mut self.workers {
            worker.kept.take_if(|kept| kept.job == job);
        }
    }

    /// Whether a pool's reservation is free for a job. Machines that were started for a job go to that job.
    pub(super) fn may_reserve(&self, id: u64, pool: &str) -> bool {
        let launches = self.launches();
        match self.gangs.reserved.get(pool) {
            Some(kept) => self.state.stands_before(id, kept.job) && !launches.contains_key(&kept.job),
            None => launches.contains_key(&id) || launches.values().all(|(other, _)| *other != pool),
        }
    }

    /// The pool and zone in which machines were started for each job that waits for nodes.
    fn launches(&self) -> &BTreeMap<u64, (&'s str, &'s str)> {
        let state = self.state;
        self.gangs.launches.get_or_init(|| {
            let machines = state.pools.values().flat_map(|pool| pool.machines.values());
            let jobs: BTreeSet<u64> = machines.filter_map(|machine| Some(machine.launch.as_ref()?.job_id)).collect();
            let waiting = jobs.into_iter().filter(|id| state.jobs.get(*id).is_some_and(|job| self.needs_workers(job)));
            waiting.filter_map(|id| Some((id, state.launch_for(id)?))).collect()
        })
    }

    /// Whether a multi-node job waits for workers and for nothing else.
    fn needs_workers(&self, job: &Job) -> bool {
        // The nodes of an attempt that is being stopped still count against the limits.
        job.awaits_nodes()
            && (job.gang().is_some() || self.state.room_for_nodes(job) >= u64::from(job.terms.nodes()))
            && self.open(&self.state.indexes.bucket(&job.terms))
    }

    /// Whether a site has, or can get, a worker for each node. Otherwise reserved workers would idle in vain.
    fn can_gather(&self, id: u64, site: &Site<'s>, unheard: usize) -> bool {
        let ask = &self.job(id).terms.ask;
        let missing = (ask.nodes as usize).saturating_sub(site.workers.len() + unheard);
        missing == 0 || missing <= self.state.machines_to_come(site.pool, site.zone, ask) as usize
    }

    /// Whether one of the selected buckets that came earlier in this plan waits for a worker of this site.
    fn is_wanted(&self, site: &Site<'s>, selects: impl Fn(&&Bucket) -> bool) -> bool {
        let mut passed = self.gangs.passed.iter().copied().filter(selects);
        passed.any(|bucket| site.workers.iter().any(|at| bucket.ask.shape_on(self.workers[*at].about).is_some()))
    }

    /// Keeps room on `sessions`, and on as many of the site's workers as are missing: those that lack the least.
    fn keep_site(&mut self, job: u64, site: &Site<'s>, mut sessions: Vec<u64>) {
        let ask = &self.job(job).terms.ask;
        let (nodes, shape) = (ask.nodes as usize, *ask.shape());
        if sessions.len() < nodes {
            let workers = site.workers.iter().map(|at| &self.workers[*at]);
            let mut others: Vec<_> =
                workers.filter(|worker| worker.kept.is_none() && !sessions.contains(&worker.session)).collect();
            others.sort_by_cached_key(|worker| (lacking(&shape, worker), self.start_on(worker, &shape)));
            sessions.extend(others.iter().take(nodes - sessions.len()).map(|worker| worker.session));
        }
        let positions: Vec<usize> = sessions.iter().filter_map(|id| self.position_of(*id)).collect();
        // Backfill may last until the slowest worker is free. While workers are missing, the start is unknown.
        let latest = positions.iter().map(|at| self.start_on(&self.workers[*at], &shape)).max();
        let start_ms = latest.filter(|_| positions.len() == nodes).unwrap_or(self.state.time_ms);
        for at in positions {
            self.workers[at].kept.get_or_insert_with(|| Kept { job, shape, start_ms, mattered: false.into() });
        }
        self.keeps_room = true;
        self.gangs.reserved.insert(site.pool, GangReservation { job, zone: site.zone.into(), sessions });
    }

    pub(in crate::plan) fn position_of(&self, session: u64) -> Option<usize> {
        self.workers.binary_search_by_key(&session, |worker| worker.session).ok()
    }
}

/// The site in this pool and zone, which may have no worker yet.
fn site_at<'s>(sites: &[Site<'s>], (pool, zone): (&'s str, &'s str)) -> Site<'s> {
    let site = sites.iter().find(|site| (site.pool, site.zone) == (pool, zone));
    site.cloned().unwrap_or(Site { pool, zone, workers: Vec::new() })
}
