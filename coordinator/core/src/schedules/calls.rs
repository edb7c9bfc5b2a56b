//! The handlers of `ScheduleService`.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{
        BackfillSchedule, DeleteSchedule, FireSchedule, PauseSchedule, Refusal, Request,
        ResumeSchedule, ScheduleDefinition, SetSchedule, Slot, call_request::Request as Asked,
        call_response::Response, command::Command, state_schedules::Schedule,
    },
    limits::{
        CATCH_UP_MS, CRON_BYTES, JOBS_OF_A_SCHEDULE, LIST_SCAN, LONGEST_CATCH_UP_MS, SCHEDULE_BYTES,
    },
    v1::{self, JobSpec, Overlap, RunTrigger},
    wire::Wire,
};
use scheduler::{Rejection, ScheduleOutcome, State, WorkKind};

use super::{
    jobs,
    postponed::Postponed,
    questions::{Kind, PendingWrite, Purpose, Questions, expression_of},
    timetable, trusted_clock,
};
use crate::{
    auth::authorization::{Action, Rights, queue_of},
    calendar::{Answer, Expression, Question, dialect},
    calls::CallOrigin,
    core::context::Context,
    jobs::{
        admission::Intake,
        delay::{time_ms, timestamp},
        rate_limit::SubmitRateLimiter,
        stamps,
        submission::duration_ms,
    },
    limits,
    messages::CallId,
    raft::{consistency::ConsistencyChecker, proposals::Waiter},
    refusal::{self, Code, invalid},
};

/// Refuses what the routing table can't: a task's write, and a change of another owner's schedule.
pub(crate) fn check_rights(
    state: &State,
    origin: &CallOrigin,
    request: &Asked,
) -> Result<(), Refusal> {
    let (owner, name) = match request {
        Asked::PauseSchedule(asked) => (&*asked.owner, &*asked.name),
        Asked::DeleteSchedule(asked) => (&*asked.owner, &*asked.name),
        Asked::SetSchedule(asked) => ("", &*asked.name),
        Asked::ResumeSchedule(asked) => ("", &*asked.name),
        Asked::RunSchedule(asked) => ("", &*asked.name),
        Asked::BackfillSchedule(asked) => ("", &*asked.name),
        _ => return Ok(()),
    };
    let denied = |message: String, hint| {
        refusal::refusal(
            Code::PermissionDenied,
            ErrorReason::PermissionDenied,
            message,
            hint,
        )
    };
    if origin.caller.grant.as_ref().is_some_and(|grant| grant.task) {
        let hint = "call it from outside, with a certificate of your own";
        return Err(denied("a task may not change schedules".to_owned(), hint));
    }
    // The name goes into the audit log even if the rules refuse it.
    scheduler::check_schedule_name(name)?;
    if owner.is_empty() || owner == origin.caller.name {
        return Ok(());
    }
    let rights = Rights::of(state, &origin.caller);
    if may(&rights, Action::Stop, visible(state, &rights, owner, name)?) {
        return Ok(());
    }
    let message = format!(
        "`{}` may not change schedule `{name}`, which is `{owner}`'s",
        origin.caller.name
    );
    Err(denied(
        message,
        "this needs the operator role for its queues",
    ))
}

/// Whether the caller may do this to all jobs of a schedule.
fn may(rights: &Rights<'_>, action: Action, schedule: &Schedule) -> bool {
    let mut queues = schedule
        .definition
        .iter()
        .flat_map(|definition| &definition.queues);
    queues.all(|queue| rights.may(action, (&schedule.owner, queue)))
}

fn visible<'s>(
    state: &'s State,
    rights: &Rights<'_>,
    owner: &str,
    name: &str,
) -> Result<&'s Schedule, Rejection> {
    let schedule = state
        .find_schedule(owner, name)
        .ok()
        .filter(|schedule| may(rights, Action::See, schedule));
    schedule.ok_or_else(|| Rejection::schedule_not_found(owner, name))
}

fn owner_or_caller(owner: String, origin: &CallOrigin) -> String {
    if owner.is_empty() {
        origin.caller.name.clone()
    } else {
        owner
    }
}

/// Like [`stamps::stamp`]. Several requests have the same fields, so the method is part of the content.
fn stamp<M: Wire>(
    method: &str,
    origin: &CallOrigin,
    asked: &mut M,
    id: fn(&mut M) -> &mut String,
) -> Option<Request> {
    let request = stamps::stamp(origin, asked, id)?;
    let hash = blake3::hash(&[method.as_bytes(), &request.payload_hash].concat());
    Some(Request {
        payload_hash: Bytes::copy_from_slice(hash.as_bytes()),
        ..request
    })
}

pub(crate) fn pause(origin: &CallOrigin, mut asked: v1::PauseScheduleRequest) -> Command {
    let request = stamp("pause", origin, &mut asked, |asked| &mut asked.request_id);
    Command::PauseSchedule(PauseSchedule {
        request,
        owner: owner_or_caller(asked.owner, origin),
        name: asked.name,
    })
}

pub(crate) fn delete(
    context: &mut Context,
    origin: &CallOrigin,
    mut asked: v1::DeleteScheduleRequest,
) -> Result<(), Refusal> {
    let request = stamp("delete", origin, &mut asked, |asked| &mut asked.request_id);
    let delete = DeleteSchedule {
        request,
        owner: owner_or_caller(asked.owner, origin),
        name: asked.name,
    };
    context.propose(
        Command::DeleteSchedule(delete),
        Waiter::Removal(origin.call),
    )
}

/// The handlers that ask the calendar before they answer or propose.
pub(crate) struct Handlers<'s> {
    questions: &'s mut Questions,
    postponed: &'s Postponed,
    /// The time of day; absent while the members' clocks can't be trusted.
    trusted_ms: Option<i64>,
}

impl<'s> Handlers<'s> {
    pub(super) fn new(
        questions: &'s mut Questions,
        postponed: &'s Postponed,
        trusted_ms: Option<i64>,
    ) -> Self {
        Self {
            questions,
            postponed,
            trusted_ms,
        }
    }

    pub(crate) fn set(
        &mut self,
        context: &mut Context,
        marks: &ConsistencyChecker,
        origin: CallOrigin,
        mut asked: v1::SetScheduleRequest,
    ) -> Result<(), Refusal> {
        context
            .state()
            .admit_kind(&Command::SetSchedule(SetSchedule::default()))?;
        marks.check_new_work(context)?;
        let request = stamp("set", &origin, &mut asked, |asked| &mut asked.request_id);
        let name = std::mem::take(&mut asked.name);
        let dry_run = asked.dry_run;
        let (mut definition, jobs) = definition_of(asked)?;
        // An expression that an earlier release stored keeps its slots when it is set again.
        let stored = context
            .state()
            .find_schedule(&origin.caller.name, &name)
            .map(expression_of);
        if !stored.is_ok_and(|stored| stored.cron == definition.cron && stored.tz == definition.tz)
        {
            definition.cron = dialect::translate(&definition.cron, &definition.tz);
        }
        let expression = Expression {
            cron: definition.cron.clone(),
            tz: definition.tz.clone(),
        };
        let question = Question::Check {
            expression,
            at_ms: context.wall_ms(),
        };
        self.ask(
            context,
            question,
            PendingWrite {
                origin,
                request,
                name,
                kind: Kind::Set {
                    definition,
                    jobs,
                    dry_run,
                },
            },
        );
        Ok(())
    }

    pub(crate) fn resume(
        &self,
        context: &mut Context,
        origin: &CallOrigin,
        mut asked: v1::ResumeScheduleRequest,
    ) -> Result<(), Refusal> {
        self.check_reset(context, &origin.caller.name, &asked.name)?;
        let request = stamp("resume", origin, &mut asked, |asked| &mut asked.request_id);
        let resume = ResumeSchedule {
            request,
            name: asked.name,
            caller: Some(origin.caller.clone()),
        };
        context.propose(Command::ResumeSchedule(resume), Waiter::Write(origin.call))
    }

    /// `set` and `resume` reset a last slot that lies far ahead of their entry's time. One wrong clock can decide that
    /// time, and past slots would then fire again. So the trusted time must confirm it.
    fn check_reset(&self, context: &Context, owner: &str, name: &str) -> Result<(), Refusal> {
        let schedule = context.state().find_schedule(owner, name);
        let wall_ms = context.wall_ms();
        let is_confirmed = self
            .trusted_ms
            .is_some_and(|trusted_ms| trusted_clock::is_near(trusted_ms, wall_ms));
        if is_confirmed || !schedule.is_ok_and(|schedule| timetable::is_ahead(schedule, wall_ms)) {
            return Ok(());
        }
        let message = format!(
            "the last slot of schedule `{name}` lies in the future, and the grid's clock may be wrong"
        );
        let hint = "try again once the coordinators' clocks have agreed for a minute";
        Err(refusal::refusal(
            Code::Unavailable,
            ErrorReason::ClockUntrusted,
            message,
            hint,
        ))
    }

    pub(crate) fn run(
        &mut self,
        context: &mut Context,
        (marks, paces): (&ConsistencyChecker, &mut SubmitRateLimiter),
        origin: CallOrigin,
        mut asked: v1::RunScheduleRequest,
    ) -> Result<(), Refusal> {
        let request = stamp("run", &origin, &mut asked, |asked| &mut asked.request_id);
        let schedule = context
            .state()
            .find_schedule(&origin.caller.name, &asked.name)?;
        let fire = Command::FireSchedule(FireSchedule {
            request: request.clone(),
            ..FireSchedule::default()
        });
        if !context.state().was_answered(&fire) {
            let queues = schedule
                .definition
                .iter()
                .flat_map(|definition| &definition.queues)
                .map(String::as_str);
            let mut intake = Intake::new(marks, paces);
            let owner = &origin.caller.name;
            intake.admit(context, WorkKind::Submit, owner, queues.collect())?;
        }
        let question = Question::Check {
            expression: expression_of(schedule),
            at_ms: context.wall_ms(),
        };
        let kind = Kind::Run {
            version: schedule.version,
        };
        self.ask(
            context,
            question,
            PendingWrite {
                origin,
                request,
                name: asked.name,
                kind,
            },
        );
        Ok(())
    }

    pub(crate) fn backfill(
        &mut self,
        context: &mut Context,
        marks: &ConsistencyChecker,
        origin: CallOrigin,
        mut asked: v1::BackfillScheduleRequest,
    ) -> Result<(), Refusal> {
        marks.check_new_work(context)?;
        let request = stamp("backfill", &origin, &mut asked, |asked| {
            &mut asked.request_id
        });
        let schedule = context
            .state()
            .find_schedule(&origin.caller.name, &asked.name)?;
        let required = |time: Option<proto::Timestamp>, field: &str| {
            time_ms(
                &time.ok_or_else(|| {
                    invalid(field, "the period needs a start and an end", "give both")
                })?,
                field,
            )
        };
        let from_ms = required(asked.start_time, "start_time")?;
        let to_ms = required(asked.end_time, "end_time")?;
        if from_ms > to_ms {
            return Err(invalid(
                "end_time",
                "the period ends before it starts",
                "swap the two times",
            ));
        }
        // The caller's "now" may be ahead of the grid's, and future slots fire by themselves.
        let expression = expression_of(schedule);
        let to_ms = to_ms.min(context.wall_ms());
        if from_ms > to_ms {
            return Err(invalid(
                "start_time",
                "the period is in the future",
                "a backfill runs only past slots",
            ));
        }
        let write = PendingWrite {
            origin,
            request,
            name: asked.name,
            kind: Kind::Backfill,
        };
        self.ask(
            context,
            Question::Between {
                expression,
                from_ms,
                to_ms,
            },
            write,
        );
        Ok(())
    }

    fn ask(&mut self, context: &mut Context, question: Question, write: PendingWrite) {
        self.questions
            .ask(context, question, Purpose::Write(Box::new(write)));
    }

    /// Proposes a write, with the slots that the calendar has found for it.
    pub(super) fn write(
        &mut self,
        context: &mut Context,
        write: PendingWrite,
        slots: Vec<Slot>,
    ) -> Result<(), Refusal> {
        let PendingWrite {
            origin: CallOrigin { call, caller, .. },
            request,
            name,
            kind,
        } = write;
        let slot = slots.first().cloned().unwrap_or_default();
        let command = match kind {
            Kind::Set {
                mut definition,
                jobs,
                dry_run,
            } => {
                let mut jobs = jobs::for_slot(context, caller.clone(), &name, jobs, &slot)?;
                let blobs: BTreeSet<Bytes> = jobs
                    .iter()
                    .flat_map(|job| job.blobs.iter().cloned())
                    .collect();
                definition.blobs = blobs.into_iter().collect();
                // A queue that is full or drained now may take the jobs when their slot comes.
                if let Err(rejection) = context.state().check_submit(&caller.name, &mut jobs)
                    && !rejection.is_passing()
                {
                    return Err(rejection.into());
                }
                let definition = Some(definition);
                let owner = caller.name.clone();
                if dry_run {
                    let schedule = Schedule {
                        name,
                        owner,
                        definition,
                        ..Schedule::default()
                    };
                    let view = context.state().schedule_view(&schedule, |_| false);
                    let view = v1::Schedule {
                        create_time: None,
                        update_time: None,
                        ..view
                    };
                    self.reply(context, call, Response::Schedule(view));
                    return Ok(());
                }
                self.check_reset(context, &caller.name, &name)?;
                Command::SetSchedule(SetSchedule {
                    request,
                    name,
                    definition,
                    caller: Some(caller),
                })
            }
            Kind::Run { version } => {
                let schedule = context.state().find_schedule(&caller.name, &name)?;
                let jobs = jobs::of_schedule(context, caller.clone(), schedule, &slot)?;
                let slot = Some(slot);
                let trigger = RunTrigger::Manual.into();
                let caller = Some(caller);
                let fire = FireSchedule {
                    request,
                    name,
                    version,
                    slot,
                    trigger,
                    jobs,
                    caller,
                    ..Default::default()
                };
                Command::FireSchedule(fire)
            }
            Kind::Backfill => {
                // A refusal now is more useful than a thousand refused slots.
                jobs::of_schedule(
                    context,
                    caller.clone(),
                    context.state().find_schedule(&caller.name, &name)?,
                    &slot,
                )?;
                Command::BackfillSchedule(BackfillSchedule {
                    request,
                    name,
                    slots,
                    caller: Some(caller),
                })
            }
        };
        context.propose(command, Waiter::Write(call))
    }

    pub(crate) fn get(
        &mut self,
        context: &mut Context,
        origin: &CallOrigin,
        asked: v1::GetScheduleRequest,
    ) -> Result<(), Refusal> {
        let rights = Rights::of(context.state(), &origin.caller);
        let schedule = visible(
            context.state(),
            &rights,
            &owner_or_caller(asked.owner, origin),
            &asked.name,
        )?;
        let mut view = self.view(context, schedule, |_| true);
        if may(&rights, Action::Read, schedule) {
            let jobs = jobs::specs_of(schedule)?;
            (view.specs, view.edges) = (jobs.specs, jobs.edges);
        }
        self.reply(context, origin.call, Response::Schedule(view));
        Ok(())
    }

    pub(crate) fn list(
        &mut self,
        context: &mut Context,
        origin: &CallOrigin,
        asked: &v1::ListSchedulesRequest,
    ) {
        let state = context.state();
        let caller = &*origin.caller.name;
        let rights = Rights::of(state, &origin.caller);
        let size = if asked.page_size == 0 {
            limits::MAX_PAGE_SIZE
        } else {
            limits::MAX_PAGE_SIZE.min(asked.page_size as usize)
        };
        // A token is the name and the owner of the page's first schedule. Names have no slash.
        let (name, owner) = asked.page_token.split_once('/').unwrap_or_default();
        let from = state.schedules_from(if asked.all { owner } else { caller }, name);
        let listed = from.take_while(|schedule| asked.all || schedule.owner == caller);
        let mut page = v1::ListSchedulesResponse::default();
        let mut cost = 0;
        for schedule in listed.filter(|schedule| may(&rights, Action::See, schedule)) {
            if page.schedules.len() >= size || cost >= LIST_SCAN {
                page.next_page_token = format!("{}/{}", schedule.name, schedule.owner);
                break;
            }
            let view = self.view(context, schedule, |run| run == schedule.last_run);
            cost += view.queues.len()
                + view
                    .runs
                    .iter()
                    .map(|run| run.job_count as usize)
                    .sum::<usize>();
            page.schedules.push(view);
        }
        self.reply(context, origin.call, Response::ListSchedules(page));
    }

    /// Answers a write that was applied.
    pub(crate) fn answer_write(
        &mut self,
        context: &mut Context,
        call: CallId,
        outcome: &ScheduleOutcome,
    ) {
        let Some(schedule) = context.state().schedule_by_id(outcome.id) else {
            let message = "the schedule has been removed since this request was accepted";
            return context.finish(call, Err(refusal::not_found("name", message, "")));
        };
        let shown = if outcome.run > 0 {
            outcome.run
        } else {
            schedule.last_run
        };
        let view = self.view(context, schedule, |run| run == shown);
        self.reply(context, call, Response::Schedule(view));
    }

    fn view(
        &self,
        context: &Context,
        schedule: &Schedule,
        shows: impl Fn(u32) -> bool,
    ) -> v1::Schedule {
        let mut view = context.state().schedule_view(schedule, shows);
        view.warnings
            .extend(jobs::warning(context.state(), schedule, context.wall_ms()));
        view.warnings.extend(self.postponed.warning(schedule));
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
        let of = |view: &v1::Schedule| Expression {
            cron: view.cron.clone(),
            tz: view.tz.clone(),
        };
        let expressions = views_in(&mut response).iter().map(of).collect();
        let question = Question::Next {
            expressions,
            at_ms: context.wall_ms(),
        };
        self.questions
            .ask(context, question, Purpose::Reply(call, Box::new(response)));
    }
}

/// Completes a response with the calendar's answer.
pub(super) fn with_next_times(mut response: Response, answer: Answer) -> Response {
    for (view, slots) in views_in(&mut response).iter_mut().zip(answer) {
        view.warnings.extend(dialect::warnings(&view.cron));
        match slots {
            Ok(_) if view.paused => {}
            Ok(slots) => {
                view.next_times = slots.iter().map(|slot| timestamp(slot.time_ms)).collect()
            }
            Err(refused) => view.warnings.push(refused.message),
        }
    }
    response
}

fn views_in(response: &mut Response) -> &mut [v1::Schedule] {
    match response {
        Response::Schedule(view) => std::slice::from_mut(view),
        Response::ListSchedules(list) => &mut list.schedules,
        _ => &mut [],
    }
}

/// Checks what needs neither the calendar nor the state. The definition's blobs are left empty.
fn definition_of(
    asked: v1::SetScheduleRequest,
) -> Result<(ScheduleDefinition, v1::SubmitJobsRequest), Refusal> {
    let v1::SetScheduleRequest {
        cron,
        tz,
        overlap,
        catch_up,
        specs,
        edges,
        ..
    } = asked;
    for (field, text) in [("cron", &cron), ("tz", &tz)] {
        if text.len() > CRON_BYTES {
            return Err(invalid(
                field,
                format!("it has {} bytes, {CRON_BYTES} at most", text.len()),
                "shorten it",
            ));
        }
    }
    let overlap = match Overlap::try_from(overlap) {
        Ok(Overlap::Unspecified) => Overlap::Skip,
        Ok(overlap) => overlap,
        Err(_) => {
            return Err(invalid(
                "overlap",
                "unknown overlap rule",
                "use skip, queue, replace or allow",
            ));
        }
    };
    let catch_up_ms = duration_ms(catch_up.as_ref(), "catch_up")?.unwrap_or(CATCH_UP_MS);
    if catch_up_ms > LONGEST_CATCH_UP_MS {
        return Err(invalid(
            "catch_up",
            "the catch-up time is more than 366 days",
            "give e.g. `12h`",
        ));
    }
    if specs.is_empty() || specs.len() > JOBS_OF_A_SCHEDULE {
        let message = format!(
            "{} jobs in one schedule, 1 to {JOBS_OF_A_SCHEDULE}",
            specs.len()
        );
        return Err(invalid(
            "specs",
            message,
            "use arrays, or schedule one job that submits the others",
        ));
    }
    specs.iter().try_for_each(check_repeatable)?;
    let queues: BTreeSet<String> = specs.iter().map(|spec| queue_of(spec).to_owned()).collect();
    let jobs = v1::SubmitJobsRequest {
        request_id: String::new(),
        specs,
        edges,
    };
    if jobs.encoded_len() > SCHEDULE_BYTES {
        let message = format!(
            "the jobs take {} bytes, {SCHEDULE_BYTES} at most",
            jobs.encoded_len()
        );
        return Err(invalid(
            "specs",
            message,
            "put large scripts into files, and pass them with `--in` or `--ship`",
        ));
    }
    let definition = ScheduleDefinition {
        cron: cron.split_whitespace().collect::<Vec<_>>().join(" "),
        tz: if tz.is_empty() { "UTC".to_owned() } else { tz },
        overlap: overlap.into(),
        catch_up_ms,
        jobs: jobs.encode_to_vec().into(),
        queues: queues.into_iter().collect(),
        blobs: Vec::new(),
    };
    Ok((definition, jobs))
}

/// Refuses the fields that make sense for only one run.
fn check_repeatable(spec: &JobSpec) -> Result<(), Refusal> {
    if !spec.after.is_empty() {
        let hint =
            "put the jobs that depend on each other into one job file, and schedule that with `-f`";
        return Err(invalid(
            "after",
            "a scheduled job can't wait for a job by its number",
            hint,
        ));
    }
    if spec.not_before.is_some() {
        return Err(invalid(
            "not_before",
            "a scheduled job starts at its slot",
            "leave out `--at`",
        ));
    }
    if spec.terminal.is_some() {
        return Err(invalid(
            "terminal",
            "a scheduled job has no terminal",
            "open a shell in its running task with `millgrid task exec JOB`",
        ));
    }
    if spec.takes_input {
        return Err(invalid(
            "takes_input",
            "a scheduled job has no standard input",
            "pass a file with `--in`",
        ));
    }
    Ok(())
}
