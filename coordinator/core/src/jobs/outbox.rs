//! The leader opens or closes the outboxes as the settings say, and writes to the log which of their ends were sent.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    internal::{MemberReport, SetOutbox, command::Command},
    v1::{Destination, WebhookState, WebhookStatus},
};
use scheduler::{Feature, Outbox};

use crate::{core::context::Context, messages::Delivery, raft::proposals::Waiter};

/// Interval between proposals. A lost proposal is repeated after it; a repeat changes nothing.
const PAUSE_MS: u64 = 250;
/// Statuses of webhooks in one command.
const STATUSES_PER_COMMAND: usize = 500;

/// The progress of this coordinator's senders, until the log has it.
#[derive(Debug, Default)]
pub(crate) struct Outboxes {
    progress: [Progress; Destination::ALL.len()],
    /// The accounting settings that other members have reported.
    accounting: BTreeMap<u64, Scope>,
    not_before_ms: u64,
}

/// The ends that an outbox collects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Closed,
    Open,
    AllTasks,
}

#[derive(Debug, Default)]
struct Progress {
    /// The positions that were sent. That stays true in every later term.
    sent: BTreeSet<u64>,
    statuses: BTreeMap<u64, WebhookStatus>,
}

impl Outboxes {
    pub(crate) fn record(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Sent {
                destination,
                positions,
            } => self.progress[destination as usize].sent.extend(positions),
            Delivery::Webhook { position, status } => {
                let progress = &mut self.progress[Destination::Webhooks as usize];
                if status.state() != WebhookState::Pending {
                    progress.sent.insert(position);
                }
                progress.statuses.insert(position, status);
            }
        }
    }

    /// Records another member's settings.
    pub(crate) fn note(&mut self, report: &MemberReport) {
        self.accounting.insert(
            report.from,
            Scope::new(report.accounting, report.accounting_tasks),
        );
    }

    /// Proposes a command for each outbox that is out of date.
    pub(crate) fn tick(&mut self, context: &mut Context) {
        if context.now_ms() < self.not_before_ms {
            return;
        }
        for destination in Destination::ALL {
            let needed = if destination == Destination::Events {
                Feature::Outbox
            } else {
                Feature::Destinations
            };
            let outbox = context.state().outbox(destination);
            let scope = self.wanted_scope(context, destination);
            let progress = &mut self.progress[destination as usize];
            progress.sent.retain(|position| outbox.holds(*position));
            progress
                .statuses
                .retain(|position, _| outbox.holds(*position));
            let is_current = scope == Scope::of(outbox)
                && progress.sent.is_empty()
                && progress.statuses.is_empty();
            if is_current || !context.state().has(needed) {
                continue;
            }
            let mut set = progress.command(destination, outbox, scope);
            if !context.state().has(Feature::Destinations) {
                set.also_sent.clear();
            }
            self.not_before_ms = context.now_ms() + PAUSE_MS;
            context.propose_urgent(Command::SetOutbox(set), Waiter::Nobody);
        }
    }

    /// Accounting collects what any voter asks for, so that a leader that lacks the setting delays rows and loses none.
    fn wanted_scope(&self, context: &Context, destination: Destination) -> Scope {
        let settings = context.settings();
        if destination != Destination::Accounting {
            return Scope::new(settings.sends_to(destination), false);
        }
        let present = Scope::of(context.state().outbox(destination));
        let others = settings
            .members
            .iter()
            .chain(&settings.leaving)
            .filter(|member| **member != settings.member);
        let scopes = others.map(|member| self.accounting.get(member).copied().unwrap_or(present));
        scopes.fold(
            Scope::new(settings.accounting, settings.accounting_tasks),
            Scope::max,
        )
    }
}

impl Scope {
    fn new(open: bool, all_tasks: bool) -> Self {
        match (open, all_tasks) {
            (false, _) => Self::Closed,
            (true, false) => Self::Open,
            (true, true) => Self::AllTasks,
        }
    }

    fn of(outbox: &Outbox) -> Self {
        Self::new(outbox.is_open(), outbox.takes_all_tasks())
    }
}

impl Progress {
    fn command(&mut self, destination: Destination, outbox: &Outbox, scope: Scope) -> SetOutbox {
        // An end must not leave before its status, so the command stops at the first status that doesn't fit.
        let end = self
            .statuses
            .keys()
            .nth(STATUSES_PER_COMMAND)
            .copied()
            .unwrap_or(outbox.next_position());
        let unsent = outbox
            .since(0)
            .map(|(position, _)| position)
            .find(|position| !self.sent.contains(position));
        let sent = unsent.unwrap_or(end).min(end);
        let webhook_statuses = self
            .statuses
            .range(..end)
            .map(|(position, status)| (*position, status.clone()))
            .collect();
        // The status of a pending end is proposed only once, since the next try reports it again.
        self.statuses
            .retain(|position, _| *position >= end || self.sent.contains(position));
        SetOutbox {
            destination: destination.into(),
            open: scope != Scope::Closed,
            all_tasks: scope == Scope::AllTasks,
            sent,
            also_sent: self.sent.range(sent..end).copied().collect(),
            webhook_statuses,
        }
    }
}
