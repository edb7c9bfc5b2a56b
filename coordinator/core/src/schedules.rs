//! Schedules and delayed starts at the leader (`docs/design/schedules.md`).
//!
//! Every call about a schedule asks the calendar: a write before it is proposed, and every answer for its next times.

mod calls;
mod jobs;
mod timetable;
mod trusted_clock;

use std::collections::BTreeMap;

use proto::{
    internal::{Entry, call_response::Response, state_schedules::Schedule},
    v1,
};
use scheduler::{Applied, Outcome, ScheduleOutcome, State};

pub(crate) use self::calls::{check_rights, delete, pause, resume};
use self::{calls::Write, timetable::Timetable, trusted_clock::TrustedClock};
use crate::{
    calendar::{Answer, Expression, Question},
    core::context::Context,
    messages::{CallId, Effect, ScheduleMetrics},
    raft::consistency::Marks,
};

/// The shortest interval between two readings of the members' clocks.
const LOOK_MS: u64 = 50;

/// The part of a core that keeps time for schedules and delayed starts.
#[derive(Debug)]
pub(crate) struct Schedules {
    clock: TrustedClock,
    /// The time of day at the last look; absent while the members' clocks can't be trusted.
    trusted_ms: Option<i64>,
    next_look_ms: u64,
    timetable: Timetable,
    questions: Questions,
    metrics: ScheduleMetrics,
}

/// The questions that the calendar has not answered yet.
#[derive(Debug, Default)]
struct Questions {
    last_ticket: u64,
    open: BTreeMap<u64, Purpose>,
}

/// The use of the calendar's answer.
#[derive(Debug)]
enum Purpose {
    /// The slots of the schedule with this id.
    Window(u64),
    Write(Box<Write>),
    /// A response that lacks the next times of its schedules.
    Reply(CallId, Box<Response>),
}

impl Questions {
    fn ask(&mut self, context: &mut Context, question: Question, purpose: Purpose) -> u64 {
        self.last_ticket += 1;
        self.open.insert(self.last_ticket, purpose);
        context.emit(Effect::AskCalendar { ticket: self.last_ticket, question });
        self.last_ticket
    }
}

impl Schedules {
    pub(crate) fn new(state: &State) -> Self {
        Self {
            clock: TrustedClock::new(state),
            trusted_ms: None,
            next_look_ms: 0,
            timetable: Timetable::default(),
            questions: Questions::default(),
            metrics: ScheduleMetrics::default(),
        }
    }

    pub(crate) fn metrics(&self, context: &Context) -> ScheduleMetrics {
        ScheduleMetrics {
            schedules: context.state().schedules().len() as u64,
            stalled: self.timetable.stalled(),
            clock_untrusted: self.trusted_ms.is_none().into(),
            ..self.metrics
        }
    }

    pub(crate) fn restored(&mut self, state: &State) {
        self.clock.restored(state);
    }

    pub(crate) fn resign(&mut self) {
        self.timetable = Timetable::default();
        self.questions.open.clear();
    }

    /// Notes an applied entry, on every member.
    pub(crate) fn applied(&mut self, entry: &Entry, applied: &Applied) {
        self.clock.note_entry(entry.time_ms, entry.wall_ms);
        for outcome in &applied.outcomes {
            if let Ok(Outcome::Schedule(outcome)) = outcome {
                self.metrics.runs += u64::from(outcome.first_job > 0);
                self.metrics.skipped_slots += u64::from(outcome.skipped);
                self.timetable.wake();
            }
        }
    }

    /// Follows the members' clocks, so that a new leader knows at once whether they have been steady.
    pub(crate) fn follow(&mut self, context: &Context) {
        self.look(context, None);
    }

    /// Proposes what is due. Schedules don't fire while users couldn't submit either.
    pub(crate) fn lead(&mut self, context: &mut Context, marks: &Marks, allows_writes: bool) {
        if !self.look(context, Some(context.log_ms())) {
            return;
        }
        let Some(time_ms) = self.trusted_ms else { return };
        self.timetable.end_delays(context, time_ms);
        if allows_writes && marks.check_new_work(context).is_ok() {
            self.timetable.fire(context, &mut self.questions, time_ms);
        }
    }

    /// Reads the clocks, and returns true, unless that was done a moment ago.
    fn look(&mut self, context: &Context, log_ms: Option<u64>) -> bool {
        let now_ms = context.now_ms();
        if now_ms < self.next_look_ms {
            return false;
        }
        self.next_look_ms = now_ms + LOOK_MS;
        self.trusted_ms = context.agreed_wall_ms().and_then(|wall_ms| self.clock.read(now_ms, wall_ms, log_ms));
        true
    }

    /// The firing of a schedule, or with `None` the end of delays, was applied or dropped.
    pub(crate) fn settled(&mut self, id: Option<u64>) {
        self.timetable.settled(id);
    }

    /// Handles the calendar's answer.
    pub(crate) fn answered(&mut self, context: &mut Context, ticket: u64, mut answer: Answer) {
        match self.questions.open.remove(&ticket) {
            None => {}
            Some(Purpose::Window(id)) => self.timetable.learn(id, ticket, answer.pop().and_then(Result::ok)),
            Some(Purpose::Write(write)) => {
                let call = write.asker.call;
                // The call may have been ended meanwhile, because its caller lost rights.
                if let Some(slots) = answer.pop().filter(|_| context.calls().contains(call))
                    && let Err(refused) = slots.and_then(|slots| self.write(context, *write, slots))
                {
                    context.finish(call, Err(refused));
                }
            }
            Some(Purpose::Reply(call, mut response)) => {
                for (view, slots) in views_in(&mut response).iter_mut().zip(answer) {
                    match slots {
                        Ok(_) if view.paused => {}
                        Ok(slots) => view.next_times = slots.iter().map(|slot| timestamp(slot.time_ms)).collect(),
                        Err(refused) => view.warnings.push(refused.message),
                    }
                }
                context.reply(call, *response);
            }
        }
    }

    /// Answers a write that was applied.
    pub(crate) fn answer_write(&mut self, context: &mut Context, call: CallId, outcome: &ScheduleOutcome) {
        let Some(schedule) = context.state().schedule_by_id(outcome.id) else {
            let message = "the schedule has been removed since this request was accepted";
            return context.finish(call, Err(crate::refusal::not_found("name", message, "")));
        };
        let shown = if outcome.run > 0 { outcome.run } else { schedule.last_run };
        let view = self.view(context, schedule, |run| run == shown);
        self.reply(context, call, Response::Schedule(view));
    }

    fn view(&self, context: &Context, schedule: &Schedule, shows: impl Fn(u32) -> bool) -> v1::Schedule {
        let mut view = context.state().schedule_view(schedule, shows);
        view.warnings.extend(jobs::warning(context.state(), schedule, context.wall_ms()));
        if timetable::is_ahead(schedule, context.wall_ms()) {
            view.warnings.push(format!(
                "a wrong clock has moved its last slot to {}, and nothing fires before that; reset it with `millgrid \
                 schedule resume {}`",
                timestamp(schedule.last_slot_ms),
                schedule.name
            ));
        }
        if self.trusted_ms.is_none() {
            view.warnings.push(
                "nothing fires until a majority of the coordinators' clocks agree, and have been steady for a minute"
                    .to_owned(),
            );
        }
        view
    }

    /// Sends a response once the calendar has supplied its next times.
    fn reply(&mut self, context: &mut Context, call: CallId, mut response: Response) {
        let of = |view: &v1::Schedule| Expression { cron: view.cron.clone(), tz: view.tz.clone() };
        let expressions = views_in(&mut response).iter().map(of).collect();
        let question = Question::Next { expressions, at_ms: context.wall_ms() };
        self.questions.ask(context, question, Purpose::Reply(call, Box::new(response)));
    }
}

fn views_in(response: &mut Response) -> &mut [v1::Schedule] {
    match response {
        Response::Schedule(view) => std::slice::from_mut(view),
        Response::ListSchedules(list) => &mut list.schedules,
        _ => &mut [],
    }
}

fn expression_of(schedule: &Schedule) -> Expression {
    let (cron, tz) = schedule.definition.as_ref().map(|one| (one.cron.clone(), one.tz.clone())).unwrap_or_default();
    Expression { cron, tz }
}

/// A time, rounded down to seconds.
fn timestamp(time_ms: i64) -> proto::Timestamp {
    proto::Timestamp { seconds: time_ms.div_euclid(1_000), nanos: 0 }
}
