//! A group is recovered from one disk, and the members that were believed lost come back. They are a majority of the former
//! group, elect a leader, and send their log to the address of the survivor.
//!
//! Coordinators refuse such messages by the cluster's id. Here that check is absent: the new ids of disks must suffice.

use replication::Input;

use crate::{
    member::Plant,
    world::{FORMER_VALUES, World},
};

/// Runs both groups side by side, with faults in the new one. Returns how many messages of the former group reached it.
pub fn lost_members_return(seed: u64, plant: Plant) -> u64 {
    let mut world = World::new(seed, plant);
    world.run(9_000);
    let mut former = world.recover_from_one_disk();
    let mut arrived = 0;
    for _ in 0..15_000 {
        world.run(1);
        former.run(1);
        for (name, message) in former.strays.drain(..) {
            let namesakes = world
                .members
                .iter_mut()
                .filter(|member| member.name == name);
            for running in namesakes.filter_map(|member| member.running.as_mut()) {
                let heard = running.replica.step(Input::Message(message.clone()));
                assert!(
                    !heard.is_err_and(|refused| refused.is_loss()),
                    "seed {seed}: the former group condemned a disk"
                );
                assert_ne!(
                    running.replica.status().leader,
                    Some(message.from),
                    "seed {seed}: a former member leads"
                );
                arrived += 1;
            }
        }
    }
    world.heal_and_check();
    let values = &world.members[0].running.as_ref().unwrap().state.values;
    assert_eq!(
        values.range(FORMER_VALUES..).next(),
        None,
        "seed {seed}: the former group wrote to the new one"
    );
    arrived
}
