//! A Spot reclaim: tasks, ends and logs must leave the machine before it is terminated.
//!
//! After the notice nothing new starts, and unstarted attempts are returned. Running attempts go on until only their
//! grace period is left; they are then asked to stop, then killed, with a margin for reporting ends and uploading logs.

use proto::v1::{SpotNotice, worker_message};

use crate::{
    Core, Effect,
    timing::{RECLAIM_GRACE_MS, RECLAIM_MARGIN_MS, RECLAIM_MARGIN_SHARE},
};

/// The stage of a reclaim. A restarted agent begins again from the notice, which the driver keeps, and repeats its
/// orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReclaimState {
    /// Running attempts go on.
    Noticed,
    /// Running attempts were asked to stop.
    Stopping,
    /// The remaining attempts were killed.
    Killed,
    /// The driver was told to end.
    Left,
}

#[derive(Debug)]
pub(crate) struct Reclaim {
    stage: ReclaimState,
    noticed_ms: u64,
    stop_ms: u64,
    kill_ms: u64,
    ends_ms: u64,
    /// The stream on which the coordinator was told.
    told: Option<u64>,
}

impl Reclaim {
    fn new(now_ms: u64, ends_ms: u64) -> Self {
        let notice_ms = ends_ms.saturating_sub(now_ms);
        let margin_ms = RECLAIM_MARGIN_MS.min(notice_ms / RECLAIM_MARGIN_SHARE);
        let kill_ms = ends_ms - margin_ms;
        let stop_ms = kill_ms.saturating_sub(RECLAIM_GRACE_MS).max(now_ms);

        Self {
            stage: ReclaimState::Noticed,
            noticed_ms: now_ms,
            stop_ms,
            kill_ms,
            ends_ms,
            told: None,
        }
    }

    pub(crate) fn timer_ms(&self) -> Option<u64> {
        match self.stage {
            ReclaimState::Noticed => Some(self.stop_ms),
            ReclaimState::Stopping => Some(self.kill_ms),
            ReclaimState::Killed => Some(self.ends_ms),
            ReclaimState::Left => None,
        }
    }

    /// Enters the latest stage whose time has come, up to `Killed`. It may skip `Stopping`.
    fn advance(&mut self, now_ms: u64) {
        if self.stop_ms <= now_ms {
            self.stage = self.stage.max(ReclaimState::Stopping);
        }
        if self.kill_ms <= now_ms {
            self.stage = self.stage.max(ReclaimState::Killed);
        }
    }

    /// Has the stop orders repeated after a reconnect to the keeper, which may have missed them.
    pub(crate) fn order_again(&mut self) {
        self.stage = match self.stage {
            ReclaimState::Left => ReclaimState::Left,
            ReclaimState::Noticed | ReclaimState::Stopping | ReclaimState::Killed => {
                ReclaimState::Noticed
            }
        };
    }
}

impl Core {
    /// Begins a reclaim that ends with the machine's termination at `ends_ms`. A later notice can only shorten the time.
    pub(crate) fn spot_notice(&mut self, ends_ms: u64) {
        if let Some(reclaim) = &self.reclaim
            && reclaim.ends_ms <= ends_ms
        {
            return;
        }
        self.reclaim = Some(Reclaim::new(self.now_ms, ends_ms));
    }

    /// Whether the worker can vanish unnoticed by any task: it holds no attempt, and gets no more, because the grid has
    /// answered a renewal that followed the Spot notice.
    pub fn is_drained(&self) -> bool {
        let Some(reclaim) = &self.reclaim else {
            return false;
        };

        let holds_attempts = self.attempts.keys().next().is_some();
        if holds_attempts {
            return false;
        }

        match &self.session {
            Some(session) => session.is_renewed_after(reclaim.noticed_ms),
            None => true,
        }
    }

    /// During a reclaim, tells the coordinator, returns unstarted attempts, and stops or kills running ones when it is time.
    pub(crate) fn tick_reclaim(&mut self) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };

        let before = reclaim.stage;
        reclaim.advance(self.now_ms);
        let after = reclaim.stage;

        if let Some(stream) = self.link.open()
            && reclaim.told != Some(stream)
        {
            self.send_reclaim_notice();
        }

        // This precedes any end, so that no freed slot is taken again.
        for key in self.attempts.take_unstarted() {
            self.give_back(key);
        }

        // A late tick may pass both stages, and then does the work of both.
        if before < ReclaimState::Stopping && after >= ReclaimState::Stopping {
            self.reclaim_running();
        }
        if before < ReclaimState::Killed && after >= ReclaimState::Killed {
            self.kill_reclaimed();
        }
    }

    /// Emits `Effect::Leave` once the machine's time is up. Called last, so that all other outputs come before.
    pub(crate) fn leave_if_due(&mut self) {
        let Some(reclaim) = &mut self.reclaim else {
            return;
        };

        if reclaim.ends_ms <= self.now_ms && reclaim.stage != ReclaimState::Left {
            reclaim.stage = ReclaimState::Left;
            self.effects.push(Effect::Leave);
        }
    }

    /// Sends the Spot notice, so that the coordinator grants nothing more. It is repeated with each renewal.
    pub(crate) fn send_reclaim_notice(&mut self) {
        if let Some(reclaim) = &mut self.reclaim
            && let Some(stream) = self.link.open()
        {
            reclaim.told = Some(stream);
            self.send(stream, worker_message::Message::SpotNotice(SpotNotice {}));
        }
    }
}
