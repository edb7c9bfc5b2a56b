//! The invariants of schedules and delayed starts: a slot has one run at most (S1), and nothing begins before its time (S2).

use proto::internal::{Entry, command::Command};
use proto::v1::{Job, RunTrigger};

use super::Oracle;
use crate::{features::SLOT_PREFIX, figures::Figures, member::wall};

/// The members' clocks need to agree only this closely.
const EARLY_MS: i64 = 2_000;

impl Oracle {
    /// Checks the firings of an entry that has been applied. Runs are counted by the jobs that users would see.
    pub(super) fn check_slots(
        &mut self,
        now_us: u64,
        entry: &Entry,
        new_jobs: &[Job],
        figures: &mut Figures,
    ) {
        for command in entry
            .commands
            .iter()
            .filter_map(|command| command.command.as_ref())
        {
            let due_ms = match command {
                Command::FireSchedule(fire) if fire.trigger() == RunTrigger::Cron => {
                    fire.slot.as_ref().map(|slot| slot.time_ms)
                }
                Command::EndDelays(delays) => Some(delays.until_ms),
                _ => None,
            };
            if let Some(early_ms) = due_ms
                .map(|due_ms| due_ms - wall(now_us))
                .filter(|early_ms| *early_ms > EARLY_MS)
            {
                self.violated(
                    "S2",
                    format!("{} comes {early_ms} ms early", scheduler::name_of(command)),
                );
            }
        }

        for Job { id, name, .. } in new_jobs {
            if !name.starts_with(SLOT_PREFIX) {
                continue;
            }

            figures.slots += 1;
            if let Some(first) = self.slots.insert(name.clone(), *id) {
                self.violated("S1", format!("the {name} has the jobs {first} and {id}"));
            }
        }
    }
}
