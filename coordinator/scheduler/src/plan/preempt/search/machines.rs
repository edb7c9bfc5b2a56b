//! The choice of the machines that are cheapest to empty, so that a shared limit allows those of a claimant.

use std::collections::BTreeSet;

use super::{CapacityRequest, EvictionCost, FoundCapacity, Offer, Search, Trial};
use crate::plan::reservations::{BlockedSite, Obstacle};

/// The evictions after which a claimant can get its machines in one site.
#[derive(Debug)]
pub(in crate::plan::preempt) struct FoundMachines {
    /// The victims, and the existing workers that take nodes. With a `later_ms`, some victims are protected until then.
    pub capacity: FoundCapacity,
    /// The positions of the workers whose machines are to stop.
    pub displaced: Vec<usize>,
    cost: Option<EvictionCost>,
}

impl FoundMachines {
    /// A sort key that puts the least harm first.
    pub fn harm(&self) -> impl Ord + use<> {
        (self.cost, self.capacity.attempts)
    }
}

impl<'s> Search<'s> {
    /// Chooses the machines that make way for a claimant, and their victims, protected or not. `None` if no machine is in
    /// the way, or too few can be emptied. The search doesn't remember the choice.
    pub fn for_machines(
        &self,
        request: &CapacityRequest,
        site: &BlockedSite,
    ) -> Option<FoundMachines> {
        let nodes = site.excess_cpu_milli.len();
        let mut trial = self.place_nodes(request, &site.workers, nodes);
        let workers = trial.workers.clone();

        let excess_cpu_milli = (*site.excess_cpu_milli.get(workers.len())?)?;
        if excess_cpu_milli == 0 {
            return None;
        }

        let obstacles = self.choose_obstacles(trial.clone(), request, site, excess_cpu_milli)?;
        for obstacle in &obstacles {
            self.vacate(&mut trial, request, obstacle)?;
        }

        let cost = self.worst_cost(&trial.victims);
        let capacity = FoundCapacity {
            workers,
            victims: self.keys(&trial.victims),
            attempts: self.attempts(&trial.victims),
            later_ms: self.protected_until_ms(cost),
        };
        Some(FoundMachines {
            capacity,
            displaced: obstacles.iter().map(|obstacle| obstacle.worker).collect(),
            cost,
        })
    }

    /// The cheapest obstacles that free the CPUs which are `needed`, without those that the others make unnecessary.
    fn choose_obstacles<'o>(
        &self,
        mut trial: Trial<'s>,
        request: &CapacityRequest,
        site: &BlockedSite<'o>,
        needed_cpu_milli: u64,
    ) -> Option<Vec<Obstacle<'o>>> {
        let mut spare_machines = site.spare_machines.clone();
        let mut taken = Vec::new();
        let mut freed_cpu_milli = 0;

        for obstacle in self.by_harm(&mut trial, request, &site.obstacles, needed_cpu_milli) {
            if freed_cpu_milli >= needed_cpu_milli {
                break;
            }

            let spare = spare_machines.entry(obstacle.pool).or_default();
            if *spare > 0 && self.vacate(&mut trial, request, &obstacle).is_some() {
                *spare -= 1;
                freed_cpu_milli += obstacle.cpu_milli;
                taken.push(obstacle);
            }
        }

        let mut surplus_cpu_milli = freed_cpu_milli.checked_sub(needed_cpu_milli)?;
        let mut needless = BTreeSet::new();
        for obstacle in taken.iter().rev() {
            if obstacle.cpu_milli <= surplus_cpu_milli {
                surplus_cpu_milli -= obstacle.cpu_milli;
                needless.insert(obstacle.worker);
            }
        }

        taken.retain(|obstacle| !needless.contains(&obstacle.worker));
        Some(taken)
    }

    /// The obstacles that could be emptied: by their worst victim, then by their victims for each useful CPU, then by age.
    fn by_harm<'o>(
        &self,
        trial: &mut Trial<'s>,
        request: &CapacityRequest,
        obstacles: &[Obstacle<'o>],
        needed_cpu_milli: u64,
    ) -> Vec<Obstacle<'o>> {
        let mut ranked = Vec::new();
        for obstacle in obstacles {
            let Some(offer) = self.offer_of_whole(trial, request, obstacle) else {
                continue;
            };

            let useful_cpu_milli = obstacle.cpu_milli.min(needed_cpu_milli);
            let density = offer.attempts as u64 * 1_000_000_000 / useful_cpu_milli;
            ranked.push(((offer.cost, density, offer.victims), *obstacle));
        }

        ranked.sort_by(|(one, _), (other, _)| one.cmp(other));
        ranked.into_iter().map(|(_, obstacle)| obstacle).collect()
    }

    /// Adds all tasks of an obstacle to a trial's victims. `None` if one of them must be spared.
    fn vacate(
        &self,
        trial: &mut Trial<'s>,
        request: &CapacityRequest,
        obstacle: &Obstacle,
    ) -> Option<()> {
        let offer = self.offer_of_whole(trial, request, obstacle)?;
        self.accept(trial, &request.for_whole(obstacle), offer);
        Some(())
    }

    fn offer_of_whole(
        &self,
        trial: &mut Trial<'s>,
        request: &CapacityRequest,
        obstacle: &Obstacle,
    ) -> Option<Offer> {
        let whole = request.for_whole(obstacle);
        self.offer(&mut trial.selection, &whole, obstacle.worker)
    }
}

impl CapacityRequest<'_> {
    /// The same claimant's request for all capacity of an obstacle.
    fn for_whole(&self, obstacle: &Obstacle) -> Self {
        Self {
            shape: obstacle.capacity,
            ..*self
        }
    }
}
