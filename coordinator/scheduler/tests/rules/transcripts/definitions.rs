//! Listings of job definitions, and the cases that are too long for a transcript.

use proto::v1::Definition;
use scheduler::{NEWEST_RULES, State, limits};

use super::{fields, line::Line, render, world::World};

pub fn page(state: &State, line: &Line<'_>) -> String {
    let asked = fields::message(
        "millgrid.v1.ListDefinitionsRequest",
        &line.without(&["definitions", "owner"]),
    );
    let one = |one: &Definition| {
        let status = if one.shared {
            " shared"
        } else if one.active {
            ""
        } else {
            " inactive"
        };
        format!("{}:{} of {}{status}", one.name, one.revision, one.owner)
    };
    match state.definitions(line.get("owner").unwrap_or("ann"), &asked) {
        Err(rejection) => format!("REJECTED {rejection}"),
        Ok(page) => {
            let next = (!page.next_page_token.is_empty())
                .then(|| format!("next {}", page.next_page_token));
            render::list(page.definitions.iter().map(one).chain(next), ", ")
        }
    }
}

#[test]
fn the_oldest_inactive_definitions_are_deleted_and_their_numbers_stay_used() {
    let mut world = World::new(false);
    (2..=NEWEST_RULES).for_each(|version| _ = world.obey(0, &format!("raise to={version}")));
    let register = |world: &mut World, name: &str| {
        world.obey(0, &format!("RegisterDefinition request=ann name={name}"))
    };
    register(&mut world, "kept");
    register(&mut world, "kept");
    world.obey(0, "DeregisterDefinition of=ann name=kept revision=2");
    // An empty definition counts as 1 KiB.
    for number in 0..=limits::INACTIVE_DEFINITIONS_BYTES >> 10 {
        register(&mut world, &format!("job-{number}"));
        world.obey(
            0,
            &format!("DeregisterDefinition of=ann name=job-{number} revision=1"),
        );
    }
    assert_eq!(
        world.obey(0, "definitions page-size=1"),
        "job-1:1 of ann inactive, next job-10:1"
    );
    register(&mut world, "kept");
    assert_eq!(
        world.obey(0, "definitions name=kept"),
        "kept:3 of ann, kept:1 of ann"
    );
}
