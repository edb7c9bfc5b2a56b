//! The keeper's reports of processes that outlive SIGKILL.

use worker_core::Input;
use worker_keeper::{UNKILLABLE_MS, protocol::Unkillable};

use super::Agent;
use crate::keeper;

impl Agent {
    pub(super) fn handle_unkillable(&mut self, report: &Unkillable) {
        let Some(key) = keeper::core_key(report.key) else {
            return;
        };
        let process = format!("process {} ({})", report.pid, report.name);
        let seconds = report.waited_ms / 1_000;

        if report.waited_ms < UNKILLABLE_MS {
            tracing::warn!(attempt = %key, seconds, "{process} has outlived SIGKILL; its task waits for it");
            return;
        }

        tracing::error!(
            attempt = %key,
            seconds,
            "{process} has outlived SIGKILL; repair the file system or device that it waits for, or reboot"
        );
        self.step(Input::Unkillable { key, process });
    }
}
