//! Carries out a reservation under a shared limit once it waits for no more tasks: the reserved machines stop, and their CPUs
//! are kept for the job's own.

use super::{LaunchOption, Survey};
use crate::plan::{
    WantedLaunch,
    reservations::{Contender, LimitRoom, PlannedReservation},
};

/// The machines to start for a reservation that waits for no more tasks, if their pool has a shared limit.
pub(super) fn ready_room<'r>(reservation: &'r PlannedReservation) -> Option<&'r LimitRoom> {
    let room = reservation.choice.limit_room.as_ref()?;
    (!reservation.choice.awaits_tasks && room.machines > 0).then_some(room)
}

/// The machines to start for a reservation that waits only for evicted tasks. No pool may grow into their CPUs meanwhile.
pub(super) fn room_being_cleared<'r>(reservation: &'r PlannedReservation) -> Option<&'r LimitRoom> {
    let choice = &reservation.choice;
    let room = choice.limit_room.as_ref()?;
    (choice.is_clearing && choice.awaits_tasks).then_some(room)
}

impl<'s> Survey<'s> {
    /// Finds the first reservation of a job that needs a certain zone, in which no pool has a worker for it. Plans keep it up
    /// from then on.
    pub(super) fn reserve_in_offered_zone(
        &mut self,
        job: &Contender<'s>,
        options: &[LaunchOption<'s>],
    ) {
        for LaunchOption { source, .. } in options {
            if self.demand.new_reservation.is_some() {
                return;
            }

            let in_any_zone = source.pool.next_worker(&source.offer.pool, source.group);
            let needs_zone = job.requirements.shape_on(&in_any_zone).is_none();
            if needs_zone {
                self.demand.new_reservation =
                    self.planner.reservation_behind_limit(*job, source.site());
            }
        }
    }

    /// The turn of a single task that has reserved room under a shared limit.
    pub(super) fn serve_task(&mut self, id: u64) {
        let Some(reservation) = self.planner.reservation_of(id).cloned() else {
            return;
        };
        self.spare_reserved_sessions(Some(&reservation));

        if let Some(room) = room_being_cleared(&reservation) {
            self.hold_room(&reservation.holder, room);
            return;
        }
        let Some(room) = ready_room(&reservation) else {
            return;
        };
        if self.exceeds_limit(room) {
            return self.clear_limit(&reservation.holder, room);
        }

        let yields = self.hold_room(&reservation.holder, room);
        self.demand.launches.push(WantedLaunch {
            job: id,
            pool: room.pool.to_string(),
            group: room.group.to_string(),
            zone: String::new(),
            count: room.machines,
            yields,
        });
    }

    /// Whether the limit has too few CPUs for a room's machines, beside those that earlier jobs need.
    pub(super) fn exceeds_limit(&self, room: &LimitRoom) -> bool {
        let pool = &self.planner.state.pools[&room.pool];
        let machine_cpu_milli = pool.group(&room.group).map_or(0, |group| group.cpu_milli());
        let needed_cpu_milli = machine_cpu_milli * u64::from(room.machines);

        self.capacity.used_cpu_milli(pool) + needed_cpu_milli > pool.limit_cpu_milli()
    }

    /// Has the reserved machines stopped, and keeps the CPUs that they free.
    pub(super) fn clear_limit(&mut self, job: &Contender, room: &LimitRoom) {
        let state = self.planner.state;

        for id in &room.displaced {
            let descriptor = &state.sessions[id].descriptor;
            if let Some(pool) = state.pools.get(&*descriptor.pool)
                && let Some(machine) = pool.machine_of(descriptor)
            {
                self.demand.displaced.push((machine.to_string(), job.job));
            }
        }

        self.hold_room(job, room);
    }

    /// Keeps the capacity for a room's machines from later jobs. Returns whether it yields to tasks, because one that comes
    /// before the job could use a machine under the same limit.
    pub(super) fn hold_room(&mut self, job: &Contender, room: &LimitRoom) -> bool {
        let pools = &self.planner.state.pools;
        let Some((name, pool)) = pools.get_key_value(&room.pool) else {
            return false;
        };
        if let Some(group) = pool.group(&room.group) {
            self.capacity.take(name, pool, group, room.machines);
        }

        let yields = self.sources.iter().any(|source| {
            source.pool.limit_name() == pool.limit_name() && self.is_overtaken(job, source)
        });
        if !yields {
            *self.demand.held.entry(name.to_string()).or_default() += room.machines;
        }
        yields
    }
}
