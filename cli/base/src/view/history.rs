//! The retention of ended jobs, and the size of the history.

use std::time::Duration;

use proto::v1;
use serde::Serialize;

use super::{counted, times};
use crate::grammar::duration;

/// The rules version that has no history yet.
const WITHOUT_HISTORY: u32 = 1;

/// The history as JSON has it.
#[derive(Debug, Serialize)]
pub struct History {
    keep_seconds: f64,
    keep_jobs: u64,
    moved_jobs: u64,
    segments: u64,
    settled_segments: u64,
    /// The version of the rules by which log entries are applied.
    pub rules_version: u32,
}

impl From<&v1::History> for History {
    fn from(history: &v1::History) -> Self {
        Self {
            keep_seconds: times::seconds(history.keep.as_ref()).unwrap_or_default(),
            keep_jobs: history.keep_jobs,
            moved_jobs: history.moved_jobs,
            segments: history.segments,
            settled_segments: history.settled_segments,
            rules_version: history.rules_version,
        }
    }
}

impl History {
    /// The human-readable form.
    pub fn screen(&self) -> Vec<String> {
        let Self {
            keep_jobs,
            settled_segments,
            rules_version,
            ..
        } = self;
        let span = duration::exact(Duration::from_secs_f64(self.keep_seconds));
        let kept = match (self.keep_seconds > 0.0, keep_jobs) {
            (true, 1..) => {
                format!("finished jobs stay in memory for {span}, at most {keep_jobs} of them")
            }
            _ => "finished jobs don't stay in memory".to_owned(),
        };
        let moved = format!(
            "in the history: {} in {}, {settled_segments} of them stored on a quorum of coordinators",
            counted(self.moved_jobs, "job"),
            counted(self.segments, "segment"),
        );
        let mut rules = format!("log rules: version {rules_version}");
        if *rules_version <= WITHOUT_HISTORY {
            rules += "; nothing moves before version 2, which every coordinator must support";
        }
        vec![kept, moved, rules]
    }
}
