//! Placement near inputs. It only chooses among workers that have room now, so no task waits for a worker's cache.

use std::collections::BTreeMap;

use super::{Planner, lanes::Head};

/// A source of which workers hold a task's inputs. The planner opens no spec, and caches aren't in the state.
pub trait Locality {
    /// The holders of a task's inputs; `spec` is its job's, encoded. `None` places the rest of the job as usual, which is also
    /// how an implementation bounds its own work.
    fn holders(&mut self, job: u64, spec: &[u8], ordinal: u32) -> Option<Holders>;
}

/// The workers that hold inputs of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Holders {
    /// The size of the inputs that each session holds.
    pub held_mib: BTreeMap<u64, u32>,
    /// All tasks of the job have these inputs.
    pub of_all_tasks: bool,
}

impl<'s> Planner<'s> {
    /// Grants up to `most` tasks of a head, in their order, for as long as their inputs matter; how many it granted.
    pub(super) fn place_near(&mut self, head: &Head<'s>, alternative: usize, most: u64) -> u64 {
        let requirements = &*head.bucket.requirements;
        let shape = &head.bucket.requirements.shapes[alternative];
        let key = (&*head.bucket.queue, requirements, alternative);
        let mut granted = 0;
        while granted < most
            && let Some((ordinal, holders)) = self.holders_from(head, self.next_ordinal(head))
        {
            let wanted = if holders.of_all_tasks {
                most - granted
            } else if holders.held_mib.is_empty() {
                // Tasks whose inputs nobody holds are placed together, as those without inputs are.
                let capacity =
                    self.spreads[&key].remaining_capacity(&self.workers, shape, most - granted);
                let Some(count) = self.tasks_before_held(head, ordinal, capacity) else {
                    break;
                };
                count
            } else {
                1
            };
            let spread = self.spreads.get_mut(&key).expect("it was made");
            let mut near = spread.of_holders(&self.workers, requirements, &holders.held_mib);
            let mut shares =
                near.take(&mut self.workers, requirements, shape, wanted as usize, &[]);
            if shares.is_empty() {
                shares = spread.take(&mut self.workers, requirements, shape, wanted as usize, &[]);
            }
            let count = self.hand_out(head, &shares, alternative, false);
            granted += count;
            if count < wanted {
                break;
            }
        }
        granted
    }

    /// Counts queued tasks from `ordinal` up to one whose inputs a worker holds, if that is among the first `most`.
    fn tasks_before_held(&mut self, head: &Head, mut ordinal: u32, most: u64) -> Option<u64> {
        for count in 1..most {
            let (next, holders) = self.holders_from(head, ordinal + 1)?;
            if !holders.held_mib.is_empty() {
                return Some(count);
            }
            ordinal = next;
        }
        None
    }

    /// The first queued task at or above `from`, and the holders of its inputs.
    fn holders_from(&mut self, head: &Head, from: u32) -> Option<(u32, Holders)> {
        let ordinal = self.queued_from(head, from)?;
        let job = self.job(head.job_id());
        Some((
            ordinal,
            self.locality
                .as_deref_mut()?
                .holders(head.job_id(), job.text.spec(), ordinal)?,
        ))
    }
}
