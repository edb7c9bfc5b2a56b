//! Machines come when there is work for them, and go when there is none.

use coordinator_core::{CallId, FleetDone, FleetOrder, FleetTask, Input};
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{
    AttemptKey, Capacity, DeletePoolRequest, ExplainJobRequest, IndexRange, JobSpec, MachinePrice,
    OpenSession, PlanJobsRequest, PoolSettings, Role, SetPoolRequest, TaskArray, WaitReason,
    worker_message::Message as Up,
};

use crate::{harness::Harness, sample};

pub const MACHINE: Capacity = Capacity {
    cpu_milli: 1_000,
    memory_mib: 0,
    gpus: 0,
    scratch_gib: 0,
};

/// A leader with a pool of up to three machines, which start in 5 s and are stopped after 10 s of idling.
fn harness() -> Harness {
    office_with(PoolSettings {
        machine: Some(MACHINE),
        ..PoolSettings::default()
    })
}

fn office_with(settings: PoolSettings) -> Harness {
    let mut harness = Harness::leader();
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let settings = PoolSettings {
        max: Some(3),
        idle: seconds(10),
        boot: seconds(5),
        ..settings
    };
    set(&mut harness, "cpu", settings);
    harness
}

pub fn submit(harness: &mut Harness, tasks: u64) {
    let ranges = vec![IndexRange {
        first: 1,
        last: tasks,
        step: 1,
    }];
    let array = Some(TaskArray { ranges, rows: None });
    harness.submit(
        2,
        JobSpec {
            array,
            ..sample::job()
        },
    );
}

/// Lets time pass; the names of the machines that were to be started since the last look, and of those to be stopped.
fn pass(harness: &mut Harness, milliseconds: u64) -> (Vec<String>, Vec<String>) {
    let (started, stopped): (Vec<_>, Vec<_>) = orders(harness, milliseconds)
        .into_iter()
        .partition(|order| order.task == FleetTask::Start);
    let names = |orders: Vec<FleetOrder>| orders.into_iter().map(|order| order.machine).collect();
    (names(started), names(stopped))
}

fn done(harness: &mut Harness, machine: &str, starts: bool, error: Option<&str>) {
    let order = FleetOrder {
        task: if starts {
            FleetTask::Start
        } else {
            FleetTask::Stop
        },
        pool: "cpu".to_owned(),
        group: String::new(),
        machine: machine.to_owned(),
        worker: String::new(),
        zone: String::new(),
        capacity: MACHINE,
    };
    answer(harness, order, error.map_or(Ok(&[]), Err));
}

pub fn answer(harness: &mut Harness, order: FleetOrder, result: Result<&[&str], &str>) {
    let result = result.map(strings).map_err(str::to_owned);
    harness.step(Input::Fleet(vec![FleetDone {
        order,
        result,
        hint: None,
        zones: Vec::new(),
    }]));
}

fn join(harness: &mut Harness, call: u64, machine: &str) {
    let open = OpenSession {
        pool: "cpu".to_owned(),
        ..sample::opening()
    };
    harness.connect(call, sample::caller(machine, Role::Worker), open);
}

fn reasons(harness: &mut Harness, call: u64) -> Vec<WaitReason> {
    harness.ask(
        call,
        Request::ExplainJob(ExplainJobRequest {
            job_id: 1,
            index: None,
        }),
    );
    match harness.answers.pop() {
        Some((_, Response::Explanation(explained))) => {
            explained.reasons.iter().map(|one| one.reason()).collect()
        }
        other => panic!("{other:?}"),
    }
}

pub fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

#[test]
fn as_many_come_as_start_something_and_go_when_they_were_idle() {
    let mut harness = harness();
    assert_eq!(pass(&mut harness, 2_000), (vec![], vec![]), "nothing waits");
    submit(&mut harness, 2);
    assert_eq!(
        pass(&mut harness, 1_000),
        (strings(&["cpu-1", "cpu-2"]), vec![])
    );
    assert!(reasons(&mut harness, 3).contains(&WaitReason::ScalingUp));
    done(&mut harness, "cpu-1", true, None);
    done(&mut harness, "cpu-2", true, None);
    assert_eq!(
        pass(&mut harness, 4_000),
        (vec![], vec![]),
        "they start, and are enough"
    );
    join(&mut harness, 11, "cpu-1");
    join(&mut harness, 12, "cpu-2");
    // One worker has ended its task, the other has not.
    let attempt = |ordinal| AttemptKey {
        job_id: 1,
        ordinal,
        attempt: 1,
    };
    let first = if harness.core.state().holds(1, &attempt(0)) {
        0
    } else {
        1
    };
    let ended = sample::success();
    harness.report_end(11, 1, attempt(first), ended);
    assert_eq!(pass(&mut harness, 9_000), (vec![], vec![]));
    assert_eq!(pass(&mut harness, 2_000), (vec![], strings(&["cpu-1"])));
    assert!(
        harness.core.state().holds(2, &attempt(1 - first)),
        "what runs is left alone"
    );
    done(&mut harness, "cpu-1", false, Some("throttled"));
    assert_eq!(
        pass(&mut harness, 6_000).1,
        strings(&["cpu-1"]),
        "it is stopped again"
    );
    done(&mut harness, "cpu-1", false, None);
    pass(&mut harness, 1_000);
    let left: Vec<String> = harness
        .core
        .state()
        .machines("cpu")
        .into_iter()
        .map(|machine| machine.name)
        .collect();
    assert_eq!(left, ["cpu-2"]);
}

#[test]
fn one_that_cannot_be_started_is_replaced_later_and_the_job_says_why_it_waits() {
    let mut harness = harness();
    submit(&mut harness, 1);
    assert_eq!(pass(&mut harness, 1_000).0, ["cpu-1"]);
    done(
        &mut harness,
        "cpu-1",
        true,
        Some("no instances of this type are left"),
    );
    assert_eq!(pass(&mut harness, 5_000), (vec![], strings(&["cpu-1"])));
    assert!(reasons(&mut harness, 3).contains(&WaitReason::NoCapacity));
    done(&mut harness, "cpu-1", false, None);
    assert_eq!(pass(&mut harness, 30_000).0, ["cpu-2"]);
}

#[test]
fn machines_with_a_faulty_gpu_teach_nothing_and_are_replaced_with_a_back_off() {
    let machine = Capacity { gpus: 1, ..MACHINE };
    let mut harness = office_with(PoolSettings {
        machine: Some(machine),
        ..PoolSettings::default()
    });
    let resources = Some(proto::v1::Resources {
        cpu_milli: 1_000,
        gpus: 1,
        ..Default::default()
    });
    harness.submit(
        2,
        JobSpec {
            resources,
            ..sample::job()
        },
    );

    for (call, name) in [(11, "cpu-1"), (12, "cpu-2")] {
        assert_eq!(pass(&mut harness, 1_000).0, [name]);
        done(&mut harness, name, true, None);

        let open = OpenSession {
            pool: "cpu".to_owned(),
            gpu_fault: "no driver".to_owned(),
            ..sample::opening()
        };
        harness.connect(call, sample::caller(name, Role::Worker), open);
    }

    let replaced = (vec![], strings(&["cpu-1", "cpu-2"]));
    assert_eq!(pass(&mut harness, 10_000), replaced);
    assert!(reasons(&mut harness, 3).contains(&WaitReason::NoCapacity));
    let terms = harness.core.state().pool_terms("cpu").unwrap();
    assert_eq!(terms.groups[0].machine, Some(machine));

    done(&mut harness, "cpu-1", false, None);
    done(&mut harness, "cpu-2", false, None);
    assert_eq!(pass(&mut harness, 100_000).0, strings(&[]));
    assert_eq!(pass(&mut harness, 15_000).0, ["cpu-3"]);
}

#[test]
fn the_next_leader_asks_for_the_same_machines() {
    let mut harness = harness();
    submit(&mut harness, 9);
    assert_eq!(pass(&mut harness, 1_000).0, ["cpu-1", "cpu-2", "cpu-3"]);
    harness.step(Input::Role {
        term: crate::harness::TERM,
        leading: false,
    });
    assert_eq!(pass(&mut harness, 1_000).0, strings(&[]));
    harness.elect();
    harness.start_leading();
    assert_eq!(pass(&mut harness, 1_000).0, ["cpu-1", "cpu-2", "cpu-3"]);
}

/// Lets time pass, and returns the fleet's orders since the last call.
pub fn orders(harness: &mut Harness, milliseconds: u64) -> Vec<FleetOrder> {
    for _ in 0..milliseconds.div_ceil(500) {
        harness.pass(500);
    }
    harness.fleet.drain(..).flatten().collect()
}

fn machines(harness: &Harness) -> Vec<(String, Option<String>, bool)> {
    let all = harness.core.state().machines("cpu").into_iter();
    all.map(|machine| (machine.name, machine.worker, machine.session.is_some()))
        .collect()
}

#[test]
fn machines_of_groups_are_known_by_the_names_that_the_fleet_gives_them() {
    let groups = strings(&["cheap", "dear"]);
    let mut harness = office_with(PoolSettings {
        groups,
        ..PoolSettings::default()
    });
    submit(&mut harness, 2);
    // One machine starts, which reveals its group's capacity. The first group is tried first.
    let started = orders(&mut harness, 1_000)
        .into_iter()
        .find(|order| order.task == FleetTask::Start);
    let order = started.expect("one starts");
    assert_eq!((&*order.machine, &*order.group), ("cpu-1", "cheap"));
    answer(&mut harness, order, Err("InsufficientInstanceCapacity"));
    let then = orders(&mut harness, 2_000);
    let order = then
        .into_iter()
        .find(|order| order.task == FleetTask::Start)
        .expect("another starts");
    assert_eq!(
        (&*order.machine, &*order.group),
        ("cpu-2", "dear"),
        "the first group rests"
    );
    answer(&mut harness, order, Ok(&["i-2"]));
    done(&mut harness, "cpu-1", false, None);
    orders(&mut harness, 1_000);
    join(&mut harness, 11, "i-2");
    assert_eq!(
        machines(&harness),
        [("cpu-2".to_owned(), Some("i-2".to_owned()), true)]
    );
    // The first machine's capacity is now known: the second task needs another machine.
    let then = orders(&mut harness, 11_000);
    assert!(
        then.iter()
            .any(|order| order.task == FleetTask::Start && order.group == "dear"),
        "{then:?}"
    );
}

#[test]
fn a_group_and_the_log_are_compared() {
    let mut harness = office_with(PoolSettings {
        groups: strings(&["asg"]),
        ..PoolSettings::default()
    });
    let list = orders(&mut harness, 1_000)
        .pop()
        .expect("it is asked what there is");
    assert_eq!((list.task, &*list.group), (FleetTask::List, "asg"));
    // The group has replaced a machine by itself.
    answer(&mut harness, list, Ok(&["i-1"]));
    assert_eq!(
        machines(&harness),
        [("cpu-1".to_owned(), Some("i-1".to_owned()), false)]
    );
    join(&mut harness, 11, "i-1");
    let all = orders(&mut harness, 12_000);
    let stop = all
        .into_iter()
        .find(|order| order.task == FleetTask::Stop)
        .expect("nothing is to be done");
    assert_eq!((&*stop.machine, &*stop.worker), ("cpu-1", "i-1"));
    // The instance lives on for a while, and stays retired for as long as its worker is heard.
    harness.say(11, Up::Renew(Default::default()));
    answer(&mut harness, stop, Ok(&[]));
    orders(&mut harness, 2_000);
    assert_eq!(machines(&harness).len(), 1);
    harness.step(Input::Hangup { call: CallId(11) });
    orders(&mut harness, 8_000);
    assert_eq!(machines(&harness), []);
}

pub fn set(harness: &mut Harness, name: &str, settings: PoolSettings) {
    let create = harness.core.state().pool(name).is_none();
    let request = SetPoolRequest {
        name: name.to_owned(),
        settings: Some(settings),
        create,
        ..SetPoolRequest::default()
    };
    harness.ask(1, Request::SetPool(request));
    assert_eq!(harness.refused, []);
}

#[test]
fn a_machine_is_stopped_again_once_no_start_can_be_under_way_whoever_leads() {
    let mut harness = harness();
    submit(&mut harness, 1);
    assert_eq!(pass(&mut harness, 1_000).0, ["cpu-1"]);
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            max: Some(0),
            ..PoolSettings::default()
        },
    );
    assert_eq!(
        pass(&mut harness, 50_000).1,
        ["cpu-1"],
        "it never joined, and its start is still unanswered"
    );
    done(&mut harness, "cpu-1", false, None);
    pass(&mut harness, 1_000);
    assert_eq!(machines(&harness), [], "it takes no room meanwhile");
    harness.change_leader();
    assert_eq!(pass(&mut harness, 120_000).1, strings(&[]));
    assert_eq!(pass(&mut harness, 40_000).1, ["cpu-1"]);
    done(&mut harness, "cpu-1", false, None);
    pass(&mut harness, 1_000);
    harness.change_leader();
    assert_eq!(pass(&mut harness, 200_000).1, strings(&[]));
}

#[test]
fn the_cheapest_pool_that_fits_grows_first_and_the_next_when_it_is_at_its_maximum() {
    let mut harness = harness();
    for (name, micros_an_hour, cpu_milli) in
        [("dear", 3, 1_000), ("fair", 2, 1_000), ("tiny", 1, 500)]
    {
        let prices = vec![MachinePrice {
            instance_type: name.to_owned(),
            micros_an_hour,
        }];
        let machine = Some(Capacity {
            cpu_milli,
            ..MACHINE
        });
        set(
            &mut harness,
            name,
            PoolSettings {
                max: Some(2),
                machine,
                prices,
                ..PoolSettings::default()
            },
        );
    }
    submit(&mut harness, 3);
    assert_eq!(pass(&mut harness, 3_000).0, ["fair-1", "fair-2", "dear-3"]);
}

#[test]
fn in_metrics_mode_the_need_is_published_and_the_grid_only_stops_machines() {
    let groups = strings(&["asg"]);
    let machine = Some(MACHINE);
    let metrics = Some(true);
    let mut harness = office_with(PoolSettings {
        groups,
        machine,
        metrics,
        ..PoolSettings::default()
    });
    let published = |orders: &[FleetOrder]| -> Vec<(u32, u32, u64)> {
        let figures = orders.iter().filter_map(|order| match order.task {
            FleetTask::Publish(metrics) => Some((metrics.needed, metrics.present, metrics.queued)),
            FleetTask::Start | FleetTask::Resize(_) => panic!("{order:?}"),
            FleetTask::Stop | FleetTask::List | FleetTask::Prices => None,
        });
        figures.collect()
    };
    assert_eq!(published(&orders(&mut harness, 1_000)), [(0, 0, 0)]);
    submit(&mut harness, 2);
    assert_eq!(published(&orders(&mut harness, 30_000)), [(2, 0, 2); 3]);
    assert!(reasons(&mut harness, 3).contains(&WaitReason::ScalingUp));
    harness.change_leader();
    let first = orders(&mut harness, 0);
    assert_eq!(published(&first), [(2, 0, 2)], "at once");
    let list = first
        .into_iter()
        .find(|order| order.task == FleetTask::List)
        .expect("the group is asked");
    answer(&mut harness, list, Ok(&["i-1", "i-2", "i-3"]));
    (1..=3).for_each(|number| join(&mut harness, 10 + number, &format!("i-{number}")));
    let then = orders(&mut harness, 12_000);
    assert_eq!(published(&then)[0], (2, 3, 0));
    assert!(
        then.iter()
            .any(|order| order.task == FleetTask::Stop && order.worker == "i-3"),
        "{then:?}"
    );
}

#[test]
fn an_idle_machine_goes_although_no_leader_lasts_for_its_idle_time() {
    let mut harness = harness();
    let idle = Some(prost_types::Duration {
        seconds: 60,
        nanos: 0,
    });
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            min: Some(1),
            idle,
            ..PoolSettings::default()
        },
    );
    pass(&mut harness, 1_000);
    join(&mut harness, 11, "cpu-1");
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            min: Some(0),
            ..PoolSettings::default()
        },
    );
    assert!(machines(&harness)[0].2, "it has joined");
    let term_of_stop = (0..8).position(|term| {
        harness.change_leader();
        join(&mut harness, 12 + term, "cpu-1");
        pass(&mut harness, 20_000).1 == ["cpu-1"]
    });
    assert!(matches!(term_of_stop, Some(3 | 4)), "{term_of_stop:?}");
}

#[test]
fn work_on_an_idle_grid_starts_a_machine_within_two_ticks() {
    let mut harness = harness();
    pass(&mut harness, 1_000);
    submit(&mut harness, 1);
    for _ in 0..2 {
        harness.pass(50);
    }
    assert_eq!(pass(&mut harness, 0).0, ["cpu-1"]);
}

#[test]
fn a_stop_is_confirmed_although_its_pool_was_deleted() {
    let mut harness = harness();
    submit(&mut harness, 1);
    pass(&mut harness, 1_000);
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            max: Some(0),
            ..PoolSettings::default()
        },
    );
    assert_eq!(pass(&mut harness, 50_000).1, ["cpu-1"]);
    done(&mut harness, "cpu-1", false, None);
    pass(&mut harness, 1_000);
    harness.ask(
        1,
        Request::DeletePool(DeletePoolRequest {
            name: "cpu".to_owned(),
            request_id: String::new(),
        }),
    );
    assert_eq!(harness.core.state().pool("cpu"), None);
    harness.change_leader();
    assert_eq!(pass(&mut harness, 160_000), (vec![], strings(&["cpu-1"])));
    done(&mut harness, "cpu-1", false, None);
    pass(&mut harness, 1_000);
    assert!(!harness.core.state().has_pools());
}

#[test]
fn a_drained_machine_is_replaced_although_the_pool_is_at_its_minimum() {
    let mut harness = harness();
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            min: Some(1),
            max: Some(1),
            ..PoolSettings::default()
        },
    );
    pass(&mut harness, 1_000);
    join(&mut harness, 11, "cpu-1");
    harness.say(11, Up::SpotNotice(Default::default()));
    submit(&mut harness, 1);
    assert_eq!(pass(&mut harness, 7_000).1, ["cpu-1"]);
    done(&mut harness, "cpu-1", false, None);
    assert_eq!(pass(&mut harness, 2_000).0, ["cpu-2"]);
}

#[test]
fn a_group_without_capacity_rests_longer_after_each_try() {
    let mut harness = harness();
    submit(&mut harness, 1);
    let mut started = pass(&mut harness, 1_000).0;
    for rest_ms in [30_000, 60_000, 120_000, 240_000, 240_000] {
        done(
            &mut harness,
            &started[0],
            true,
            Some("InsufficientInstanceCapacity"),
        );
        assert_eq!(pass(&mut harness, rest_ms - 1_000).0, strings(&[]));
        done(&mut harness, &started[0], false, None);
        started = pass(&mut harness, 3_000).0;
        assert_eq!(started.len(), 1, "after {rest_ms} ms");
    }
}

#[test]
fn with_an_automatic_idle_time_only_the_last_machine_stays() {
    let mut harness = harness();
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            min: Some(3),
            auto_idle: true,
            ..PoolSettings::default()
        },
    );
    pass(&mut harness, 1_000);
    (1..=3).for_each(|number| join(&mut harness, 10 + number, &format!("cpu-{number}")));
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            min: Some(0),
            ..PoolSettings::default()
        },
    );
    assert_eq!(pass(&mut harness, 7_000).1, ["cpu-1", "cpu-2"]);
    let stopped_in = (1..40).find(|_| {
        harness.say(13, Up::Renew(Default::default()));
        pass(&mut harness, 10_000).1 == ["cpu-3"]
    });
    assert_eq!(stopped_in, Some(6));
}

#[test]
fn a_dearer_pool_does_not_grow_for_the_backlog_of_a_cheaper_one() {
    let mut harness = harness();
    let prices = vec![MachinePrice {
        instance_type: "small".to_owned(),
        micros_an_hour: 1,
    }];
    let machine = Some(MACHINE);
    let backlog = Some(prost_types::Duration {
        seconds: 3_600,
        nanos: 0,
    });
    set(
        &mut harness,
        "cheap",
        PoolSettings {
            max: Some(9),
            machine,
            prices,
            backlog,
            ..PoolSettings::default()
        },
    );
    submit(&mut harness, 4);
    assert_eq!(pass(&mut harness, 5_000).0, ["cheap-1"]);
}

#[test]
fn the_work_of_a_queue_counts_beyond_the_jobs_that_are_looked_at() {
    let mut harness = harness();
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            max: Some(0),
            ..PoolSettings::default()
        },
    );
    (0..1_100).for_each(|_| submit(&mut harness, 1));
    assert_eq!(
        harness.core.state().work_for_a_machine("cpu", "", 0),
        (1_000, 1_100 * 600_000)
    );
}

#[test]
fn a_dry_run_accepts_what_a_submit_accepts_without_configured_ceilings() {
    for mut harness in [Harness::leader(), harness()] {
        harness.ask(
            3,
            Request::PlanJobs(PlanJobsRequest {
                specs: vec![sample::job()],
                edges: Vec::new(),
            }),
        );
        match harness.answers.pop() {
            Some((_, Response::PlanJobs(answer))) => assert_eq!(answer.plans[0].infeasible, ""),
            other => panic!("{other:?}"),
        }
    }
}
