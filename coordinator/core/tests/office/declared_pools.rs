//! The leader creates, changes and deletes pools as their declarations say.

use coordinator_core::{Effect, FleetTask, Input, PoolDeclarations};
use proto::internal::PoolDeclaration;

use crate::{
    office::{Office, TERM},
    pools::{MACHINE, orders, strings, submit},
};

fn declaration(group: &str) -> Option<PoolDeclaration> {
    Some(PoolDeclaration { groups: strings(&[group]), max: 5, machine: Some(MACHINE), ..PoolDeclaration::default() })
}

fn read(office: &mut Office, term: u64, pools: &[(&str, Option<PoolDeclaration>)]) {
    let pools = pools.iter().map(|(name, declaration)| ((*name).to_owned(), declaration.clone())).collect();
    office.step(Input::PoolsDeclared(PoolDeclarations { term, pools }));
    office.pass(50);
}

#[test]
fn a_reading_from_before_the_leader_serves_creates_a_pool_that_grows_at_once() {
    let mut office = Office::new(crate::office::settings());
    office.elect();
    read(&mut office, TERM, &[("cpu", declaration("asg"))]);
    office.take_office();
    orders(&mut office, 1_000);
    submit(&mut office, 3);
    let starts = orders(&mut office, 1_000).into_iter().filter(|order| order.task == FleetTask::Start);
    assert_eq!(starts.count(), 3);
}

#[test]
fn only_a_complete_reading_of_this_term_deletes_a_pool() {
    let mut office = Office::leader();
    read(&mut office, TERM, &[("cpu", declaration("asg"))]);
    read(&mut office, TERM - 1, &[]);
    read(&mut office, TERM, &[("cpu", None)]);
    assert_eq!(office.core.state().pool_names(), ["cpu"]);
    read(&mut office, TERM, &[]);
    assert!(!office.core.state().has_pools());
}

#[test]
fn a_refused_declaration_is_reported_once() {
    let mut office = Office::leader();
    for _ in 0..3 {
        read(&mut office, TERM, &[("a", declaration("asg")), ("b", declaration("asg"))]);
    }
    assert_eq!(office.core.state().pool_names(), ["a"]);
    let refused = office.others.iter().filter(|effect| {
        matches!(effect, Effect::DeclarationRefused { pool, reason } if pool == "b" && reason.contains("belongs to pool `a`"))
    });
    assert_eq!(refused.count(), 1);
}
