//! A full table accepts a change that adds nothing to it. These cases are too long for a transcript.

use proto::limits;

use super::world::World;

fn world_at(rules: u32) -> World {
    let mut world = World::new(false);
    for version in 2..=rules {
        world.obey(0, &format!("raise to={version}"));
    }
    world
}

fn is_accepted(world: &mut World, line: &str) -> bool {
    !world.obey(0, line).starts_with("REJECTED")
}

#[test]
fn full_tables_accept_a_role_or_a_revocation_that_they_have() {
    for (start, most) in [
        ("role role=viewer of=user", limits::ROLES),
        ("revoke of=user", limits::REVOCATIONS),
    ] {
        let mut world = world_at(9);
        world.repeat((0..most).map(|number| format!("{start}{number}")));
        assert!(!is_accepted(&mut world, &format!("{start}0")));

        world.obey(0, "raise to=10");
        assert!(is_accepted(&mut world, &format!("{start}0")));
        assert!(!is_accepted(&mut world, &format!("{start}{most}")));
    }
}

#[test]
fn a_pool_with_all_its_prices_may_replace_one() {
    let prices: Vec<String> = (0..limits::PRICES)
        .map(|number| format!("m{number}:1"))
        .collect();
    let create = format!("pool name=cpu max=1 cpu=1 new prices={}", prices.join(","));
    let replace = "pool name=cpu prices=new:1 removed-prices=m0";

    let mut world = world_at(9);
    assert!(is_accepted(&mut world, &create));
    assert!(!is_accepted(&mut world, replace));

    world.obey(0, "raise to=10");
    assert!(!is_accepted(
        &mut world,
        "pool name=cpu prices=new:1 removed-prices=none"
    ));
    assert!(is_accepted(&mut world, replace));
}
