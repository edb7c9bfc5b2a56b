//! Traces are read and played, and pools hold on bad days.
#![allow(clippy::unwrap_used)]

use pool_sim::{Job, Outcome, Policy, PoolTerms, Terms, Trace, play, play_observed, storm};
use proto::v1::Capacity;

const HEADER: &str = "submit_seconds,tasks,cpus,memory_mib,seconds";

/// Up to ten machines of two cpus, that start in a minute and go after five.
fn pool() -> PoolTerms {
    let machine = Capacity {
        cpu_milli: 2_000,
        memory_mib: 4_096,
        ..Capacity::default()
    };
    PoolTerms {
        idle_ms: Some(300_000),
        backlog_ms: Some(0),
        ..PoolTerms::new("pool", 10, machine)
    }
}

fn terms() -> Terms {
    Terms {
        seed: 7,
        ..Terms::of(vec![pool()])
    }
}

fn trace(rows: &str) -> Trace {
    Trace::read(format!("{HEADER}\n{rows}").as_bytes()).unwrap()
}

fn played(rows: &str, policy: Policy) -> Outcome {
    play(&trace(rows), &terms(), policy).unwrap()
}

#[test]
fn what_is_wrong_with_a_trace_is_said_with_its_line() {
    for (text, expected) in [
        (
            "",
            "line 1: the columns are `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`",
        ),
        (
            "submit_seconds,tasks\n1,2",
            "line 1: the columns are `submit_seconds,tasks,cpus,memory_mib,seconds[,queue]`",
        ),
        (&format!("{HEADER}\n"), "the trace has no jobs"),
        (
            &format!("{HEADER}\n0,1,1,0,5\n0,0,1,0,5"),
            "line 3: tasks: 0 isn't a whole number from 1",
        ),
        (
            &format!("{HEADER}\n0,1,1,0,x"),
            "line 2: seconds: `x` isn't a number from 0",
        ),
        (
            &format!("{HEADER}\n0,1,1,0"),
            "line 2: 4 fields, where the first line has 5",
        ),
        (
            "; a log\n1 2 3",
            "line 2: not the 18 numbers of the Standard Workload Format",
        ),
        (
            &format!("{HEADER}\n0,4000000000,1,0,5"),
            "a trace has at most 1000000 jobs and 10000000 tasks; cut it, e.g. to one month",
        ),
    ] {
        assert_eq!(
            Trace::read(text.as_bytes()).unwrap_err().to_string(),
            expected,
            "{text:?}"
        );
    }
}

#[test]
fn a_log_in_the_standard_workload_format_has_a_task_for_each_processor() {
    let log = "; Version: 2.2\n1 100 5 60 4 -1 -1 4 300 2048 1 1 1 1 1 1 -1 -1\n2 130 5 -1 4 -1 -1 4 300 -1 5 1 1 1 1 1 -1 -1\n\
               3 140 5 30 -1 -1 1024 2 300 -1 1 1 1 1 1 1 -1 -1\n";
    let job = |submit_ms, tasks, memory_mib, run_ms| Job {
        submit_ms,
        tasks,
        cpu_milli: 1_000,
        memory_mib,
        run_ms,
        queue: String::new(),
    };
    assert_eq!(
        Trace::read(log.as_bytes()).unwrap().jobs(),
        [job(0, 4, 2, 60_000), job(40_000, 2, 1, 30_000)]
    );
}

#[test]
fn the_first_tasks_wait_for_machines_to_start_and_the_next_find_them() {
    // Two tasks at once on each machine; the third job comes while they idle.
    let rows = "0,4,1,0,100\n200,2,1,0,100\n";
    let pool = played(rows, Policy::Pool);
    assert_eq!((pool.waits_ms.len(), pool.machines, pool.killed), (6, 2, 0));
    assert!(
        pool.waits_ms[..2].iter().all(|wait| *wait < 1_000),
        "{:?}",
        pool.waits_ms
    );
    assert!(
        pool.waits_ms[2..]
            .iter()
            .all(|wait| (60_000..63_000).contains(wait)),
        "{:?}",
        pool.waits_ms
    );
    assert_eq!(pool, played(rows, Policy::Pool), "the same again");
    let tracking = played(rows, Policy::Tracking);
    assert!(
        tracking.waits_ms[5] >= 180_000,
        "three minutes until it grows, and one to start: {:?}",
        tracking.waits_ms
    );
    assert_eq!(played(rows, Policy::Always).waits_ms, [0; 6]);
    assert_eq!(
        trace(rows).least_machine_ms(&terms().pools[0].machine),
        6 * 100_000 / 2
    );
}

#[test]
fn what_is_lost_with_a_machine_runs_again() {
    let terms = Terms {
        spot_loss: 0.9,
        ..terms()
    };
    let outcome = play(&trace("0,20,1,0,1200\n"), &terms, Policy::Pool).unwrap();
    assert!(outcome.lost > 0, "{outcome:?}");
    assert!(outcome.waits_ms.len() == 20, "{outcome:?}");
    assert!(outcome.killed == 0, "{outcome:?}");
}

#[test]
fn a_task_that_fits_no_machine_is_left_out() {
    let outcome = played("0,3,4,0,10\n5,1,1,0,10\n", Policy::Pool);
    assert_eq!((outcome.too_large, outcome.waits_ms.len()), (3, 1));
}

#[test]
fn on_bad_days_nothing_is_killed_left_over_or_forgotten() {
    // On day 36 elections once multiplied; on days 61 and 69 each of them began the idle time anew.
    let broken: Vec<_> = (0..10)
        .chain([36, 61, 69])
        .map(|seed| (seed, storm(seed)))
        .filter(|(_, day)| !day.is_weathered())
        .collect();
    assert!(broken.is_empty(), "{broken:?}");
}

#[test]
fn a_backlog_saves_machines_but_no_task_waits_for_ever() {
    let patient = |rows| {
        play(
            &trace(rows),
            &Terms::of(vec![PoolTerms {
                backlog_ms: Some(1_200_000),
                ..pool()
            }]),
            Policy::Pool,
        )
        .unwrap()
    };
    let burst = "0,16,1,0,600\n";
    assert_eq!(
        (
            played(burst, Policy::Pool).machines,
            patient(burst).machines
        ),
        (8, 4)
    );
    // The only machine is busy for a day: two boot times until the task is overdue, and one for its machine.
    let waits_ms = patient("0,1,2,0,86400\n100,1,1,0,10\n").waits_ms;
    assert!(waits_ms[0] < 63_000, "{waits_ms:?}");
    assert!((180_000..200_000).contains(&waits_ms[1]), "{waits_ms:?}");
    // Beside nine busy machines a task waits for fifteen backlogs.
    let terms = Terms::of(vec![PoolTerms {
        backlog_ms: None,
        ..pool()
    }]);
    let waits_ms = play(
        &trace("0,9,2,0,86400\n100,1,1,0,10\n"),
        &terms,
        Policy::Pool,
    )
    .unwrap()
    .waits_ms;
    assert!(waits_ms[8] < 63_000, "{waits_ms:?}");
    assert!(
        (7_200_000..7_300_000).contains(&waits_ms[9]),
        "{waits_ms:?}"
    );
}

#[test]
fn a_trickle_of_short_tasks_keeps_one_machine() {
    let rows: String = (0..50)
        .map(|number| format!("{},1,1,0,10\n", number * 40))
        .collect();
    assert_eq!(played(&rows, Policy::Pool).machines, 1);
}

#[test]
fn a_logged_job_that_is_wider_than_a_machine_or_than_the_pool_is_played_whole() {
    for (processors, machines, waves) in [(7, 4, 1), (50, 10, 3)] {
        let log = format!("1 0 0 3600 {processors} -1 -1 -1 -1 -1 1 1 1 1 1 1 -1 -1");
        let outcome = play(
            &Trace::read(log.as_bytes()).unwrap(),
            &terms(),
            Policy::Pool,
        )
        .unwrap();
        let played = (
            outcome.waits_ms.len(),
            outcome.too_large,
            outcome.most,
            outcome.end_ms / 3_600_000,
        );
        assert_eq!(played, (processors, 0, machines, waves));
    }
}

#[test]
fn under_steady_load_a_new_pool_waits_less_than_target_tracking_at_no_more_cost() {
    let trace = Trace::read(include_bytes!(
        "../../../tests/bench/traces/day-and-night.csv"
    ))
    .unwrap();
    let machine = Capacity {
        cpu_milli: 4_000,
        memory_mib: 15_360,
        ..Capacity::default()
    };
    let terms = Terms::of(vec![PoolTerms {
        max: 50,
        idle_ms: None,
        backlog_ms: None,
        boot_ms: 90_000,
        machine,
        ..pool()
    }]);
    let [pool, tracking] =
        [Policy::Pool, Policy::Tracking].map(|policy| play(&trace, &terms, policy).unwrap());
    let wait = pool.mean_wait_seconds() / tracking.mean_wait_seconds();
    let cost = pool.machine_hours() / tracking.machine_hours();
    assert!(wait <= 0.7, "{wait} of the wait, {cost} of the hours");
    assert!(cost <= 1.0, "{wait} of the wait, {cost} of the hours");
}

#[test]
fn an_eviction_loses_the_work_of_its_victim() {
    let trace =
        Trace::read(format!("{HEADER},queue\n0,1,2,0,3600,night\n660,1,2,0,60,day").as_bytes())
            .unwrap();
    let terms = Terms {
        pools: vec![PoolTerms { max: 1, ..pool() }],
        preemptible: vec!["night".to_owned()],
        ..terms()
    };
    let outcome = play(&trace, &terms, Policy::Pool).unwrap();
    assert_eq!((outcome.evictions, outcome.lost), (1, 0));
    assert!(
        (1_190_000..=1_200_000).contains(&outcome.evicted_cpu_ms),
        "ten minutes of two cpus: {outcome:?}"
    );
    assert!(outcome.waits_ms[0] < 1_000, "{outcome:?}");
    assert!(outcome.end_ms > 4_300_000, "{outcome:?}");
}

#[test]
fn a_task_of_a_month_takes_no_more_steps_than_one_of_an_hour() {
    for policy in [Policy::Pool, Policy::Tracking, Policy::Always] {
        let steps = |seconds: u64| {
            let mut started = Vec::new();
            play_observed(
                &trace(&format!("0,1,1,0,{seconds}")),
                &terms(),
                policy,
                |tasks| started.push(tasks),
            )
            .unwrap();
            assert_eq!(started.last(), Some(&1));
            started.len()
        };
        let hour = steps(3_600);
        let month = steps(30 * 86_400);
        assert!(month <= hour + 1, "{policy:?}: {hour} and {month} steps");
        assert!(hour < 50, "{policy:?}: {hour} and {month} steps");
    }
}

#[test]
fn a_pool_grows_without_any_event_when_running_tasks_outlast_their_estimate() {
    // Five machines hold a backlog of 6,000 s, which the five waiting tasks exceed when the first has run for 1,200 s.
    let terms = Terms::of(vec![PoolTerms {
        backlog_ms: Some(1_200_000),
        ..pool()
    }]);
    let waits_ms = play(&trace("0,10,2,0,86400\n"), &terms, Policy::Pool)
        .unwrap()
        .waits_ms;
    assert!(waits_ms[4] < 63_000, "{waits_ms:?}");
    assert!(
        (1_320_000..1_325_000).contains(&waits_ms[5]),
        "{waits_ms:?}"
    );
}

#[test]
fn the_samples_show_an_empty_pool_between_two_jobs() {
    let terms = Terms::of(vec![PoolTerms {
        idle_ms: Some(0),
        ..pool()
    }]);
    let moments = play(&trace("0,1,1,0,1\n86400,1,1,0,1\n"), &terms, Policy::Pool)
        .unwrap()
        .moments;
    let at_noon = moments
        .iter()
        .rfind(|moment| moment.at_ms < 43_200_000)
        .unwrap();
    assert_eq!((at_noon.machines, at_noon.running), (0, 0), "{moments:?}");
}
