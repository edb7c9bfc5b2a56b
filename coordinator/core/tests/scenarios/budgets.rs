//! Budgets in the API: who sees them, warnings, metrics, and grids with older rules.

use coordinator_core::{FleetDone, FleetHint, Input};
use proto::internal::{Caller, call_request::Request, call_response::Response};
use proto::v1::{self, JobSpec, Role, UserRole, WaitReason};

use crate::{
    grid::Grid,
    harness::Harness,
    pools::{MACHINE, set},
    sample::{self, user},
};

/// A budget without money, which is spent from the start.
fn freeze(name: &str, owner: &str, queue: &str) -> Request {
    let [name, owner, queue] = [name, owner, queue].map(str::to_owned);
    Request::SetBudget(v1::SetBudgetRequest {
        name,
        owner,
        queue,
        limit_nanos: Some(0),
        ..Default::default()
    })
}

fn frozen() -> Harness {
    let mut harness = Harness::leader().with_worker(1);
    let create = Request::CreateQueue(v1::CreateQueueRequest {
        name: "gpu".into(),
        ..Default::default()
    });
    for request in [
        create,
        freeze("all", "", ""),
        freeze("bobs", "bob", ""),
        freeze("gpus", "", "gpu"),
    ] {
        harness
            .call(sample::caller("root", Role::Client), request)
            .unwrap();
    }
    harness
}

fn names(budgets: &[v1::Budget]) -> String {
    budgets
        .iter()
        .map(|budget| budget.name.as_str())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn users_see_the_budgets_that_can_apply_to_them() {
    let mut harness = frozen();
    let mut listed = |caller: Caller| match harness
        .call(caller, Request::ListBudgets(v1::ListBudgetsRequest {}))
    {
        Ok(Response::ListBudgets(answer)) => names(&answer.budgets),
        other => panic!("{other:?}"),
    };
    assert_eq!(listed(user("bob", UserRole::Submitter)), "all bobs gpus");
    assert_eq!(listed(user("eve", UserRole::Viewer)), "all gpus");
    let mut olga = user("olga", UserRole::Operator);
    assert_eq!(listed(olga.clone()), "all bobs gpus");
    olga.grant.as_mut().unwrap().roles[0].queue = "default".into();
    assert_eq!(listed(olga), "all");
}

#[test]
fn submits_plans_and_jobs_warn_of_their_budgets() {
    let mut harness = frozen();
    let bob = user("bob", UserRole::Submitter);
    let specs = vec![
        sample::job(),
        sample::job(),
        JobSpec {
            queue: "gpu".into(),
            ..sample::job()
        },
    ];
    let expected = ["all bobs", "", "all bobs gpus"];
    let plan = Request::PlanJobs(v1::PlanJobsRequest {
        specs: specs.clone(),
        edges: Vec::new(),
    });
    let Ok(Response::PlanJobs(answer)) = harness.call(bob.clone(), plan) else {
        panic!("no plan")
    };
    assert_eq!(
        Vec::from_iter(answer.plans.iter().map(|plan| names(&plan.budget_warnings))),
        expected
    );
    assert_eq!(
        (
            answer.plans[1].tasks_startable_now,
            answer.plans[1].reasons[0].reason()
        ),
        (0, WaitReason::Budget)
    );
    let submit = Request::SubmitJobs(v1::SubmitJobsRequest {
        specs,
        ..Default::default()
    });
    let Ok(Response::SubmitJobs(answer)) = harness.call(bob.clone(), submit) else {
        panic!("no jobs")
    };
    assert_eq!(
        Vec::from_iter(answer.jobs.iter().map(|job| names(&job.budget_warnings))),
        expected
    );

    harness.call(bob.clone(), sample::cancel(1)).unwrap();
    for (caller, job_id, expected) in [
        (bob.clone(), 2, "all bobs"),
        (user("eve", UserRole::Viewer), 2, "all"),
        (bob, 1, ""),
    ] {
        let get = Request::GetJob(v1::GetJobRequest {
            job_id,
            last: false,
        });
        let Ok(Response::Job(job)) = harness.call(caller, get) else {
            panic!("no job")
        };
        assert_eq!(names(&job.budget_warnings), expected);
    }
}

#[test]
fn deleting_a_spent_budget_starts_its_jobs_and_lowers_the_metric() {
    let mut harness = frozen();
    harness.submit(2, sample::job());
    let observe = |harness: &mut Harness| {
        harness.pass(1_000);
        (
            harness.core.state().job(1).unwrap().tasks.unwrap().leased,
            harness.core.figures().spent_budgets,
        )
    };
    assert_eq!(observe(&mut harness), (0, 3));
    let delete = Request::DeleteBudget(v1::DeleteBudgetRequest {
        request_id: "once".into(),
        name: "all".into(),
    });
    for _ in 0..2 {
        let answer = harness.call(user("olga", UserRole::Operator), delete.clone());
        assert_eq!(
            answer,
            Ok(Response::DeleteBudget(v1::DeleteBudgetResponse {}))
        );
    }
    assert_eq!(observe(&mut harness), (1, 2));
}

#[test]
fn new_commands_and_fields_wait_for_all_coordinators() {
    let mut grid = Grid::new([9, 9, 8]);
    grid.ask(sample::submit("plain", sample::job())).unwrap();
    for request in [
        freeze("all", "", ""),
        sample::submit(
            "limited",
            JobSpec {
                max_cost_nanos: 1,
                ..sample::job()
            },
        ),
        Request::SetJob(v1::SetJobRequest {
            job_id: 1,
            max_cost_nanos: Some(0),
            ..Default::default()
        }),
        Request::CancelJob(v1::CancelJobRequest {
            job_id: 1,
            only_unstarted: true,
            ..Default::default()
        }),
        Request::RegisterDefinition(v1::RegisterDefinitionRequest {
            name: "a".into(),
            ..Default::default()
        }),
    ] {
        assert_eq!(
            grid.ask(request.clone()).unwrap_err().reason,
            "RULES_TOO_OLD",
            "{request:?}"
        );
    }
}

#[test]
fn a_machine_costs_nothing_until_the_fleet_has_started_it() {
    let mut harness = Harness::leader();
    let price = v1::MachinePrice {
        instance_type: "m".to_owned(),
        micros_an_hour: 3_600,
    };
    let settings = v1::PoolSettings {
        min: Some(1),
        max: Some(1),
        machine: Some(MACHINE),
        prices: vec![price],
        ..Default::default()
    };
    set(&mut harness, "cpu", settings);
    let root = sample::caller("root", Role::Client);
    harness.call(root, freeze("all", "", "")).unwrap();

    let mut spent_after = |result: Result<Vec<String>, String>, hint: Option<FleetHint>| {
        for _ in 0..20 {
            harness.pass(1_000);
            for order in std::mem::take(&mut harness.fleet).into_iter().flatten() {
                harness.step(Input::Fleet(vec![FleetDone {
                    order,
                    result: result.clone(),
                    hint: hint.clone(),
                    zones: Vec::new(),
                }]));
            }
        }
        harness.core.state().budget("all").unwrap().spent_nanos
    };

    let throttled = Err("throttled".to_owned());
    assert_eq!(spent_after(throttled, Some(FleetHint::Retry)), 0);
    assert!(spent_after(Ok(Vec::new()), None) >= 10_000);
}
