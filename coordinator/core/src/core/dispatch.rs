//! The way of a call to its handler in the routing table: it is unwrapped, waits for a confirmed read and for the
//! history if it must, and is authorized.

use proto::{
    ErrorReason,
    internal::{Caller, Refusal, call_request::Request},
    v1::Role,
};
use scheduler::{Feature, Outcome};

use super::{
    outcomes,
    routes::{Kind, Parts, allows, answered_anywhere, call_name, permission_for, row},
};
use crate::{
    auth::{
        access, audit,
        authorization::{Action, Permission, Rights},
        last_admin,
    },
    calls::CallOrigin,
    history::Purpose,
    jobs::{definitions, revisions},
    limits,
    messages::CallId,
    observer::Work,
    raft::{proposals::Waiter, reads::Reader},
    refusal::{self, Code},
    schedules,
    workers::task_calls,
};

impl Parts<'_> {
    /// Takes up a call, once this coordinator leads.
    pub(super) fn arrived_at_leader(&mut self, call: CallId, mut caller: Caller, request: Request) {
        if !self.context.state().has(Feature::AccessControl) {
            // An older member would halt at an entry that contains the caller's address.
            caller.address.clear();
        }
        if !self.is_allowed(call, &caller, &request) {
            return;
        }
        let (origin, request) = match self.unwrap_task_call(
            CallOrigin {
                call,
                caller,
                parent: None,
            },
            request,
        ) {
            Ok(asked) => asked,
            Err(refused) => return self.context.finish(call, Err(refused)),
        };
        if row(&request).1 == Kind::Write && !self.needs_read(&origin.caller, &request) {
            self.authorize_and_run(origin, request);
        } else {
            self.context.read(Reader::Query { origin, request });
        }
    }

    /// Handles a call that arrives at a follower.
    pub(super) fn arrived_at_follower(&mut self, call: CallId, caller: Caller, request: Request) {
        if !self.is_allowed(call, &caller, &request) {
            return;
        }
        if self.context.is_led() && answered_anywhere(&request) {
            self.context.read(Reader::Query {
                origin: CallOrigin {
                    call,
                    caller,
                    parent: None,
                },
                request,
            });
        } else {
            self.context.finish(call, Err(refusal::not_leader()));
        }
    }

    /// Answers a write, once the jobs that it shows are at hand.
    pub(super) fn answer_write(&mut self, call: CallId, waiter: Waiter, outcome: Outcome) {
        let purpose =
            self.history
                .fetch_first(self.context, call, Purpose::Write(waiter, outcome), &[]);
        let Some(Purpose::Write(waiter, outcome)) = purpose else {
            return;
        };
        outcomes::answer(
            self.context,
            self.history,
            self.pools.needs(),
            call,
            waiter,
            outcome,
        );
    }

    /// Answers a read from the state as it is now.
    pub(super) fn answer_read(&mut self, origin: CallOrigin, request: Request) {
        let call = origin.call;
        if !self.context.calls().contains(call) {
            return;
        }
        self.context.begin(Work::Call(call));
        // At a follower, a task's call arrives here still wrapped in its worker's call.
        match self.unwrap_task_call(origin, request) {
            Ok((origin, request)) => {
                let asked = if origin.caller.grant.is_some() {
                    permission_for(&request).jobs()
                } else {
                    Vec::new()
                };
                let purpose = Purpose::Query(origin, request);
                let purpose = self
                    .history
                    .fetch_first(self.context, call, purpose, &asked);
                if let Some(Purpose::Query(origin, request)) = purpose {
                    self.authorize_and_run(origin, request);
                }
            }
            Err(refused) => self.context.finish(call, Err(refused)),
        }
    }

    /// Unwraps a task's call into a call of the task's owner.
    fn unwrap_task_call(
        &mut self,
        origin: CallOrigin,
        request: Request,
    ) -> Result<(CallOrigin, Request), Refusal> {
        match request {
            Request::TaskCall(asked) => task_calls::unfold(
                (self.context.state(), &mut *self.specs),
                origin.call,
                &origin.caller,
                *asked,
            ),
            Request::ListOutputs(asked) if origin.caller.role() == Role::Worker => {
                let call = task_calls::of_input(
                    (self.context.state(), &mut *self.specs),
                    &origin.caller,
                    asked,
                )?;
                self.unwrap_task_call(origin, Request::TaskCall(Box::new(call)))
            }
            request => Ok((origin, request)),
        }
    }

    /// Resumes a call whose history segments have been read.
    pub(super) fn resume(&mut self, call: CallId, purpose: Purpose) {
        match purpose {
            Purpose::Query(origin, request) => self.answer_read(origin, request),
            Purpose::Write(waiter, outcome) => self.answer_write(call, waiter, outcome),
            Purpose::Feed => self.logs.stir(call),
        }
    }

    /// Runs a call's handler, or refuses the call if its caller may not make it.
    fn authorize_and_run(&mut self, origin: CallOrigin, request: Request) {
        match self.check_rights(&origin, &request) {
            Ok(()) => self.run_handler(origin, request),
            Err(refused) => self.context.finish(origin.call, Err(refused)),
        }
    }

    /// Refuses what the caller may not do, and notes the refusal in the log.
    fn check_rights(&mut self, origin: &CallOrigin, request: &Request) -> Result<(), Refusal> {
        let checked = self
            .check_roles(origin, request)
            .and_then(|()| self.check_jobs(origin, request));
        let Err(refused) =
            checked.and_then(|()| schedules::check_rights(self.context.state(), origin, request))
        else {
            return last_admin::check(self.context.state(), &origin.caller, request);
        };
        if refused.code == Code::PermissionDenied as i32 {
            if !self.context.leads() {
                // The front then asks the leader, who alone can write to the log.
                return Err(refusal::not_leader());
            }
            let jobs = permission_for(request).jobs();
            audit::note_refusal(
                self.context,
                &origin.caller,
                (call_name(request), request),
                &jobs,
                &refused,
            );
        }
        Err(refused)
    }

    fn check_roles(&self, origin: &CallOrigin, request: &Request) -> Result<(), Refusal> {
        let caller = &origin.caller;
        if caller.grant.is_none() || caller.role() != Role::Client {
            return Ok(());
        }
        if task_calls::enters_own_job(self.context.state(), origin, request) {
            return Ok(());
        }
        let permission = permission_for(request);
        let whose = |job: u64| {
            self.history
                .state_for(self.context, origin.call, job)
                .whose(job)
        };
        Rights::of(self.context.state(), caller).check(&permission, whose)?;
        self.future_job(&permission)
            .map_or(Ok(()), |job| Err(refusal::job_not_found(job)))
    }

    fn check_jobs(&self, origin: &CallOrigin, request: &Request) -> Result<(), Refusal> {
        let specs = match request {
            Request::SubmitJob(asked) => {
                asked.spec.as_deref().map_or(&[][..], std::slice::from_ref)
            }
            Request::SubmitJobs(asked) => &asked.specs,
            Request::PlanJobs(asked) => &asked.specs,
            Request::SetSchedule(asked) => &asked.specs,
            Request::DeregisterDefinition(asked) => {
                return definitions::check_owner(
                    self.context.state(),
                    &origin.caller,
                    &asked.owner,
                );
            }
            Request::RetryJob(asked) => {
                return revisions::check_rights(self.context, origin, asked);
            }
            _ => &[],
        };
        // A request with more jobs is refused for their number.
        let mut specs = specs.iter().take(limits::JOBS_IN_A_SUBMIT);
        specs.try_for_each(|spec| access::check_job(self.context, &origin.caller, spec))
    }

    /// A job that is to be changed and has not been submitted. Its owner can't be checked, and a command for it could land
    /// right behind somebody else's submit.
    fn future_job(&self, permission: &Permission) -> Option<u64> {
        let Permission::Jobs(Action::Stop | Action::Change, jobs) = permission else {
            return None;
        };
        let state = self.context.state();
        jobs.iter().copied().find(|&job| {
            state.whose(job).is_none() && state.gone(job).is_none() && !state.was_removed(job)
        })
    }

    /// Whether it takes a confirmed read, perhaps of the history, to know if the caller may do this.
    fn needs_read(&self, caller: &Caller, request: &Request) -> bool {
        let is_gone = |job: &u64| self.context.state().gone(*job).is_some();
        let is_elsewhere = |permission: Permission| {
            permission.jobs().iter().any(is_gone) || self.future_job(&permission).is_some()
        };
        caller.grant.is_some()
            && caller.role() == Role::Client
            && is_elsewhere(permission_for(request))
    }

    /// Refuses a call that the caller's role may not make.
    fn is_allowed(&mut self, call: CallId, caller: &Caller, request: &Request) -> bool {
        let allowed = allows(request).contains(&Role::try_from(caller.role).unwrap_or_default());
        if !allowed {
            let message = "this certificate's role may not make this call";
            let refused = refusal::refusal(
                Code::PermissionDenied,
                ErrorReason::WrongRole,
                message,
                "use another certificate",
            );
            self.context.finish(call, Err(refused));
        }
        allowed
    }
}
