//! Pools, and the machines that come and go in them.

mod prices;
mod shared_limits;

use std::{collections::BTreeMap, sync::Arc};

use proto::{
    ErrorReason,
    internal::{
        ForgetMachine, NameMachine, RetireMachine, SetPool, StartMachines, command::Command,
    },
    v1::Capacity,
};

use super::{Transition, cancel::cut, queues::admit_name, submit::admit_labels};
use crate::{
    Code, Event, Feature, Outcome, Rejection, State, limits,
    resources::{
        pools::{Launch, MACHINE_LABEL, Machine, PURPOSE_JOBS, Pool, pool_of},
        requirements::{POOL, QUEUE_LABEL},
        session::WorkerDescriptor,
        shape::Shape,
    },
    state::outcome::SessionEnd,
};

/// Whether a command sets what the first rules with pools don't know.
pub(super) fn has_newer_fields(set: &SetPool) -> bool {
    set.backlog_ms.is_some() || set.metrics.is_some() || !set.labels.is_empty()
}

/// Whether a command has a field that came with [`Feature::MachineChoice`].
pub(super) fn needs_machine_choice(command: &Command) -> bool {
    match command {
        Command::SetPool(set) => {
            set.auto_prices.is_some()
                || set.shared_limit.is_some()
                || !set.removed_prices.is_empty()
        }
        Command::DeclarePool(declare) => declare
            .declaration
            .as_ref()
            .is_some_and(|new| new.auto_prices || new.shared_limit.is_some()),
        Command::StartMachines(start) => !start.purposes.is_empty(),
        _ => false,
    }
}

/// Whether a text can name a group or an instance type.
fn is_name(name: &str) -> bool {
    (1..=limits::GROUP_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

impl State {
    pub(crate) fn admit_pool(&self, set: &SetPool) -> Result<(), Rejection> {
        set.shared_limit
            .iter()
            .try_for_each(|limit| self.admit_shared_limit(limit))?;
        let name = &*set.name;
        let known = self.pools.get(&*set.name);
        let Some(known) = known else {
            if !set.create {
                let message = format!(
                    "there is no pool `{}`",
                    name.chars().take(40).collect::<String>()
                );
                return Err(Rejection::new(
                    Code::NotFound,
                    ErrorReason::PoolNotFound,
                    "name",
                    message,
                )
                .hint("list them with `millgrid pool ls`"));
            }
            admit_name(name)?;
            if name.len() > limits::POOL_NAME_BYTES {
                return Err(Rejection::invalid(
                    "name",
                    format!("it has more than {} letters", limits::POOL_NAME_BYTES),
                ));
            }
            if self.pools.len() >= limits::POOLS {
                let message = format!("there are {} pools, which is the limit", self.pools.len());
                return Err(
                    Rejection::exhausted(ErrorReason::TooManyPools, "name", message)
                        .hint("delete one that isn't used"),
                );
            }
            if set.max.is_none() {
                return Err(
                    Rejection::invalid("max", "a new pool needs a maximum").hint("e.g. `--max 10`")
                );
            }
            if set.machine.is_none() && set.groups.is_empty() {
                return Err(Rejection::invalid(
                    "machine",
                    "a new pool needs the size of its machines, or their group",
                )
                .hint("e.g. `--cpus 8 --mem 32G`, or `--group NAME` with an Auto Scaling group"));
            }
            self.admit_groups(set)?;
            return admit_terms(set, &Pool::new());
        };
        if set.create && !known.accepts_create {
            let message = format!("there is a pool `{name}` already");
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::PoolExists,
                "name",
                message,
            )
            .hint(format!("change it with `millgrid pool set {name}`")));
        }
        if set.removed && !known.machines.is_empty() {
            let message = format!("pool `{name}` has {} machines", known.machines.len());
            return Err(
                Rejection::conflict(ErrorReason::PoolNotEmpty, message).hint(format!(
                    "`millgrid pool set {name} --min 0 --max 0` stops them when they are idle"
                )),
            );
        }
        if set.removed && !known.stopped.is_empty() && self.deleted_pools.len() >= limits::POOLS {
            let message = format!(
                "the machines of {} deleted pools are still being stopped",
                limits::POOLS
            );
            return Err(
                Rejection::exhausted(ErrorReason::TooManyPools, "name", message)
                    .hint("try again in three minutes"),
            );
        }
        self.admit_groups(set)?;
        admit_terms(set, known)
    }

    /// Expects the label `results` of each group's next worker, so that a job that needs it can start a machine in a pool
    /// that was empty during the upgrade. If that worker lacks the label, the group learns so when it joins.
    pub(crate) fn expect_upgraded_workers(&mut self) {
        for name in self.pools.keys().cloned().collect::<Vec<_>>() {
            let groups = self
                .pools
                .get_mut(&name)
                .expect("it was listed")
                .groups
                .iter_mut();
            for group in groups.filter(|group| !group.labels.is_empty()) {
                Arc::make_mut(&mut group.labels)
                    .insert(proto::results::LABEL.to_owned(), "on".to_owned());
            }
        }
    }

    /// Adds the pool's labels to a joining worker. They override the worker's own, because the decision to start the
    /// machine relied on them.
    pub(super) fn with_pool_labels(&self, mut descriptor: WorkerDescriptor) -> WorkerDescriptor {
        if let Some(pool) = self.pools.get(&*descriptor.pool) {
            descriptor.labels.extend((*pool.labels).clone());
        }
        descriptor
    }

    fn admit_groups(&self, set: &SetPool) -> Result<(), Rejection> {
        let groups = &set.groups;
        let prices = &set.prices;
        if groups.len() > limits::GROUPS
            || prices.len().max(set.removed_prices.len()) > limits::PRICES
        {
            let message = format!(
                "a pool has at most {} groups, and {} prices",
                limits::GROUPS,
                limits::PRICES
            );
            return Err(Rejection::invalid("groups", message));
        }
        let known = self.pools.get(&*set.name).map(|pool| &pool.prices);
        let is_known = |name: &str| {
            self.has(Feature::PriceChanges) && known.is_some_and(|known| known.contains_key(name))
        };
        let added = prices
            .iter()
            .filter(|price| !is_known(&price.instance_type))
            .count();
        if known.map_or(0, imbl::OrdMap::len) + added > limits::PRICES {
            return Err(Rejection::invalid(
                "prices",
                format!("a pool has at most {} of them", limits::PRICES),
            ));
        }
        if !groups
            .iter()
            .chain(&set.removed_prices)
            .all(|name| is_name(name))
            || !prices.iter().all(|price| is_name(&price.instance_type))
        {
            let message = format!(
                "names of groups and types have 1 to {} letters",
                limits::GROUP_NAME_BYTES
            );
            return Err(Rejection::invalid("groups", message));
        }
        let twice = |(place, name): (usize, &String)| groups[..place].contains(name);
        if let Some((_, name)) = groups
            .iter()
            .enumerate()
            .find(|(place, name)| twice((*place, name)))
        {
            return Err(Rejection::invalid(
                "groups",
                format!("`{name}` is named twice"),
            ));
        }
        let others = self.pools.iter().filter(|(name, _)| ***name != *set.name);
        for (pool, others) in others {
            if let Some(name) = groups.iter().find(|name| others.group(name).is_some()) {
                let message = format!("group `{name}` belongs to pool `{pool}`");
                return Err(Rejection::conflict(ErrorReason::GroupInUse, message)
                    .hint("a group serves one pool"));
            }
        }
        Ok(())
    }
}

pub(super) fn admit_machine(machine: Option<&Capacity>) -> Result<(), Rejection> {
    match machine
        .map(Shape::from)
        .filter(|machine| machine.cpu_milli == 0 || !machine.fits(&Shape::MOST))
    {
        Some(machine) => Err(Rejection::invalid(
            "machine",
            format!("a machine with {} isn't possible", machine.describe()),
        )),
        None => Ok(()),
    }
}

fn admit_terms(set: &SetPool, before: &Pool) -> Result<(), Rejection> {
    let min = set.min.unwrap_or(before.min);
    let max = set.max.unwrap_or(before.max);
    if max > limits::MACHINES || min > max {
        let message = format!("{min} to {max} machines isn't possible");
        return Err(Rejection::invalid("max", message).hint(format!(
            "0 to {} machines, with the minimum not above the maximum",
            limits::MACHINES
        )));
    }
    admit_machine(set.machine.as_ref())?;
    let too_long = |limit: Option<u64>| limit.is_some_and(|limit| limit > limits::LONGEST_POOL_MS);
    if too_long(set.idle_ms) || too_long(set.boot_ms) {
        return Err(Rejection::invalid(
            "idle",
            "the idle and boot times are limited to one day",
        ));
    }
    if set.auto_idle && set.idle_ms.is_some() {
        return Err(
            Rejection::invalid("idle", "the idle time can't be both automatic and fixed")
                .hint("set `idle` or `auto_idle`"),
        );
    }
    if too_long(set.backlog_ms) {
        return Err(Rejection::invalid(
            "backlog",
            "the backlog of a machine is a day at most",
        ));
    }
    admit_labels(&set.labels)?;
    if let Some(name) = [POOL, MACHINE_LABEL, QUEUE_LABEL]
        .into_iter()
        .find(|name| set.labels.contains_key(*name))
    {
        return Err(
            Rejection::invalid("labels", format!("the label `{name}` is set by the grid"))
                .hint("choose another name"),
        );
    }
    let mut after = before.clone();
    after.set(set);
    admit_labels(&after.labels)?;
    // Several groups would each grow for the same tasks.
    if after.metrics && !matches!(&*after.groups, [only] if !only.name.is_empty()) {
        return Err(Rejection::invalid(
            "mode",
            "a pool in metrics mode has exactly one Auto Scaling group",
        )
        .hint("name it with `--group NAME`, or use `--mode direct`"));
    }
    Ok(())
}

impl Transition<'_> {
    pub fn set_pool(&mut self, set: &SetPool) -> Outcome {
        let State {
            pools,
            deleted_pools,
            rules,
            ..
        } = &mut *self.state;
        let name = set.name.as_str();
        if set.removed {
            let stopped = pools
                .remove(name)
                .map(|pool| pool.stopped)
                .unwrap_or_default();
            if *rules >= Feature::DeletedPoolStops.since() && !stopped.is_empty() {
                deleted_pools.insert(
                    name.into(),
                    Pool {
                        stopped,
                        ..Pool::new()
                    },
                );
            }
        } else {
            // A new pool takes over the stops of a deleted one with its name.
            let stopped = deleted_pools
                .remove(name)
                .map(|pool| pool.stopped)
                .unwrap_or_default();
            pools
                .entry(name.into())
                .or_insert_with(|| Pool {
                    stopped,
                    ..Pool::by_rules(*rules)
                })
                .set(set);
            if let Some(limit) = &set.shared_limit {
                self.state.share_limit(name, limit);
            }
        }
        Outcome::Pool(set.name.clone())
    }

    pub fn start_machines(&mut self, start: &StartMachines) -> Outcome {
        let count = start.count.min(self.state.capacity_of_group(
            &start.pool,
            &start.group,
            &BTreeMap::new(),
        ));
        let State {
            pools,
            indexes,
            time_ms,
            next_machine,
            ..
        } = &mut *self.state;
        let Some(pool) = pools
            .get_mut(&*start.pool)
            .filter(|_| *next_machine == start.first)
        else {
            return Outcome::Count(0);
        };
        if start.job_id != 0 && count < start.count {
            return Outcome::Count(0);
        }
        let launch = Launch {
            first: start.first,
            count,
            job_id: start.job_id,
            zone: start.zone.clone(),
        };
        let launch = (start.job_id != 0).then(|| Arc::new(launch));
        let mut left = count;
        while left > 0 {
            let name: Arc<str> = format!("{}-{next_machine}", start.pool).into();
            *next_machine += 1;
            // A worker that no pool started may already have this name.
            if !indexes.workers.contains_key(&name) {
                let group = start.group.as_str().into();
                let launch = launch.clone();
                let jobs = start
                    .purposes
                    .get((count - left) as usize)
                    .into_iter()
                    .flat_map(|purpose| &purpose.job_ids);
                let purpose = jobs.take(PURPOSE_JOBS).copied().collect();
                pool.machines.insert(
                    name,
                    Machine {
                        since_ms: *time_ms,
                        group,
                        launch,
                        purpose,
                        ..Machine::default()
                    },
                );
                left -= 1;
            }
        }
        Outcome::Count(count)
    }

    /// Links a joining worker to its pool's machine, if any. Returns whether that machine is retired.
    pub(super) fn join_machine(&mut self, descriptor: &WorkerDescriptor) -> bool {
        if let Some(deleted) = self.state.deleted_pools.get(&*descriptor.pool) {
            return deleted.stopped.contains_key(descriptor.pool_machine());
        }
        let State {
            pools,
            indexes,
            sessions,
            time_ms,
            next_machine,
            rules,
            ..
        } = &mut *self.state;
        let Some(pool) = pools.get_mut(&*descriptor.pool) else {
            return false;
        };
        let known = pool.machine_of(descriptor);
        let name = known.as_deref().unwrap_or(descriptor.pool_machine());
        let number = name
            .rsplit_once('-')
            .filter(|(of, _)| *of == descriptor.pool)
            .and_then(|(_, number)| number.parse().ok());
        let is_late =
            descriptor.names_machine() && number.is_some_and(|number: u64| number < *next_machine);
        if is_late && !pool.machines.contains_key(name) {
            // The machine came up after it was stopped and forgotten, so it must be stopped again.
            pool.stopped.remove(name);
            pool.machines.insert(
                name.into(),
                Machine {
                    since_ms: *time_ms,
                    retired: true,
                    ..Machine::default()
                },
            );
        }
        let Some(machine) = pool.machines.get_mut(name) else {
            return false;
        };
        let holder = machine
            .worker
            .as_ref()
            .filter(|holder| **holder != descriptor.worker);
        let holder = holder.and_then(|holder| sessions.get(indexes.workers.get(holder)?));
        let is_retired = machine.retired;
        // If two workers claim one machine, the first keeps it.
        if holder.is_none_or(|holder| !machine.has(name, &holder.descriptor)) {
            machine.worker = Some(descriptor.worker.clone());
            pool.learn(name, descriptor, *time_ms, *rules);
        }
        is_retired
    }

    /// Records the worker name that the fleet reports for a machine, or adds a machine that was never requested: an
    /// Auto Scaling group may replace a machine by itself.
    pub fn name_machine(&mut self, named: &NameMachine) -> Outcome {
        let State {
            pools,
            indexes,
            sessions,
            time_ms,
            next_machine,
            rules,
            ..
        } = &mut *self.state;
        let Some(pool) = pools.get_mut(&*named.pool) else {
            return Outcome::Count(0);
        };
        let worker: Arc<str> = named.worker.as_str().into();
        let is_it = |machine: &Machine| {
            machine.worker.as_ref() == Some(&worker) && !machine.group.is_empty()
        };
        let known = pool
            .machines
            .iter()
            .find(|(_, machine)| is_it(machine))
            .map(|(name, _)| name.clone());
        let name: Arc<str> = if !named.machine.is_empty() {
            named.machine.as_str().into()
        } else if known.is_some() || pool.machines.len() >= limits::MACHINES as usize {
            return Outcome::Count(0);
        } else {
            *next_machine += 1;
            let name: Arc<str> = format!("{}-{}", named.pool, *next_machine - 1).into();
            let group = named.group.as_str().into();
            pool.machines.insert(
                name.clone(),
                Machine {
                    since_ms: *time_ms,
                    group,
                    ..Machine::default()
                },
            );
            name
        };
        if !pool.machines.contains_key(&name) || known.as_ref() == Some(&name) {
            return Outcome::Count(0);
        }
        // The machine may have been discovered before its start was confirmed; the two records are merged.
        let found = known
            .and_then(|known| pool.machines.remove(&known))
            .unwrap_or_default();
        let machine = pool.machines.get_mut(&name).expect("it is there");
        machine.worker = Some(worker.clone());
        machine.joined |= found.joined;
        machine.retired |= found.retired;
        let session = indexes.workers.get(&worker).and_then(|id| sessions.get(id));
        if let Some(descriptor) = session
            .map(|session| session.descriptor.clone())
            .filter(|descriptor| descriptor.pool == named.pool)
        {
            pool.learn(&name, &descriptor, *time_ms, *rules);
        }
        Outcome::Count(1)
    }

    /// Retires a machine unless it holds leases or publications, which it may have got since the leader decided.
    pub fn retire_machine(&mut self, retire: &RetireMachine) -> Outcome {
        let name = &*retire.machine;
        let known = pool_of(name).and_then(|pool| self.state.pools.get(pool)?.machines.get(name));
        let Some(known) = known.filter(|machine| !machine.retired) else {
            return Outcome::Count(0);
        };
        let id = self.state.session_on(name, known);
        if let Some((id, session)) = id.and_then(|id| Some((id, self.state.sessions.get_mut(&id)?)))
        {
            if !session.holds.leases.is_empty() || !session.holds.publications.is_empty() {
                return Outcome::Count(0);
            }
            session.draining = Some(Arc::from(cut(&retire.reason, limits::REASON_BYTES)));
            let silent = session.silent_since_ms.is_some();
            self.events.push(Event::SessionChanged {
                session: id,
                silent,
                draining: true,
            });
        }
        let pool = pool_of(name)
            .and_then(|pool| self.state.pools.get_mut(pool))
            .expect("it was found");
        pool.machines.get_mut(name).expect("it was found").retired = true;
        Outcome::Count(1)
    }

    pub fn forget_machine(&mut self, forget: &ForgetMachine) -> Outcome {
        let name = &*forget.machine;
        if forget.confirmed {
            let State {
                pools,
                deleted_pools,
                ..
            } = &mut *self.state;
            let pool = pool_of(name).unwrap_or_default();
            let known = pools.get_mut(pool).or_else(|| deleted_pools.get_mut(pool));
            let stopped = known.and_then(|known| known.stopped.remove(name));
            if deleted_pools
                .get(pool)
                .is_some_and(|deleted| deleted.stopped.is_empty())
            {
                deleted_pools.remove(pool);
            }
            return Outcome::Count(stopped.is_some().into());
        }
        let known = pool_of(name).and_then(|pool| self.state.pools.get(pool)?.machines.get(name));
        let Some(known) = known.filter(|machine| machine.retired) else {
            return Outcome::Count(0);
        };
        let session = self.state.session_on(name, known);
        let is_in_doubt = known.group.is_empty() && self.state.has(Feature::PoolLabels);
        let pool = pool_of(name)
            .and_then(|pool| self.state.pools.get_mut(pool))
            .expect("it was found");
        if is_in_doubt {
            if pool.stopped.len() >= limits::MACHINES as usize {
                return Outcome::Count(0);
            }
            pool.stopped.insert(name.into(), self.state.time_ms);
        }
        pool.machines.remove(name);
        if let Some(id) = session {
            self.end_session(
                id,
                SessionEnd::Expired("its machine was stopped".to_owned()),
            );
        }
        Outcome::Count(1)
    }
}
