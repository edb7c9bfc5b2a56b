//! Starts the upload of outputs while their attempts run.

use std::sync::Arc;

use worker_core::Key;

use super::Agent;
use crate::{
    layout::WORK,
    stage::{
        ResolvedOutput,
        output::streaming::{Source, Streamer},
    },
};

impl Agent {
    /// Begins to stream the outputs of an attempt whose process runs, if its job asks for that. A repeat changes nothing.
    pub(super) fn begin_streaming(&mut self, key: Key) {
        let Some(record) = self
            .records
            .get(&key)
            .filter(|record| record.streamer.is_none())
        else {
            return;
        };
        let asked = record.memo.outputs.iter().filter(|output| output.stream);
        let outputs: Vec<_> = asked
            .map(|output| ResolvedOutput {
                optional: true,
                ..ResolvedOutput::new(output, record.memo.current_staging)
            })
            .collect();
        if outputs.is_empty() {
            return;
        }
        let source = Source {
            directory: record.directory.join(WORK),
            user: record.memo.ids(),
            outputs,
            labels: self.labels(key, record.memo.index),
            grid_prefix: self.session_record.grid_prefix.clone(),
        };
        let stage = self.stage.clone();
        let grid = Arc::clone(&self.grid);
        let session_record = self.session_record.clone();
        let of_owner = async move { stage.for_owner(&grid, &session_record, key).await };
        let streamer = Streamer::start(&self.staging, of_owner, source);
        self.records
            .entry(key)
            .and_modify(|record| record.streamer = Some(streamer));
    }
}
