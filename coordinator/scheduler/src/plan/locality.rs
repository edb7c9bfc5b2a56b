//! Placement near inputs. It only chooses among workers that have room now, so no task waits for a worker's cache.

use std::collections::BTreeMap;

use super::{
    Planner,
    grants::{Allotment, GrantKind},
    lanes::Head,
    spread::SpreadKey,
};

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

/// A queued task, and the workers that hold its inputs.
struct LocatedTask {
    ordinal: u32,
    holders: Holders,
}

impl<'s> Planner<'s> {
    /// Grants up to `most` tasks of a head, in their order, for as long as their inputs matter. Returns their number.
    pub(super) fn place_near(&mut self, head: &Head<'s>, alternative: usize, most: u64) -> u64 {
        let mut granted = 0;
        while granted < most
            && let Some(task) = self.locate_from(head, self.next_ordinal(head))
            && let Some(wanted) = self.tasks_placed_alike(head, alternative, &task, most - granted)
        {
            let allotments = self.take_near(head, alternative, &task.holders, wanted as usize);
            let count = self.hand_out(head, &allotments, alternative, GrantKind::Now);
            granted += count;
            if count < wanted {
                break;
            }
        }
        granted
    }

    /// The number of tasks from `first` on, up to `most`, that can be placed together because they have the same holders.
    /// `None` if inputs make no difference to the tasks that still fit.
    fn tasks_placed_alike(
        &mut self,
        head: &Head<'s>,
        alternative: usize,
        first: &LocatedTask,
        most: u64,
    ) -> Option<u64> {
        if first.holders.of_all_tasks {
            return Some(most);
        }
        if !first.holders.held_mib.is_empty() {
            return Some(1);
        }

        // Tasks whose inputs nobody holds are placed together, as those without inputs are.
        let shape = &head.requirements().shapes[alternative];
        let spread = &self.spreads[&SpreadKey::new(head, alternative)];
        let fitting = spread.remaining_capacity(&self.workers, shape, most);
        self.tasks_before_held(head, first.ordinal, fitting)
    }

    /// Takes capacity for up to `wanted` tasks on the holders of their inputs, or on other workers if no holder has any.
    fn take_near(
        &mut self,
        head: &Head<'s>,
        alternative: usize,
        holders: &Holders,
        wanted: usize,
    ) -> Vec<Allotment> {
        let requirements = head.requirements();
        let shape = &requirements.shapes[alternative];
        let key = SpreadKey::new(head, alternative);
        let spread = self.spreads.get_mut(&key).expect("it was made");

        let mut near = spread.of_holders(&self.workers, requirements, &holders.held_mib);
        let allotments = near.take(&mut self.workers, requirements, shape, wanted, &[]);
        if !allotments.is_empty() {
            return allotments;
        }

        spread.take(&mut self.workers, requirements, shape, wanted, &[])
    }

    /// Counts queued tasks from `ordinal` up to one whose inputs a worker holds, if that is among the first `most`.
    fn tasks_before_held(&mut self, head: &Head, mut ordinal: u32, most: u64) -> Option<u64> {
        for count in 1..most {
            let next = self.locate_from(head, ordinal + 1)?;
            if !next.holders.held_mib.is_empty() {
                return Some(count);
            }
            ordinal = next.ordinal;
        }
        None
    }

    /// The first queued task at or above `from`, with the holders of its inputs. A worker to which it is hinted has them all.
    fn locate_from(&mut self, head: &Head, from: u32) -> Option<LocatedTask> {
        let ordinal = self.queued_from(head, from)?;
        let job = self.job(head.job_id());

        if let Some(session) = self.hints.holder(head.job_id(), ordinal) {
            let holders = Holders {
                held_mib: BTreeMap::from([(session, 1)]),
                of_all_tasks: false,
            };
            return Some(LocatedTask { ordinal, holders });
        }

        let locality = self.locality.as_deref_mut()?;
        let holders = locality.holders(head.job_id(), job.text.spec(), ordinal)?;
        Some(LocatedTask { ordinal, holders })
    }
}
