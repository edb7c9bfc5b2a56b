//! Gets changed `mounts` to the grid. A session keeps the labels that it began with, also when its agent is restarted.

use worker_core::Input;

use super::Agent;
use crate::{
    config::{Config, MountRule},
    files,
    session::session_record::SessionRecord,
};

/// In the state directory: the labels of the mounts with which the latest session began.
const FILE: &str = "mount-labels";

/// The session of the previous agent, if that had other mounts.
pub(super) fn outdated_session(config: &Config) -> Option<u64> {
    let reported = files::read(&config.state_dir.join(FILE)).unwrap_or_default();
    (reported != labels(config)).then(|| SessionRecord::read(&config.state_dir).session)
}

fn labels(config: &Config) -> Vec<u8> {
    config
        .images
        .mounts
        .iter()
        .flat_map(MountRule::labels)
        .collect::<Vec<_>>()
        .join("\n")
        .into_bytes()
}

impl Agent {
    /// Gives up an [outdated session](outdated_session) once it has no tasks.
    pub(super) fn replace_outdated_session(&mut self) {
        let (Some(outdated), Some(_), Some(_)) =
            (self.outdated_session, &self.keeper, self.core.standing())
        else {
            return;
        };
        if self.session_record.session != outdated {
            self.outdated_session = None;
            // At worst the next agent replaces its session too.
            let _ = files::replace(&self.config.state_dir.join(FILE), &labels(&self.config));
        } else if self.session_stream.is_some()
            && self.records.is_empty()
            && self.lingering.is_empty()
            && self.publishing.is_empty()
        {
            tracing::info!("giving up the idle session on purpose, to join with the new `mounts`");
            self.step(Input::Expired);
        }
    }
}
