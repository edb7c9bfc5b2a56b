//! Passes the findings of the health checks to the core, and makes space on a full disk.

use std::sync::Arc;

use worker_core::Input;

use super::{Agent, Event, contact::OldKeeper};
use crate::machine::disks;

/// Whether an event is a failure of staging that would be final, unless the worker's access to S3 is to blame.
pub(super) fn is_final_staging_failure(event: &Event) -> bool {
    match event {
        Event::Prepared(_, Err(failure))
        | Event::Input(Input::StagedOut {
            result: Err(failure),
            ..
        }) => !failure.retryable,
        _ => false,
    }
}

impl Agent {
    /// Advances the timed checks by a second.
    pub(super) fn tick_health(&mut self) {
        self.health.tick();
        self.tick_store_check();
        self.report_health();

        // Without its keeper the agent doesn't know which images are in use.
        if self.health.is_cache_disk_full() && self.keeper.is_some() {
            self.evict_caches();
        }
    }

    pub(super) fn tick_store_check(&self) {
        let grid_prefix = &self.session_record.grid_prefix;
        self.health.store.tick(grid_prefix, &self.staging);
    }

    /// Checks the disks and shares at once, so that a failure which they have caused isn't blamed on the task.
    pub(super) fn check_health(&mut self) {
        self.health.refresh();
        self.report_health();
    }

    fn report_health(&mut self) {
        let mut which = self.health.full_disk().unwrap_or_default();
        if !which.is_empty() {
            self.delete_unstored_logs();
        }
        if which.is_empty() && matches!(self.old_keeper, OldKeeper::Paused(_)) {
            proto::legacy::OLD_KEEPER.clone_into(&mut which);
        }
        self.step(Input::FullDisk { which });

        let faults = self.health.faults();
        self.step(Input::Faults { faults });
    }

    /// Deletes cached inputs, and then unused images, until the disk has space again.
    fn evict_caches(&mut self) {
        self.eviction.take_if(|eviction| eviction.is_finished());
        if self.eviction.is_some() {
            return;
        }

        let state_dir = self.config.state_dir.clone();
        let stage = self.stage.clone();
        let images = Arc::clone(&self.images);
        self.eviction = Some(self.staging.spawn_blocking(move || {
            while disks::is_short(&state_dir) {
                let has_evicted = stage.evict_one() || images.evict_one();
                if !has_evicted {
                    return;
                }
            }
        }));
    }
}
