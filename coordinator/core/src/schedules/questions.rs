//! The leader's open questions to the calendar.

use std::collections::BTreeMap;

use proto::{
    internal::{Request, ScheduleDefinition, call_response::Response, state_schedules::Schedule},
    v1,
};

use crate::{
    calendar::{Expression, Question},
    calls::CallOrigin,
    core::context::Context,
    messages::{CallId, Effect},
};

/// The questions that the calendar has not answered yet.
#[derive(Debug, Default)]
pub(super) struct Questions {
    last_ticket: u64,
    open: BTreeMap<u64, Purpose>,
}

/// The use of the calendar's answer.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The slots of the schedule with this id.
    Window(u64),
    Write(Box<PendingWrite>),
    /// A response that lacks the next times of its schedules.
    Reply(CallId, Box<Response>),
}

/// A write that waits for the calendar.
#[derive(Debug)]
pub(super) struct PendingWrite {
    pub origin: CallOrigin,
    pub request: Option<Request>,
    pub name: String,
    pub kind: Kind,
}

#[derive(Debug)]
pub(super) enum Kind {
    Set {
        definition: ScheduleDefinition,
        jobs: v1::SubmitJobsRequest,
        dry_run: bool,
    },
    Run {
        version: u64,
    },
    Backfill,
}

impl Questions {
    pub(super) fn ask(
        &mut self,
        context: &mut Context,
        question: Question,
        purpose: Purpose,
    ) -> u64 {
        self.last_ticket += 1;
        self.open.insert(self.last_ticket, purpose);
        context.emit(Effect::AskCalendar {
            ticket: self.last_ticket,
            question,
        });
        self.last_ticket
    }

    /// The purpose of a question that the calendar has answered, unless it was forgotten.
    pub(super) fn close(&mut self, ticket: u64) -> Option<Purpose> {
        self.open.remove(&ticket)
    }

    pub(super) fn forget(&mut self) {
        self.open.clear();
    }
}

pub(super) fn expression_of(schedule: &Schedule) -> Expression {
    let (cron, tz) = schedule
        .definition
        .as_ref()
        .map(|one| (one.cron.clone(), one.tz.clone()))
        .unwrap_or_default();
    Expression { cron, tz }
}
