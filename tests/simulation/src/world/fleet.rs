//! A fleet whose machines are simulated workers.

use coordinator_core::{FleetDone, FleetHint, FleetOrder, FleetTask, Input};

use super::{Event, World};
use crate::worker::Worker;

const ZONES: [&str; 2] = ["a", "b"];

impl World {
    pub(super) fn order_fleet(&mut self, member: usize, orders: Vec<FleetOrder>) {
        let is_throttled =
            self.throttling_permille > 0 && self.random.chance(self.throttling_permille);

        let done = orders.into_iter().map(|order| {
            let known = self
                .workers
                .iter()
                .position(|worker| worker.name == order.machine);
            match (order.task, known) {
                (FleetTask::Start, None) if is_throttled => {
                    self.count("launch throttled");
                    let renames = order.zone.is_empty() && self.figures.launches % 2 == 1;
                    let hint = if renames {
                        FleetHint::Rename
                    } else {
                        FleetHint::Retry
                    };
                    return FleetDone {
                        order,
                        result: Err("too many requests".to_owned()),
                        hint: Some(hint),
                        zones: Vec::new(),
                    };
                }
                (FleetTask::Start, None) if self.sold_out_pools.contains(&order.pool) => {
                    self.count("pool sold out");
                    return FleetDone {
                        order,
                        result: Err("sold out".to_owned()),
                        hint: None,
                        zones: Vec::new(),
                    };
                }
                (FleetTask::Start, None) => match &self.refused_group {
                    Some((group, hint)) if *group == order.group => {
                        return FleetDone {
                            order,
                            result: Err("refused".to_owned()),
                            hint: hint.clone(),
                            zones: Vec::new(),
                        };
                    }
                    _ => self.launch(&order),
                },
                (FleetTask::Stop, Some(worker)) => {
                    self.lose_machine(worker);
                    self.workers[worker].is_off = true;
                }
                _ => {}
            }
            FleetDone {
                order,
                result: Ok(Vec::new()),
                hint: None,
                zones: ZONES.map(str::to_owned).into(),
            }
        });
        let input = Box::new(Input::Fleet(done.collect()));
        let boot = self.members[member].boot;
        let delay_us = self.random.skewed(500_000);
        self.after(
            delay_us,
            Event::Answer {
                member,
                boot,
                input,
            },
        );
    }

    fn launch(&mut self, order: &FleetOrder) {
        let worker = self.workers.len();
        let zone = ZONES
            .into_iter()
            .find(|zone| *zone == order.zone)
            .or(Some(ZONES[worker % 2]));
        let name = order.machine.clone();
        let pool = Some(order.pool.clone());
        let capacity = order.capacity;
        self.workers.push(Worker {
            name,
            pool,
            capacity,
            zone,
            ..Worker::new(worker, 0, 0)
        });
        self.watch.add_worker();
        self.figures.launches += 1;
        let boot_us = self.random.between(3_000_000, 6_000_000);
        self.after(boot_us, Event::RestartAgent { worker });
    }
}
