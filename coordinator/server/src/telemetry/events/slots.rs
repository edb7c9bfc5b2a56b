//! The event of a schedule's slot that got no run.

use proto::v1::ScheduleRun;
use scheduler::State;
use serde_json::{Value, json};

use super::detail::{time, word};

/// A slot without a run, and its schedule.
pub struct SkippedSlot {
    key: String,
    owner: String,
    name: String,
    run: ScheduleRun,
}

impl SkippedSlot {
    /// The event's `detail-type`.
    pub const KIND: &str = "Millgrid Slot Skipped";

    /// Absent if the schedule was removed, or no longer keeps this run.
    pub fn read(state: &State, id: u64, number: u32) -> Option<Self> {
        let mut view = state.schedule_view(state.schedule_by_id(id)?, |run| run == number);
        let run = view.runs.pop()?;
        let key = format!("schedule/{id}/{number}/{}", run.slot.unwrap_or_default().seconds);
        Some(Self { key, owner: view.owner, name: view.name, run })
    }

    /// The event's `detail`. It leaves out the text of a refusal, which may name secrets and folders.
    pub fn detail(&self, grid: &str) -> Value {
        json!({
            "grid": grid,
            "key": self.key,
            "schedule": self.name,
            "owner": self.owner,
            "slot": time(self.run.slot),
            "reason": word(self.run.reason().as_str_name(), "SLOT_REASON_"),
            "missed_after": time(self.run.missed_after),
        })
    }
}
