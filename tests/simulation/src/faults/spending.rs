//! The planted bugs of budgets, cost limits and job definitions.

use proto::{
    internal::{
        self, DeleteBudget, Entry, NameMachine, SetBudget, SetPool, StartMachines, command::Command,
    },
    v1::{Budget, JobSpec, ParentTask},
};
use scheduler::{Instruction, State};

use crate::plant::Plant;

/// Changes an entry as a planted bug would.
pub(super) fn tamper(plant: Plant, entry: &mut Entry, state: &State) {
    for command in entry
        .commands
        .iter_mut()
        .filter_map(|command| command.command.as_mut())
    {
        match (plant, command) {
            (Plant::MaxCostIgnored, Command::SubmitJobs(submit)) => submit
                .jobs
                .iter_mut()
                .for_each(|job| job.max_cost_nanos = 0),
            (Plant::ParentForged, Command::SubmitJobs(submit)) => {
                let parent = JobSpec {
                    parent: any_attempt(state),
                    ..JobSpec::default()
                }
                .encode_to_vec();
                submit
                    .jobs
                    .iter_mut()
                    .for_each(|job| job.spec = [&job.spec[..], &parent].concat().into());
            }
            (Plant::DefinitionDoubled, Command::RegisterDefinition(register)) => register
                .request
                .iter_mut()
                .for_each(|request| request.id.clear()),
            _ => {}
        }
    }
    // Log time stands still without a leader, so it has fallen behind the wall clock in a new leader's first entry.
    if (entry.wall_ms - state.wall_ms()) - (entry.time_ms as i64 - state.time_ms() as i64) > 500 {
        entry.commands.extend(
            after_failover(plant, state)
                .into_iter()
                .map(|one| internal::Command { command: Some(one) }),
        );
    }
}

/// Tells the log that the first machine of a request exists.
pub(super) fn name_unstarted_machine(start: &StartMachines) -> internal::Command {
    let machine = format!("{}-{}", start.pool, start.first);
    let name = NameMachine {
        pool: start.pool.clone(),
        group: start.group.clone(),
        worker: machine.clone(),
        machine,
    };

    internal::Command {
        command: Some(Command::NameMachine(name)),
    }
}

fn after_failover(plant: Plant, state: &State) -> Vec<Command> {
    let recreate = |Budget {
                        name,
                        owner,
                        queue,
                        period,
                        limit_nanos,
                        ..
                    }| {
        let delete = DeleteBudget {
            request: None,
            name: name.clone(),
        };
        let set = SetBudget {
            request: None,
            name,
            owner,
            queue,
            period,
            limit_nanos: Some(limit_nanos),
        };
        [Command::DeleteBudget(delete), Command::SetBudget(set)]
    };
    let double = |name: String| {
        let mut prices = state.pool(&name).unwrap_or_default().prices;
        prices
            .iter_mut()
            .for_each(|price| price.micros_an_hour *= 2);
        Command::SetPool(SetPool {
            name,
            prices,
            ..SetPool::default()
        })
    };
    match plant {
        Plant::SpendingLost => state.budgets().into_iter().flat_map(recreate).collect(),
        Plant::SpendingDoubled => state.pool_names().into_iter().map(double).collect(),
        _ => Vec::new(),
    }
}

fn any_attempt(state: &State) -> Option<ParentTask> {
    state
        .sessions()
        .flat_map(|session| state.instructions_of(session.id))
        .find_map(|instruction| {
            let Instruction::Grant { key, .. } = instruction else {
                return None;
            };
            Some(ParentTask {
                job_id: key.job_id,
                index: state.index_of(key.job_id, key.ordinal)?,
                attempt: key.attempt,
            })
        })
}
