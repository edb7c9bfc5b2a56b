//! Fault injection around a pool. A forecast has no faults; a storm may have all of them.

use crate::random::Random;

/// Chances in a thousand; all 0 where nothing goes wrong.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// The leader is lost between a decision and the fleet's call.
    pub lost_leader: u64,
    /// An order is carried out twice.
    pub repeated: u64,
    /// An order is carried out, or answered, late.
    pub late: u64,
    /// An order reports failure, whether or not it was carried out.
    pub failed: u64,
    /// A machine never joins.
    pub dead: u64,
    /// Machines come from an Auto Scaling group.
    pub in_group: bool,
}

/// The real outcome of an order for which the fleet reports failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The order was not carried out.
    Undone,
    /// The order was carried out.
    Done,
}

/// An order that is late comes within this time: coordinators end calls after a minute.
const LATE_MS: u64 = 59_000;
/// Workers come back to another leader within this time.
const RETURN_MS: u64 = 3_000;

impl Faults {
    /// The group that a pool's machines come from.
    pub fn group(&self, pool: &str) -> Option<String> {
        self.in_group.then(|| pool.to_owned())
    }

    pub fn loses_leader(&self, chance: &mut Random) -> bool {
        chance.chance(self.lost_leader)
    }

    pub fn repeats(&self, chance: &mut Random) -> bool {
        chance.chance(self.repeated)
    }

    pub fn boots(&self, chance: &mut Random) -> bool {
        !chance.chance(self.dead)
    }

    pub fn late_ms(&self, chance: &mut Random) -> u64 {
        if chance.chance(self.late) {
            chance.below(LATE_MS)
        } else {
            0
        }
    }

    /// The delay before a worker reconnects.
    pub fn pause_ms(chance: &mut Random) -> u64 {
        chance.below(RETURN_MS)
    }

    pub fn fault(&self, chance: &mut Random) -> Option<Fault> {
        let is_done = chance.chance(500);
        chance
            .chance(self.failed)
            .then_some(if is_done { Fault::Done } else { Fault::Undone })
    }
}
