//! The keeper's decisions, step by step.

use worker_core::{
    End, Exit, KeptSession, Key,
    keeper::{Effect, Now, Order, Signal, Table},
};

const KEY: Key = Key {
    job: 1,
    ordinal: 0,
    attempt: 1,
};

fn at(boot_ms: u64) -> Now {
    Now {
        boot_ms,
        wall_ms: 0,
    }
}

/// A process that runs from 0 on, for 20 s at most and with a grace of 5 s, in a session until 30 s.
fn running() -> Table<()> {
    let mut table = Table::new(1_000);
    table.set_session(
        KeptSession {
            session: 3,
            connection: 1,
            deadline_ms: 30_000,
        },
        at(0),
    );
    let order = Order {
        key: KEY,
        session: 3,
        after: None,
        time_limit_ms: 20_000,
        grace_ms: 5_000,
        weight: 1,
        what: (),
    };
    table.order(order, at(0));
    assert!(table.next_order(at(0)).is_some());
    table.made(KEY, 7, true, at(0));
    check(&mut table, &["started"]);
    table
}

#[track_caller]
fn check(table: &mut Table<()>, expected: &[&str]) {
    let word = |deed| match deed {
        Effect::Signal { signal, first, .. } => {
            format!("{signal:?}{}", if first { " first" } else { "" })
        }
        Effect::Started { .. } => "started".to_owned(),
        Effect::Exited(_, exit) => format!("{:?} {}", exit.end, exit.exit_code),
        Effect::Expired => "expired".to_owned(),
    };
    let found: Vec<String> = std::iter::from_fn(|| table.next_deed()).map(word).collect();
    assert_eq!(found, expected);
}

fn ends(table: &mut Table<()>, exit_code: i32) {
    table.leave(&KEY);
    table.ended(
        KEY,
        Exit {
            exit_code,
            ..Exit::default()
        },
        at(40_000),
    );
}

#[test]
fn a_deadline_kills_whatever_runs() {
    let mut table = running();
    table.set_time_limit(KEY, 0);
    assert_eq!(table.next_due_ms(), Some(30_000));
    table.on_time(at(29_999));
    check(&mut table, &[]);
    table.on_time(at(30_000));
    check(&mut table, &["expired", "Kill first"]);
    ends(&mut table, 0);
    check(&mut table, &["Expired 0"]);
    assert_eq!(table.next_due_ms(), None);
}

#[test]
fn a_time_limit_asks_and_kills_after_the_grace() {
    let mut table = running();
    table.on_time(at(20_000));
    check(&mut table, &["Ask first"]);
    assert_eq!(table.next_due_ms(), Some(25_000));
    table.on_time(at(25_000));
    check(&mut table, &["Kill"]);
    ends(&mut table, 0);
    check(&mut table, &["TimeLimit 0"]);
}

#[test]
fn a_grace_period_is_shortened_and_never_lengthened() {
    let mut table = running();
    table.on_time(at(20_000));
    // The last order is the repeat of a restarted agent.
    for (now_ms, max_grace_ms, due_ms) in [
        (21_000, 4_500, 25_000),
        (21_000, 2_000, 23_000),
        (22_000, 2_000, 23_000),
    ] {
        table.limit_grace(KEY, max_grace_ms, at(now_ms));
        assert_eq!(table.next_due_ms(), Some(due_ms));
    }
    table.on_time(at(23_000));
    check(&mut table, &["Ask first", "Kill"]);
}

#[test]
fn what_had_ended_before_its_signal_has_ended_by_itself() {
    let mut table = running();
    table.end(KEY, End::Stopped, Signal::Kill, at(1));
    check(&mut table, &["Kill first"]);
    table.ended_before(KEY);
    ends(&mut table, 4);
    check(&mut table, &["ExitCode 4"]);
}

#[test]
fn what_waits_for_another_starts_after_its_end_and_not_after_the_deadline() {
    for (ms, expected) in [(1, true), (30_000, false)] {
        let mut table = running();
        let next = Key { job: 2, ..KEY };
        let order = Order {
            key: next,
            session: 3,
            after: Some(KEY),
            time_limit_ms: 0,
            grace_ms: 0,
            weight: 1,
            what: (),
        };
        table.order(order, at(0));
        assert!(table.next_order(at(0)).is_none());
        ends(&mut table, 0);
        assert_eq!(table.next_order(at(ms)).is_some(), expected);
    }
}

#[test]
fn a_chain_closes_the_gaps_of_processes_that_are_stopped_or_withdrawn() {
    let mut table = running();
    let key = |ordinal| Key { ordinal, ..KEY };
    for ordinal in 1..=4 {
        let after = Some(key(ordinal - 1));
        let key = key(ordinal);
        table.order(
            Order {
                key,
                session: 3,
                after,
                time_limit_ms: 0,
                grace_ms: 0,
                weight: 1,
                what: (),
            },
            at(1),
        );
    }
    table.withdraw(key(1));
    table.end(key(2), End::Stopped, Signal::Ask, at(2));
    assert_eq!(
        (
            table.orders(),
            table.has_chain(KEY, 2),
            table.has_chain(KEY, 3)
        ),
        (0, true, false)
    );
    table.ended(KEY, Exit::default(), at(3));
    assert_eq!(table.next_order(at(3)).map(|(key, _)| key), Some(key(3)));
    assert_eq!(table.orders(), 0);
}

#[test]
fn nothing_starts_behind_a_refused_link_of_a_chain() {
    let mut table = running();
    let key = |ordinal| Key { ordinal, ..KEY };
    for (ordinal, after, weight) in [(1, 0, 1_000), (2, 1, 1), (3, 2, 1), (4, 0, 1)] {
        let after = Some(key(after));
        let key = key(ordinal);
        table.order(
            Order {
                key,
                session: 3,
                after,
                time_limit_ms: 0,
                grace_ms: 0,
                weight,
                what: (),
            },
            at(1),
        );
    }
    check(&mut table, &["NotStarted 0"; 3]);
    assert_eq!(table.orders(), 0);
    table.ended(KEY, Exit::default(), at(2));
    assert_eq!(table.next_order(at(2)).map(|(key, _)| key), Some(key(4)));
}
