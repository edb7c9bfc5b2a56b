//! The storage of reservations before rules 9: one task for each queue, one multi-node job for each pool, and no age.
//! Reservations that have no place here last for one plan.

use std::{collections::BTreeMap, sync::Arc};

use proto::internal::{Reservation, Reserve, ReserveGang, command::Command, reserve};

use crate::State;

/// A queue's reservation for a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueReservation {
    pub job: u64,
    /// At least one.
    pub sessions: Box<[u64]>,
}

/// A pool's reservation for a multi-node job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GangReservation {
    pub job: u64,
    pub zone: Arc<str>,
    pub sessions: Vec<u64>,
}

impl State {
    pub(super) fn former_reservations(&self) -> Vec<Reservation> {
        let of = |job_id, sessions: &[u64]| Reservation {
            job_id,
            sessions: sessions.to_vec(),
            ..Default::default()
        };
        let gangs = self
            .gang_reservations
            .iter()
            .map(|(pool, kept)| Reservation {
                pool: pool.to_string(),
                zone: kept.zone.to_string(),
                ..of(kept.job, &kept.sessions)
            });
        let tasks = self
            .queues
            .values()
            .filter_map(|queue| queue.reservation.as_ref());
        gangs
            .chain(tasks.map(|kept| of(kept.job, &kept.sessions)))
            .collect()
    }

    /// Moves the reservations to their place under rules 9.
    pub(crate) fn migrate_reservations(&mut self) {
        self.former_reservations()
            .into_iter()
            .for_each(|former| self.add_reservation(former));
        self.gang_reservations.clear();
        for name in self.queues.keys().cloned().collect::<Vec<_>>() {
            self.queues[&name].reservation = None;
        }
    }

    pub(super) fn former_commands_for(&self, wanted: &[Reservation]) -> Vec<Command> {
        let mut tasks = BTreeMap::new();
        let mut gangs = BTreeMap::new();
        for one in wanted {
            let job = one.job_id;
            let mut sessions = one.sessions.clone();
            let settings = &self
                .jobs
                .get(job)
                .expect("a plan reserves for jobs")
                .settings;
            if settings.nodes() > 0 && !(one.pool.is_empty() && sessions.is_empty()) {
                sessions.retain(|id| self.sessions[id].descriptor.zone() == one.zone);
                gangs.entry(&*one.pool).or_insert(GangReservation {
                    job,
                    zone: one.zone.as_str().into(),
                    sessions,
                });
            } else if !sessions.is_empty() && one.grown.is_none() {
                tasks.entry(&*settings.queue).or_insert(QueueReservation {
                    job,
                    sessions: sessions.into(),
                });
            }
        }
        let changed = self
            .queues
            .iter()
            .filter(|(name, queue)| queue.reservation.as_ref() != tasks.get(&***name));
        let reservations = Vec::from_iter(changed.map(|(name, _)| {
            let (job_id, sessions) = tasks
                .get(&**name)
                .map(|one| (one.job, one.sessions.to_vec()))
                .unwrap_or_default();
            reserve::Reservation {
                queue: name.to_string(),
                job_id,
                sessions,
            }
        }));
        let released = self
            .gang_reservations
            .keys()
            .filter(|pool| !gangs.contains_key(&***pool));
        let released = released.map(|pool| ReserveGang {
            pool: pool.to_string(),
            ..ReserveGang::default()
        });
        let changed = gangs
            .iter()
            .filter(|(pool, one)| self.gang_reservations.get(**pool) != Some(*one));
        let changed = changed.map(|(pool, one)| ReserveGang {
            pool: (*pool).to_owned(),
            job_id: one.job,
            zone: one.zone.to_string(),
            sessions: one.sessions.clone(),
        });
        let of_tasks =
            (!reservations.is_empty()).then_some(Command::Reserve(Reserve { reservations }));
        released
            .chain(changed)
            .map(Command::ReserveGang)
            .chain(of_tasks)
            .collect()
    }
}
