//! The leader fetches prices from the fleet.

use coordinator_core::{FleetDone, FleetHint, FleetOrder, FleetTask, Input};
use proto::internal::{call_request::Request, call_response::Response};
use proto::v1::{GetPoolRequest, MachinePrice, PoolSettings};

use crate::{
    cloud::pool,
    harness::Harness,
    pools::{answer, orders, set, strings},
};

fn price(instance_type: &str, micros_an_hour: u64) -> MachinePrice {
    MachinePrice {
        instance_type: instance_type.to_owned(),
        micros_an_hour,
    }
}

fn fetch_after(harness: &mut Harness, milliseconds: u64) -> Option<FleetOrder> {
    harness.pass(milliseconds);
    orders(harness, 500)
        .into_iter()
        .find(|order| order.task == FleetTask::Prices)
}

fn report(harness: &mut Harness, order: Option<FleetOrder>, currency: &str) {
    let hint = Some(FleetHint::Prices {
        prices: vec![price("b", 300), price("a", 100)],
        currency: currency.to_owned(),
    });
    let order = order.expect("prices are fetched");
    harness.step(Input::Fleet(vec![FleetDone {
        order,
        result: Ok(Vec::new()),
        hint,
        zones: Vec::new(),
    }]));
    orders(harness, 1_000);
}

/// The expected price of a machine, and the error of the last fetch.
fn shown(harness: &mut Harness) -> (Option<u64>, String) {
    harness.ask(
        3,
        Request::GetPool(GetPoolRequest {
            name: "cpu".to_owned(),
        }),
    );
    match harness.answers.pop() {
        Some((_, Response::Pool(pool))) => {
            (pool.groups[0].expected_micros_an_hour, pool.price_error)
        }
        other => panic!("{other:?}"),
    }
}

fn with_prices() -> Harness {
    let mut harness = Harness::leader();
    set(&mut harness, "cpu", pool(1));
    assert_eq!(fetch_after(&mut harness, 0), None, "a pool must opt in");
    set(
        &mut harness,
        "cpu",
        PoolSettings {
            auto_prices: Some(true),
            ..PoolSettings::default()
        },
    );
    let order = fetch_after(&mut harness, 0);
    report(&mut harness, order, "USD");
    harness
}

#[test]
fn prices_are_refreshed_outlast_failures_and_are_replicated_only_when_they_change() {
    let mut harness = with_prices();
    assert_eq!(
        (shown(&mut harness).0, harness.core.state().currency()),
        (Some(200), "USD")
    );
    assert_eq!(fetch_after(&mut harness, 3_000_000), None);
    let order = fetch_after(&mut harness, 600_000).expect("an hour has passed");
    answer(&mut harness, order, Err("AccessDenied"));
    assert_eq!(shown(&mut harness), (Some(200), "AccessDenied".to_owned()));
    let order = fetch_after(&mut harness, 10_000);
    report(&mut harness, order, "dollars");
    assert!(shown(&mut harness).1.contains("ISO 4217"));
    let order = fetch_after(&mut harness, 20_000);
    let logged_ms = harness.core.state().time_ms();
    report(&mut harness, order, "USD");
    assert_eq!(
        (harness.core.state().time_ms(), shown(&mut harness)),
        (logged_ms, (Some(200), String::new()))
    );
}

#[test]
fn a_set_price_overrides_a_fetched_one_until_it_is_removed() {
    let mut harness = with_prices();
    for (settings, expected) in [
        (
            PoolSettings {
                prices: vec![price("a", 500)],
                ..PoolSettings::default()
            },
            Some(400),
        ),
        (
            PoolSettings {
                removed_prices: strings(&["a"]),
                ..PoolSettings::default()
            },
            Some(200),
        ),
        (
            PoolSettings {
                auto_prices: Some(false),
                ..PoolSettings::default()
            },
            None,
        ),
    ] {
        set(&mut harness, "cpu", settings);
        assert_eq!(shown(&mut harness).0, expected);
    }
}
