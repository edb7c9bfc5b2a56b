//! Properties of preemption on random grids, and the cases that are too long for a transcript.

mod grid;

use grid::{Grid, seconds};
use proptest::prelude::*;
use proto::{
    internal::{JobSubmission, Preempt, command::Command as C},
    v1::{Capacity, Cause, JobState, QueueSettings, Resources, WaitReason},
};
use scheduler::{Outcome, State};

use crate::commands::{array, plan_all};

const QUEUES: usize = 3;

fn queue() -> impl Strategy<Value = QueueSettings> {
    let guarantee = |most| prop::option::weighted(0.3, 1..=most);
    (
        -1..=1,
        prop::bool::weighted(0.7),
        0..3_i64,
        guarantee(3_u64),
        guarantee(6_u64),
        guarantee(2_u64),
    )
        .prop_map(
            |(tier, preemptible, min_run, guaranteed_running, cpus, guaranteed_gpus)| {
                QueueSettings {
                    tier: Some(tier),
                    preemptible: Some(preemptible),
                    min_run: seconds(min_run * 10),
                    guaranteed_running,
                    guaranteed_cpu_milli: cpus.map(|cpus| cpus * 1_000),
                    guaranteed_gpus,
                    ..QueueSettings::default()
                }
            },
        )
}

fn worker() -> impl Strategy<Value = Capacity> {
    (2..=6_u64, 0..=2_u32).prop_map(|(cpus, gpus)| Capacity {
        cpu_milli: cpus * 1_000,
        gpus,
        ..Capacity::default()
    })
}

/// An array, or a multi-node job.
fn job() -> impl Strategy<Value = JobSubmission> {
    (
        0..QUEUES,
        1..=4_u64,
        1..=3_u64,
        prop::bool::weighted(0.3),
        -1..=1,
        prop::bool::weighted(0.2),
    )
        .prop_map(
            |(queue, tasks, cpus, has_gpu, priority, is_multi_node)| JobSubmission {
                queue: format!("q{queue}"),
                resources: Some(Resources {
                    cpu_milli: cpus * 1_000,
                    gpus: has_gpu.into(),
                    ..Resources::default()
                }),
                priority,
                is_array: !is_multi_node,
                nodes: if is_multi_node { tasks as u32 } else { 0 },
                ready_time_ms: if is_multi_node { 86_400_000 } else { 0 },
                ..array(tasks, 0)
            },
        )
}

/// A grid whose jobs have arrived one by one, and have started where there was room.
fn busy_grid() -> impl Strategy<Value = Grid> {
    let parts = (
        prop::collection::vec(queue(), QUEUES),
        prop::collection::vec(worker(), 1..4),
        prop::collection::vec(job(), 2..9),
    );
    parts.prop_map(|(queues, workers, jobs)| {
        let mut grid = Grid::new();
        (0..)
            .zip(queues)
            .for_each(|(number, settings)| grid.create_queue(&format!("q{number}"), settings));
        workers.into_iter().for_each(|capacity| grid.join(capacity));
        for job in jobs {
            grid.submit(job);
            grid.apply_grants(&plan_all(&grid.state));
        }
        grid
    })
}

/// The number of tasks that get a claim if a command is applied to a copy of the grid.
fn claims_made(grid: &Grid, preempt: Preempt) -> u32 {
    match grid.clone().apply(C::Preempt(preempt)) {
        Outcome::Count(count) => count,
        outcome => panic!("{outcome:?}"),
    }
}

/// A queue's running tasks, CPUs and GPUs, each with its guarantee.
fn holdings(state: &State, name: &str) -> [(u64, u64); 3] {
    let guarantee = state.queue(name).unwrap().guarantee.unwrap();
    let used = state.uses_of(name).next().unwrap_or_default();
    [
        (used.running, guarantee.running),
        (used.cpu_milli, guarantee.cpu_milli),
        (used.gpus, guarantee.gpus),
    ]
}

proptest! {
    #[test]
    fn with_fixed_demand_evictions_stop_and_keep_every_guarantee(mut grid in busy_grid()) {
        let mut rounds = 0;
        while grid.plan() {
            rounds += 1;
            prop_assert!(rounds < 200, "still busy after {} evictions", grid.state.backlog().evictions);
            let before = grid.state.clone();
            grid.stop_victims();
            grid.state.check().unwrap();
            for name in (0..QUEUES).map(|number| format!("q{number}")) {
                for ((now, guarantee), (then, _)) in holdings(&grid.state, &name).into_iter().zip(holdings(&before, &name)) {
                    prop_assert!(now >= guarantee.min(then), "{name} fell from {then} to {now}, below {guarantee}");
                }
            }
        }
    }

    #[test]
    fn every_claim_is_valid_and_no_victim_could_have_been_spared(mut grid in busy_grid()) {
        for _ in 0..6 {
            let plan = plan_all(&grid.state);
            // A grant of the same plan may use up the guarantee that a claim relies on.
            if plan.grants.is_empty() && plan.gangs.is_empty() {
                let mut tasks = 0;
                for (position, claim) in plan.preempt.claims.iter().enumerate() {
                    let until_here = Preempt { claims: plan.preempt.claims[..=position].to_vec(), ..plan.preempt.clone() };
                    for spared in 0..claim.victims.len() {
                        let mut without = until_here.clone();
                        without.claims[position].victims.remove(spared);
                        prop_assert_eq!(claims_made(&grid, without), tasks, "victim {} of {:?}", spared, claim);
                    }
                    tasks += claim.sessions.len() as u32;
                    prop_assert_eq!(claims_made(&grid, until_here), tasks, "{:?}", claim);
                }
            }
            grid.plan();
            grid.stop_victims();
        }
    }

    #[test]
    fn explain_and_the_dry_run_agree_with_the_plan(mut grid in busy_grid(), last in job(), wait_s in 0..30_u64) {
        grid.hold_all();
        grid.pass(wait_s * 1_000);
        let dry_run = grid.state.plan_job(&last, &[]);
        let Some(id) = grid.submit(last) else { return Ok(()) };
        let plan = plan_all(&grid.state);
        if !plan.grants.is_empty() || !plan.gangs.is_empty() {
            return Ok(());
        }
        let said = |state: &State| {
            let reasons = state.explain(id, None, &[]).unwrap().reasons;
            reasons.into_iter().find(|one| one.reason() == WaitReason::Preempting).unwrap_or_default().detail
        };
        // A later time is the end of a reservation's patience.
        let wakes = plan.wake_ms.is_some_and(|wake_ms| wake_ms < proto::limits::PATIENCE_MS);
        let detail = said(&grid.state);
        let preempts = !plan.preempt.claims.is_empty();
        prop_assert_eq!(detail.contains("about to preempt"), preempts, "{}", detail);
        prop_assert_eq!(detail.contains("protected"), !preempts && wakes, "{}", detail);
        grid.plan();
        prop_assert_eq!(dry_run.victims, grid.victims().len() as u64);
        if preempts {
            prop_assert!(said(&grid.state).starts_with("preempting"), "{}", said(&grid.state));
        } else if wakes {
            // The protection ends when the explanation said it would.
            grid.plan();
            prop_assert!(!grid.victims().is_empty(), "{}", detail);
        }
    }
}

/// A preemptible queue `night`, a queue `urgent` that may evict its tasks, and one worker.
fn two_queues(cpus: u64) -> Grid {
    let mut grid = Grid::new();
    grid.create_queue(
        "night",
        QueueSettings {
            preemptible: Some(true),
            ..QueueSettings::default()
        },
    );
    grid.create_queue(
        "urgent",
        QueueSettings {
            tier: Some(1),
            ..QueueSettings::default()
        },
    );
    grid.join(Capacity {
        cpu_milli: cpus * 1_000,
        ..Capacity::default()
    });
    grid
}

fn in_queue(queue: &str, job: JobSubmission) -> JobSubmission {
    JobSubmission {
        queue: queue.to_owned(),
        ..job
    }
}

#[test]
fn a_task_without_retries_is_evicted_20_times_and_runs_longer_each_time() {
    let mut grid = two_queues(1);
    let victim = grid.submit(in_queue("night", array(1, 1_000))).unwrap();
    let mut minutes = Vec::new();
    for _ in 0..20 {
        grid.plan();
        let started_ms = grid.state.time_ms();
        let urgent = grid.submit(in_queue("urgent", array(1, 1_000))).unwrap();
        while grid.victims().is_empty() {
            assert!(grid.plan());
        }
        minutes.push((grid.state.time_ms() - started_ms) / 60_000);
        grid.stop_victims();
        grid.plan();
        grid.end_job(urgent, Cause::ExitCode);
    }
    assert_eq!(minutes, [&[5, 10, 20, 40][..], &[60; 16]].concat());
    grid.plan();
    grid.end_job(victim, Cause::ExitCode);
    let job = grid.state.job(victim).unwrap();
    assert_eq!((job.state(), job.evictions), (JobState::Succeeded, 20));
}

#[test]
fn a_million_tiny_tasks_do_not_take_the_freed_capacity_even_under_a_new_leader() {
    let mut grid = two_queues(4);
    grid.submit(in_queue("night", array(4, 1_000)));
    grid.plan();
    grid.pass(300_000);
    let large = grid.submit(in_queue("urgent", array(1, 4_000))).unwrap();
    grid.plan();
    // Not even a queue that comes first by its fair share gets the room.
    grid.create_queue(
        "first",
        QueueSettings {
            tier: Some(1),
            preempt_after: seconds(3_600),
            ..Default::default()
        },
    );
    let tiny = grid.submit(in_queue("first", array(1_000_000, 1))).unwrap();
    let victims = grid.victims();
    assert_eq!(victims.len(), 4);
    for (session, key) in victims {
        assert!(plan_all(&grid.state).grants.is_empty());
        grid.end(session, key, Cause::Preempted);
        grid.state = State::decode(grid.state.encode()).unwrap();
    }
    grid.plan();
    let state = |id| grid.state.job(id).unwrap().state();
    assert_eq!(
        (state(large), state(tiny)),
        (JobState::Running, JobState::Queued)
    );
}

#[test]
fn a_queue_has_256_claims_at_a_time() {
    let mut grid = two_queues(300);
    grid.submit(in_queue("night", array(300, 1_000)));
    grid.plan();
    grid.pass(300_000);
    grid.submit(in_queue("urgent", array(300, 1_000)));
    for victims in [256, 44] {
        while grid.victims().is_empty() {
            assert!(grid.plan());
        }
        assert_eq!(plan_all(&grid.state).preempt, Preempt::default());
        assert_eq!(grid.victims().len(), victims);
        grid.stop_victims();
    }
}
