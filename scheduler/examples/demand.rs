//! Measures what a pool's decision costs the leader with a million queued tasks, in jobs of several sizes.

use std::{collections::BTreeSet, hint::black_box, time::Instant};

use proto::{
    internal::{Command, Entry, JobSubmission, RaiseRules, SetPool, SubmitJobs, command::Command as C},
    v1::{Capacity, IndexRange, Resources},
};
use scheduler::{NEWEST_RULES, State, limits};

const TASKS: u64 = 1_000_000;

fn main() {
    for jobs in [1, 1_000, TASKS] {
        let state = queued(jobs);
        let mut times = [(); 101].map(|()| {
            let began = Instant::now();
            black_box((state.demand(&BTreeSet::new(), "cpu", "", 500), state.work_for_a_machine("cpu", "", 0)));
            began.elapsed()
        });
        times.sort_unstable();
        println!("{jobs:>7} jobs: median {:.2?}, fastest {:.2?}", times[50], times[0]);
    }
}

fn queued(jobs: u64) -> State {
    let raises = (2..=NEWEST_RULES).map(|version| C::RaiseRules(RaiseRules { version }));
    let machine = Some(Capacity { cpu_milli: 16_000, ..Capacity::default() });
    let pool = SetPool { name: "cpu".to_owned(), max: Some(500), machine, create: true, ..SetPool::default() };
    let job = |number: u64| JobSubmission {
        resources: Some(Resources { cpu_milli: 1_000 << (number % 3), ..Resources::default() }),
        ranges: vec![IndexRange { first: 1, last: TASKS / jobs, step: 1 }],
        is_array: true,
        ..JobSubmission::default()
    };
    let submits = (0..jobs).step_by(limits::JOBS_IN_A_SUBMIT).map(|first| {
        let jobs = (first..jobs).take(limits::JOBS_IN_A_SUBMIT).map(job).collect();
        C::SubmitJobs(SubmitJobs { jobs, ..SubmitJobs::default() })
    });
    let mut state = State::new();
    for (index, command) in (1..).zip(raises.chain([C::SetPool(pool)]).chain(submits)) {
        let entry = Entry { commands: vec![Command { command: Some(command) }], ..Entry::default() };
        let applied = state.apply(index, &entry);
        assert!(applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
    }
    state
}
