//! The life of a pool's machine: it is requested, its worker joins, it is retired, and it is forgotten once it has stopped.

use std::{collections::BTreeMap, sync::Arc};

use proto::internal::{ForgetMachine, NameMachine, RetireMachine, StartMachines};

use crate::{
    Event, Feature, Outcome, State,
    apply::{Transition, cancel::cut},
    limits,
    resources::{
        pools::{Launch, Machine, PURPOSE_JOBS, pool_of},
        session::WorkerDescriptor,
    },
    state::outcome::SessionEnd,
};

impl Transition<'_> {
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
    pub(in crate::apply) fn join_machine(&mut self, descriptor: &WorkerDescriptor) -> bool {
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
