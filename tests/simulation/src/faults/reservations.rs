//! Planted bugs in the handling of reserved room.

use proto::{
    internal::{
        ChangeReservations, CreateQueue, DrainWorker, Reservation, SetQueue, StartMachines,
        command::Command,
    },
    v1::{WaitReason, report_item::Item},
};
use scheduler::State;

use crate::{client::prost_duration, features::REQUEUE_EXIT, plant::Plant};

/// Changes a proposed command, or returns one that is to follow it.
pub(super) fn tamper(plant: Plant, command: &mut Command, state: &State) -> Option<Command> {
    let reservations = state.reservations();
    let holders = |session| {
        reservations
            .iter()
            .filter(move |one| one.sessions.contains(&session))
            .map(|one| one.job_id)
    };
    let tier = |job| Some(state.queue(state.whose(job)?.1)?.preemption?.tier);
    let is_limit_awaited = || {
        reservations
            .iter()
            .any(|one| is_in_limited_pool(one, state))
    };

    match (plant, command) {
        (Plant::ReservationUnyielding, Command::GrantTasks(grant)) => {
            grant
                .runs
                .retain(|run| holders(run.session).all(|holder| tier(holder) >= tier(run.job_id)));
        }
        (Plant::ParentIgnored, Command::GrantTasks(grant)) => {
            let is_nested = |job| {
                state
                    .spec(job)
                    .is_some_and(|spec| proto::parent::of(&spec).is_some())
            };
            grant.runs.retain(|run| {
                !is_nested(run.job_id) || holders(run.session).all(|holder| holder == run.job_id)
            });
        }
        (Plant::TurnKept, Command::WorkerReport(report)) => {
            let mut items = report.report.as_ref()?.items.iter();
            let end = items
                .find(|one| matches!(&one.item, Some(Item::Ended(end)) if end.exit_code == REQUEUE_EXIT as i32))?;
            let added = vec![Reservation {
                job_id: end.attempt?.job_id,
                ..Reservation::default()
            }];
            return Some(Command::ChangeReservations(ChangeReservations {
                added,
                ..Default::default()
            }));
        }
        (
            Plant::PatienceIgnored | Plant::PatienceLost,
            Command::CreateQueue(CreateQueue { settings, .. })
            | Command::SetQueue(SetQueue { settings, .. }),
        ) => {
            let patience_ms = if plant == Plant::PatienceLost {
                0
            } else {
                proto::limits::LONGEST_PATIENCE_MS
            };
            settings.as_mut()?.patience = Some(prost_duration(patience_ms));
        }
        (Plant::PatienceLost | Plant::PartsHoarded, Command::ChangeReservations(change)) => {
            return Some(dated(change, u64::MAX));
        }
        (Plant::PartsOvertaken, Command::ChangeReservations(change)) => {
            return Some(dated(change, 0));
        }
        (Plant::PartsOvertaken, Command::StartMachines(start)) => {
            let mut holders = reservations.iter().map(|one| one.job_id);
            if holders
                .any(|job| state.pools_for(job).contains(&start.pool) && is_at_limit(job, state))
            {
                start.count = 0;
            }
        }
        // Replacing a machine that makes way would starve a job, and end the seed before R6 is checked.
        (Plant::MachinesReplaced, Command::ForgetMachine(forget)) if !is_limit_awaited() => {
            let pool = state.pool_names().into_iter().find(|pool| {
                let machines = state.machines(pool);
                machines.iter().any(|one| one.name == forget.machine)
            })?;
            let first = state.next_machine();
            return Some(Command::StartMachines(StartMachines {
                pool,
                first,
                count: 1,
                ..Default::default()
            }));
        }
        (Plant::LimitDrained, Command::ChangeReservations(change)) => {
            let in_pool = change
                .added
                .iter()
                .find(|one| is_in_limited_pool(one, state))?;
            let session = state.session(*in_pool.sessions.first()?)?;
            return Some(Command::DrainWorker(DrainWorker {
                worker: session.worker,
                ..DrainWorker::default()
            }));
        }
        (Plant::LimitFrozen, Command::StartMachines(start))
            if is_limit_awaited() && start.job_id == 0 =>
        {
            start.count = 0;
        }
        _ => {}
    }
    None
}

/// The command that gives the reservations which a change adds another age.
fn dated(change: &ChangeReservations, since_ms: u64) -> Command {
    let added = change.added.iter().cloned();
    Command::ChangeReservations(ChangeReservations {
        moved: added.map(|one| Reservation { since_ms, ..one }).collect(),
        ..Default::default()
    })
}

fn is_at_limit(job: u64, state: &State) -> bool {
    let reasons = state.explain(job, None, &[]).unwrap_or_default().reasons;
    reasons.iter().any(|one| {
        matches!(
            one.reason(),
            WaitReason::Quota | WaitReason::QueueLimit | WaitReason::ResourcesLicense
        )
    })
}

fn is_in_limited_pool(reservation: &Reservation, state: &State) -> bool {
    let pool = state.pool(&reservation.pool);
    pool.is_some_and(|pool| pool.shared_limit.is_some())
}
