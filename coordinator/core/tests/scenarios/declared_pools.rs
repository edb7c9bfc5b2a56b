//! The leader creates, changes and deletes pools as their declarations say.

use coordinator_core::{Effect, FleetTask, Input, PoolDeclarations};
use proto::internal::PoolDeclaration;

use crate::{
    harness::{Harness, TERM},
    pools::{MACHINE, orders, strings, submit},
};

fn declaration(group: &str) -> Option<PoolDeclaration> {
    Some(PoolDeclaration { groups: strings(&[group]), max: 5, machine: Some(MACHINE), ..PoolDeclaration::default() })
}

fn read(harness: &mut Harness, term: u64, pools: &[(&str, Option<PoolDeclaration>)]) {
    let pools = pools.iter().map(|(name, declaration)| ((*name).to_owned(), declaration.clone())).collect();
    harness.step(Input::PoolsDeclared(PoolDeclarations { term, pools }));
    harness.pass(50);
}

#[test]
fn a_reading_from_before_the_leader_serves_creates_a_pool_that_grows_at_once() {
    let mut harness = Harness::new(crate::harness::settings());
    harness.elect();
    read(&mut harness, TERM, &[("cpu", declaration("asg"))]);
    harness.start_leading();
    orders(&mut harness, 1_000);
    submit(&mut harness, 3);
    let starts = orders(&mut harness, 1_000).into_iter().filter(|order| order.task == FleetTask::Start);
    assert_eq!(starts.count(), 3);
}

#[test]
fn only_a_complete_reading_of_this_term_deletes_a_pool() {
    let mut harness = Harness::leader();
    read(&mut harness, TERM, &[("cpu", declaration("asg"))]);
    read(&mut harness, TERM - 1, &[]);
    read(&mut harness, TERM, &[("cpu", None)]);
    assert_eq!(harness.core.state().pool_names(), ["cpu"]);
    read(&mut harness, TERM, &[]);
    assert!(!harness.core.state().has_pools());
}

#[test]
fn a_refused_declaration_is_reported_once() {
    let mut harness = Harness::leader();
    for _ in 0..3 {
        read(&mut harness, TERM, &[("a", declaration("asg")), ("b", declaration("asg"))]);
    }
    assert_eq!(harness.core.state().pool_names(), ["a"]);
    let refused = harness.others.iter().filter(|effect| {
        matches!(effect, Effect::DeclarationRefused { pool, reason } if pool == "b" && reason.contains("belongs to pool `a`"))
    });
    assert_eq!(refused.count(), 1);
}
