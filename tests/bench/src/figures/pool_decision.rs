//! `pool_decision_ms`: what a pool's decision costs the leader with a million queued tasks.

use std::time::Instant;

use anyhow::ensure;
use bytes::Bytes;
use coordinator_core::{Core, Effect, Input, Settings};
use proto::{
    internal::{
        Command, Entry, JobSubmission, RaiseRules, SetPool, SubmitJobs, command::Command as C,
    },
    v1::{Capacity, IndexRange, Resources},
};
use scheduler::{NEWEST_RULES, State, limits};

use super::milliseconds;
use crate::figure::{Bar, Figure, median};

/// The figure's name and bounds.
pub const DECISION: Bar = Bar::at_most("pool_decision_ms", "ms", 5.0, 2.0);

const TASKS: u64 = 1_000_000;
const MACHINES: u32 = 1_000;
const ROUNDS: usize = 21;
/// Batches of a round, a second apart, so that each looks at the pool.
const BATCHES: u64 = 5;

/// The tasks are one job, a thousand, or a million. The case with the highest median counts.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    let mut worst = vec![0.0];
    for jobs in [1, 1_000, TASKS] {
        let (index, state) = queued(jobs);
        let rounds = (0..ROUNDS)
            .map(|_| longest_batch(index, state.clone()))
            .collect::<anyhow::Result<Vec<f64>>>()?;
        if median(rounds.clone()) > median(worst.clone()) {
            worst = rounds;
        }
    }
    Ok(vec![DECISION.measured(&worst)])
}

/// The longest end of a batch of a leader's core, while its pool grows from nothing and its machines boot.
fn longest_batch(mut index: u64, state: State) -> anyhow::Result<f64> {
    let mut core = Core::new(Settings::new("bench".to_owned(), 1), index, state);
    core.step(
        Input::Role {
            term: 1,
            leading: true,
        },
        0,
        0,
    );
    let mut proposed = vec![Bytes::new()];
    let mut longest = 0.0;
    for now_ms in (1..=BATCHES).map(|batch| batch * 1_000) {
        for data in proposed.drain(..) {
            index += 1;
            core.step(
                Input::Committed {
                    index,
                    term: 1,
                    data,
                },
                now_ms,
                now_ms as i64,
            );
        }
        let began = Instant::now();
        let outputs = core.flush(now_ms, now_ms as i64);
        longest = milliseconds(began.elapsed()).max(longest);
        for output in outputs {
            if let Effect::Propose { data, .. } = output {
                proposed.push(data);
            }
        }
    }
    let machines = core.state().machines("cpu").len();
    ensure!(
        machines >= 100,
        "the pool has asked for {machines} machines only"
    );
    Ok(longest)
}

/// A state with an empty pool and the tasks in so many jobs, and the index of its last entry.
fn queued(jobs: u64) -> (u64, State) {
    let raises = (2..=NEWEST_RULES).map(|version| {
        C::RaiseRules(RaiseRules {
            version,
            keeps_job_syntax: false,
        })
    });
    let machine = Some(Capacity {
        cpu_milli: 16_000,
        ..Capacity::default()
    });
    let pool = SetPool {
        name: "cpu".to_owned(),
        max: Some(MACHINES),
        machine,
        create: true,
        ..SetPool::default()
    };
    let job = |number: u64| JobSubmission {
        resources: Some(Resources {
            cpu_milli: 1_000 << (number % 3),
            ..Resources::default()
        }),
        ranges: vec![IndexRange {
            first: 1,
            last: TASKS / jobs,
            step: 1,
        }],
        is_array: true,
        ..JobSubmission::default()
    };
    let submits = (0..jobs).step_by(limits::JOBS_IN_A_SUBMIT).map(|first| {
        let jobs = (first..jobs)
            .take(limits::JOBS_IN_A_SUBMIT)
            .map(job)
            .collect();
        C::SubmitJobs(SubmitJobs {
            jobs,
            ..SubmitJobs::default()
        })
    });
    let mut state = State::new();
    let mut index = 0;
    for command in raises.chain([C::SetPool(pool)]).chain(submits) {
        index += 1;
        let entry = Entry {
            commands: vec![Command {
                command: Some(command),
            }],
            ..Entry::default()
        };
        let applied = state.apply(index, &entry);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
    }
    (index, state)
}
