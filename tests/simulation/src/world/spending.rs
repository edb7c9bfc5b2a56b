//! Priced pools, budgets, cost limits, nested submits and job definitions, which some seeds add to the mixed workload.

use proto::{
    internal::{CallRequest, TaskCall, call_request::Request},
    v1::{
        BudgetPeriod, Capacity, DeleteBudgetRequest, DeregisterDefinitionRequest, JobSpec,
        MachinePrice, PoolSettings, RegisterDefinitionRequest, SetBudgetRequest, SetJobRequest,
        SetPoolRequest, ShareDefinitionRequest, SharedLimit, SubmitJobRequest,
    },
};
use scheduler::{JobFilter, State};

use super::World;
use crate::{
    client::{QUEUES, prost_duration},
    features::sleeper,
    oracle::{MAX_COST_LABEL, PARENT_LABEL, SHARED_CPUS},
    plant::Plant,
    random::Random,
    worker::INSTANCE_TYPE,
};

/// The hourly price, in millionths, at which a machine costs one [`UNIT_NANOS`] a second.
pub(crate) const PRICE: u64 = 3_600_000_000;
pub(crate) const UNIT_NANOS: u64 = 1_000_000_000;
/// Each pool's name, most machines and CPUs. The first only gives the fixed workers a price.
const POOLS: [(&str, u32, u64); 3] = [("local", 0, 3), ("small", 2, 2), ("large", 1, 4)];

/// Every fourth seed has spending. With a planted bug, all have it if the bug needs it, and otherwise none.
pub(super) fn is_in(seed: u64, plant: Option<Plant>) -> bool {
    plant.map_or(seed % 4 == 2, Plant::needs_spending)
}

impl World {
    /// Changes or replaces the operation that a client has just made up.
    pub(super) fn add_spending(&mut self, client: usize) {
        let Some(operation) = self.clients[client]
            .operation
            .as_mut()
            .filter(|_| self.has_spending)
        else {
            return;
        };
        let state = &self.oracle.state;
        let random = &mut self.random;
        let request_id = format!("spending-{client}-{}", operation.number);
        match &mut operation.request {
            Request::SubmitJob(SubmitJobRequest {
                spec: Some(spec), ..
            }) => {
                spec.sequential = spec.array.is_some() && random.chance(200);
                if !spec.at_most_once && random.chance(300) {
                    spec.max_cost_nanos = random.between(1, 2 * UNIT_NANOS);
                    spec.labels
                        .insert(MAX_COST_LABEL.to_owned(), spec.max_cost_nanos.to_string());
                }
            }
            Request::SetJob(set) => {
                set.max_cost_nanos = random.chance(500).then(|| random.below(5) * UNIT_NANOS)
            }
            Request::GetJob(_) => match random.below(20) {
                0 | 1 => operation.request = pool_request(request_id, state, random),
                2..5 => operation.request = budget_request(request_id, state, random),
                5..8 => operation.request = definition_request(request_id, client, random),
                _ => {}
            },
            _ => {}
        }
    }

    /// Now and then lets a running task submit a job. After the faults, lifts all limits so that every job can end.
    pub(super) fn drive_spending(&mut self) {
        if !self.has_spending || !self.random.chance(150) {
            return;
        }
        if !self.peaceful {
            return self.submit_child();
        }
        for budget in self.oracle.state.budgets() {
            self.send(
                None,
                Request::DeleteBudget(DeleteBudgetRequest {
                    name: budget.name,
                    ..Default::default()
                }),
            );
        }
        for job in self
            .oracle
            .state
            .jobs(&JobFilter::default(), None, 1_000)
            .jobs
            .iter()
            .filter(|job| job.held)
        {
            let lift = SetJobRequest {
                job_id: job.id,
                max_cost_nanos: Some(0),
                ..SetJobRequest::default()
            };
            self.send(None, Request::SetJob(lift));
        }
    }

    fn submit_child(&mut self) {
        let workers = self.workers.iter().enumerate();
        let running: Vec<_> = workers
            .flat_map(|(at, worker)| worker.processes.keys().map(move |key| (at, *key)))
            .collect();
        let Some(&(worker, parent)) =
            running.get(self.random.below(running.len().max(2) as u64) as usize)
        else {
            return;
        };
        let request_id = format!("child at {}", self.now_us);
        let spec = JobSpec {
            queue: QUEUES[self.random.below(3) as usize].to_owned(),
            labels: [(PARENT_LABEL.to_owned(), parent.to_string())].into(),
            ..sleeper(&request_id, self.random.between(1, 5))
        };
        let submit = Request::SubmitJob(SubmitJobRequest {
            spec: Some(spec.into()),
            request_id,
        });
        let request = Some(Box::new(CallRequest {
            request: Some(submit),
        }));
        self.send(
            Some(worker),
            Request::TaskCall(Box::new(TaskCall {
                attempt: Some(parent.into()),
                request,
            })),
        );
    }
}

fn pool_request(request_id: String, state: &State, random: &mut Random) -> Request {
    let missing = POOLS
        .into_iter()
        .find(|(name, ..)| state.pool(name).is_none());
    let (name, max, cpus) = missing.unwrap_or(POOLS[random.below(3) as usize]);
    let price = MachinePrice {
        instance_type: INSTANCE_TYPE.to_owned(),
        micros_an_hour: random.between(PRICE / 2, PRICE),
    };
    let time = Some(prost_duration(5_000));
    let settings = PoolSettings {
        max: Some(max),
        machine: Some(Capacity {
            cpu_milli: cpus * 1_000,
            memory_mib: 4_096,
            gpus: 0,
            scratch_gib: 10,
        }),
        prices: vec![price],
        shared_limit: (max > 0).then(|| SharedLimit {
            name: "all".to_owned(),
            max_cpus: Some(SHARED_CPUS),
        }),
        boot: time,
        idle: time,
        backlog: time,
        ..PoolSettings::default()
    };
    Request::SetPool(SetPoolRequest {
        request_id,
        name: name.to_owned(),
        settings: Some(settings),
        create: missing.is_some(),
    })
}

fn budget_request(request_id: String, state: &State, random: &mut Random) -> Request {
    let (owner, queue, most) = match random.below(3) {
        0 => (String::new(), "", 50),
        1 => (String::new(), QUEUES[random.below(2) as usize], 3),
        _ => (format!("client-{}", random.below(2)), "", 3),
    };
    let name = format!("budget-{owner}{queue}");
    if random.chance(100) {
        return Request::DeleteBudget(DeleteBudgetRequest { request_id, name });
    }
    let limit_nanos = Some(
        state.budget(&name).map_or(0, |budget| budget.spent_nanos)
            + random.below(most) * UNIT_NANOS,
    );
    let period = if random.chance(700) {
        BudgetPeriod::Day
    } else {
        BudgetPeriod::Month
    }
    .into();
    Request::SetBudget(SetBudgetRequest {
        request_id,
        name,
        owner,
        queue: queue.to_owned(),
        period,
        limit_nanos,
    })
}

fn definition_request(request_id: String, client: usize, random: &mut Random) -> Request {
    let name = format!("step-{}", random.below(2));
    let revision = random.below(4) as u32;
    let owner = String::new();
    match random.below(5) {
        0 => Request::DeregisterDefinition(DeregisterDefinitionRequest {
            request_id,
            name,
            revision,
            owner,
        }),
        1 => Request::ShareDefinition(ShareDefinitionRequest {
            request_id,
            name,
            revision,
            owner,
            shared: random.chance(600),
        }),
        _ => {
            // There are few ids, so that many registrations repeat an earlier one.
            let request_id = format!("{name}-{client}-{revision}");
            Request::RegisterDefinition(RegisterDefinitionRequest {
                body: request_id.clone().into(),
                request_id,
                name,
            })
        }
    }
}
