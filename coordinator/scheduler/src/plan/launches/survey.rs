//! The turn of one multi-node job: it takes hosts, has machines started, or has capacity freed for them.

mod shared_limit;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use self::shared_limit::{ready_room, room_being_cleared};
use super::{
    GangDemand, JOBS, WantedLaunch,
    sources::{Host, Source, booting_hosts},
};
use crate::{
    State,
    job::Job,
    plan::{
        Planner,
        gangs::{SiteName, suits_node},
        grants::{FIRST_ALTERNATIVE, GrantKind},
        reservations::{Contender, PlannedReservation},
    },
    resources::{
        pools::{PoolCapacity, Size, avoided_pools},
        session::Session,
    },
};

pub(super) struct Survey<'s> {
    planner: Planner<'s>,
    sources: &'s [Source<'s>],
    /// The planner's workers, at the same positions, and then the booting machines.
    hosts: Vec<Host<'s>>,
    now_ms: u64,
    /// Jobs for which tasks are being evicted. They count as placed.
    claimants: BTreeSet<u64>,
    sizes: Vec<Size<'s>>,
    /// The capacity that no earlier job needs.
    capacity: PoolCapacity<'s>,
    /// Pools that already free places for a job.
    rearranged_pools: BTreeSet<&'s str>,
    demand: GangDemand,
}

/// A zone of a pool. Without a zone, it stands for the booting machines whose zone the fleet chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PoolZone<'s> {
    pool: &'s str,
    zone: Option<&'s str>,
}

impl<'s> PoolZone<'s> {
    fn site(&self) -> Option<SiteName<'s>> {
        Some(SiteName {
            pool: self.pool,
            zone: self.zone?,
        })
    }
}

/// The hosts of one zone that suit a job.
#[derive(Default)]
struct SuitedHosts {
    /// Positions of the hosts with capacity for a node.
    free: Vec<usize>,
    /// The number of hosts, busy ones included.
    all: u32,
}

type HostsByZone<'s> = BTreeMap<PoolZone<'s>, SuitedHosts>;

/// A source that could start the machines that a job lacks in its zone.
struct LaunchOption<'s> {
    source: &'s Source<'s>,
    hosts: SuitedHosts,
    /// The number of nodes without a free host.
    missing: u32,
}

impl LaunchOption<'_> {
    /// The number of machines to request: all that are missing, or one that reveals the size of its group.
    fn machines(&self) -> u32 {
        if self.source.group.machine.is_some() {
            self.missing
        } else {
            1
        }
    }
}

/// The order in which options are tried. The first is the least.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OptionRank {
    doubted_until_ms: u64,
    /// The pool isn't that of the job's launch or reservation.
    is_away: bool,
    offer_rank: usize,
    free_hosts: Reverse<usize>,
    all_hosts: Reverse<u32>,
}

/// The jobs from which a pool's capacity is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HeldFrom {
    LaterGangs,
    LaterGangsAndTasks,
}

/// A machine that could give up its place. One whose worker is lost sorts first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SpareMachine<'s> {
    session: Option<u64>,
    name: &'s str,
}

impl<'s> Survey<'s> {
    pub fn new(
        state: &'s State,
        heard: &BTreeSet<u64>,
        sources: &'s [Source<'s>],
        now_ms: u64,
    ) -> Self {
        let mut planner = Planner::new(state, heard, 0);
        planner.take_up_reservations();

        let workers = planner.workers.iter().map(Host::of_worker);
        let hosts = workers.chain(booting_hosts(sources)).collect();

        let claims = state.sessions.values().flat_map(|session| &session.claims);
        let claimants = claims.map(|claim| claim.job).collect();

        Self {
            planner,
            sources,
            hosts,
            now_ms,
            claimants,
            sizes: state.sizes(),
            capacity: state.pool_capacity(),
            rearranged_pools: BTreeSet::new(),
            demand: GangDemand::default(),
        }
    }

    pub fn host_count(&self) -> usize {
        self.hosts.len()
    }

    pub fn into_demand(self) -> GangDemand {
        self.demand
    }

    /// Finds a job's nodes in the first way that works: on free hosts, with a launch, by stopping machines under a shared limit,
    /// or by replacing idle machines of a full pool.
    pub fn serve(&mut self, id: u64, job: &'s Job) {
        if job.settings.nodes() == 0 {
            return self.serve_task(id);
        }

        let contender = self.planner.contender(id, &job.settings.requirements);
        if !self.lacks_only_nodes(&contender, job) {
            return;
        }

        let shared_reservation = self.planner.reservation_of(id).cloned();
        let reservation = shared_reservation.as_deref();
        let own_sessions = self.spare_reserved_sessions(reservation);
        let reserved_site = reservation.and_then(|reservation| reservation.choice.site_name());
        let home = SiteName::of_launch(self.planner.state, id).or(reserved_site);

        let nodes = contender.requirements.nodes;
        let by_zone = self.suited_hosts(&contender, survivors(job, reservation));
        let zones = zones_from_home(&by_zone, home);
        if let Some(hosts) = zones
            .iter()
            .find_map(|zone| zone.free.get(..nodes as usize))
        {
            self.take_hosts(&contender, hosts);
            return;
        }

        let options = self.launch_options(&contender, &by_zone, home);
        // The next survey may know the size of that group.
        if options.iter().any(|option| option.source.is_probing) {
            return;
        }
        if let Some(option) = options.iter().find(|option| self.can_launch(option)) {
            self.launch(&contender, option);
            return;
        }

        if let Some(room) = reservation.and_then(room_being_cleared) {
            self.hold_room(&contender, room);
            return;
        }
        if let Some(reservation) = reservation
            && let Some(room) = ready_room(reservation)
            && self.exceeds_limit(room)
        {
            return self.clear_limit(&reservation.holder, room);
        }

        // Only the leader knows the zones of a group, so the first reservation in a zone without workers is made here.
        if reservation.is_none() && zones.iter().all(|zone| zone.all == 0) {
            self.reserve_in_offered_zone(&contender, &options);
        }

        // Without a reservation, a job waits for the machines that a zone has, if they are enough.
        let is_short_everywhere = zones.iter().all(|zone| zone.all < nodes);
        let may_choose_site = reserved_site.is_none() && is_short_everywhere;
        let ready_site = reservation.and_then(site_if_ready);
        for option in &options {
            let may_use_site = may_choose_site || ready_site == Some(option.source.site());
            if may_use_site && self.could_launch_after_replacing(&contender, option) {
                self.replace_machines(&contender, option, &own_sessions);
                return;
            }
        }
    }

    /// Whether a job's queue and limits let it start, and no tasks are being evicted for it.
    fn lacks_only_nodes(&self, contender: &Contender, job: &Job) -> bool {
        let requirements = contender.requirements;

        // The nodes of an attempt that is being stopped still count against the limits.
        if job.gang().is_none() {
            let allowance = self.planner.allowance_of(contender, requirements.shape());
            if allowance.tasks < u64::from(requirements.nodes) {
                return false;
            }
        }

        let bucket = self.planner.state.indexes.bucket(&job.settings);
        self.planner.is_open(&bucket) && !self.claimants.contains(&contender.job)
    }

    /// Keeps the machines of a reservation from being stopped. Returns the sessions that no earlier job has spared.
    fn spare_reserved_sessions(&mut self, reservation: Option<&PlannedReservation>) -> Vec<u64> {
        let mut own_sessions = Vec::new();

        // An idle machine isn't paid for until a start that is far off or unknown.
        if let Some(reservation) = reservation
            && reservation.is_near()
        {
            for &id in &reservation.choice.sessions {
                if self.demand.spared.insert(id) {
                    own_sessions.push(id);
                }
            }
        }
        own_sessions
    }

    /// The hosts that suit a job. The `survivors` of its last attempt count as free.
    fn suited_hosts(&self, job: &Contender, survivors: &[u64]) -> HostsByZone<'s> {
        let mut by_zone = HostsByZone::new();
        for (position, host) in self.hosts.iter().enumerate() {
            if job.requirements.shape_on(host.descriptor).is_none() {
                continue;
            }

            let zone = PoolZone {
                pool: &host.descriptor.pool,
                zone: host.zone,
            };
            let suited = by_zone.entry(zone).or_default();
            suited.all += 1;

            let is_survivor = host.session.is_some_and(|id| survivors.contains(&id));
            if self.has_capacity_for_node(job, position) || is_survivor {
                suited.free.push(position);
            }
        }
        by_zone
    }

    /// Whether a host has capacity for a node beside the reservations on it, and beside the nodes of earlier jobs.
    fn has_capacity_for_node(&self, job: &Contender, position: usize) -> bool {
        let shape = job.requirements.shape();
        if let Some(worker) = self.planner.workers.get(position)
            && !self.planner.has_capacity(job, worker, shape)
        {
            return false;
        }
        shape.fits(&self.hosts[position].free)
    }

    /// The sources that may start machines for a job which no zone has enough free hosts for, in the order in which they are
    /// tried.
    fn launch_options(
        &self,
        job: &Contender,
        by_zone: &HostsByZone,
        home: Option<SiteName>,
    ) -> Vec<LaunchOption<'s>> {
        let requirements = job.requirements;
        let avoided = avoided_pools(&self.sizes, requirements);

        let mut options = Vec::new();
        for source in self.sources {
            let SiteName { pool, zone } = source.site();
            let may_grow = requirements.shape_on(&source.next).is_some()
                && !avoided.contains(&pool)
                && self.planner.keeper_of_places(job, pool).is_none();
            if !may_grow {
                continue;
            }

            let hosts = hosts_within(
                by_zone,
                PoolZone {
                    pool,
                    zone: Some(zone),
                },
            );
            let missing = requirements.nodes - hosts.free.len() as u32;
            options.push(LaunchOption {
                source,
                hosts,
                missing,
            });
        }

        options.sort_by_cached_key(|LaunchOption { source, hosts, .. }| OptionRank {
            doubted_until_ms: source.doubted_until_ms(self.now_ms),
            is_away: home.is_none_or(|home| home.pool != source.offer.pool),
            offer_rank: source.rank,
            free_hosts: Reverse(hosts.free.len()),
            all_hosts: Reverse(hosts.all),
        });
        options
    }

    /// Whether the pool has capacity for all missing machines, and no back-off bars the request.
    fn can_launch(&self, option: &LaunchOption) -> bool {
        let source = option.source;
        let capacity = self
            .capacity
            .machines(&source.offer.pool, source.pool, source.group);
        option.missing <= capacity && option.machines() <= source.largest_launch(self.now_ms)
    }

    /// Requests the machines of an option, and gives the job the free hosts of its zone.
    fn launch(&mut self, job: &Contender, option: &LaunchOption<'s>) {
        let source = option.source;
        let yields = self.is_overtaken(job, source);
        let held_from = if yields {
            HeldFrom::LaterGangs
        } else {
            HeldFrom::LaterGangsAndTasks
        };
        self.hold(option, held_from);

        self.demand.launches.push(WantedLaunch {
            job: job.job,
            pool: source.offer.pool.clone(),
            group: source.offer.group.clone(),
            zone: source.zone.to_owned(),
            count: option.machines(),
            yields,
        });
        self.take_hosts(job, &option.hosts.free);
    }

    /// Whether an ordinary task that comes before a job could use a machine of a source.
    fn is_overtaken(&self, job: &Contender, source: &Source) -> bool {
        let planner = &self.planner;

        for (bucket, line) in planner.state.indexes.ready.iter().take(JOBS) {
            let requirements = &*bucket.requirements;
            if requirements.nodes > 0 || requirements.shape_on(&source.next).is_none() {
                continue;
            }
            let Some((_, first_job)) = line.get_min() else {
                continue;
            };

            let may_start = planner.is_open(bucket)
                && planner.remaining_capacity(bucket, requirements.shape()) > 0;
            if may_start && planner.outranks(&planner.contender(first_job, requirements), job) {
                return true;
            }
        }
        false
    }

    /// Gives hosts to a job that gets all its nodes, and counts these against the limits.
    fn take_hosts(&mut self, job: &Contender, positions: &[usize]) {
        for position in positions {
            let host = &mut self.hosts[*position];
            host.free = host.free.less(job.requirements.shape());
            self.demand.spared.extend(host.session);
        }

        // A job that restarts has no head, and its nodes still count.
        if let Some(head) = self.planner.head_of(job.job, None) {
            self.planner.count_grants(
                &head,
                job.requirements.nodes,
                FIRST_ALTERNATIVE,
                GrantKind::Now,
            );
        }
    }

    /// Takes a pool's capacity for the missing machines of an option.
    fn hold(&mut self, option: &LaunchOption<'s>, held_from: HeldFrom) {
        let source = option.source;
        self.capacity.take(
            &source.offer.pool,
            source.pool,
            source.group,
            option.missing,
        );

        let held_from_tasks = self
            .demand
            .held
            .entry(source.offer.pool.clone())
            .or_default();
        if held_from == HeldFrom::LaterGangsAndTasks {
            *held_from_tasks += option.missing;
        }
    }

    /// Whether an option could be launched if its pool had more free places, and no earlier task would take them.
    fn could_launch_after_replacing(&self, job: &Contender, option: &LaunchOption) -> bool {
        let source = option.source;
        let has_enough_places = option.missing <= self.places(source);
        if has_enough_places && source.pool.shared_limit.is_some() {
            return false;
        }

        option.missing <= source.largest_launch(self.now_ms) && !self.is_overtaken(job, source)
    }

    /// Frees the places of idle machines that a job can't use, if that makes enough. Each pool does so for one job only.
    fn replace_machines(
        &mut self,
        job: &Contender,
        option: &LaunchOption<'s>,
        own_sessions: &[u64],
    ) {
        let state = self.planner.state;
        let source = option.source;

        let mut coming_places = self.places(source);
        let mut spare_machines = Vec::new();
        for (name, machine) in &source.pool.machines {
            if machine.retired {
                coming_places += 1;
                continue;
            }

            let session = state.session_on(name, machine);
            let is_spare = match session {
                Some(id) => {
                    let is_kept_for_other =
                        self.demand.spared.contains(&id) && !own_sessions.contains(&id);
                    !is_kept_for_other && is_idle_and_unsuited(&state.sessions[&id], job, source)
                }
                // Its worker is lost, unless the machine still boots.
                None => machine.joined,
            };
            if is_spare {
                spare_machines.push(SpareMachine { session, name });
            }
        }

        let lacking_places = option.missing.saturating_sub(coming_places) as usize;
        if spare_machines.len() < lacking_places {
            return;
        }
        let is_first_in_pool = self.rearranged_pools.insert(&source.offer.pool);
        if !is_first_in_pool {
            return;
        }

        spare_machines.sort_unstable();
        for machine in &spare_machines[..lacking_places] {
            self.demand
                .displaced
                .push((machine.name.to_owned(), job.job));
        }
        self.hold(option, HeldFrom::LaterGangsAndTasks);
    }

    /// The places below a pool's maximum that no earlier job needs. Retired machines count until they are stopped.
    fn places(&self, source: &Source) -> u32 {
        self.capacity.places(&source.offer.pool, source.pool)
    }
}

/// The reserved sessions of a job whose last attempt is still being stopped; none for any other job.
fn survivors<'r>(job: &Job, reservation: Option<&'r PlannedReservation>) -> &'r [u64] {
    match reservation {
        Some(reservation) if job.gang().is_some() => &reservation.choice.sessions,
        _ => &[],
    }
}

/// The site of a reservation that waits for no more tasks.
fn site_if_ready<'r>(reservation: &'r PlannedReservation) -> Option<SiteName<'r>> {
    if reservation.choice.awaits_tasks {
        return None;
    }
    reservation.choice.site_name()
}

/// The hosts that each zone can count on. The job's `home` comes first; without one, the machines whose zone is open do.
fn zones_from_home(by_zone: &HostsByZone, home: Option<SiteName>) -> Vec<SuitedHosts> {
    let at_home = by_zone.keys().filter(|zone| zone.site() == home);
    let away = by_zone.keys().filter(|zone| zone.site() != home);
    at_home
        .chain(away)
        .map(|zone| hosts_within(by_zone, *zone))
        .collect()
}

/// The hosts of a zone, and after them the pool's booting machines whose zone is open.
fn hosts_within(by_zone: &HostsByZone, wanted: PoolZone) -> SuitedHosts {
    let mut within = SuitedHosts::default();

    // In reverse, because the key without a zone sorts first.
    for (key, hosts) in by_zone.iter().rev() {
        if key.pool == wanted.pool && (key.zone == wanted.zone || key.zone.is_none()) {
            within.free.extend(&hosts.free);
            within.all += hosts.all;
        }
    }
    within
}

/// Whether a worker has no task, isn't cordoned, and can't be one of a job's nodes in the zone of a source.
fn is_idle_and_unsuited(session: &Session, job: &Contender, source: &Source) -> bool {
    session.holds.leases().is_empty()
        && session.cordoned.is_none()
        && !suits_node(session, source.next.zone(), job.requirements)
}
