//! The routing table: for each call, who may make it, when it is handled, and by which function. A call without a row
//! is a compile error.

use proto::internal::{Caller, Mark, Refusal, call_request::Request, call_response::Response, command::Command};
use proto::v1::{self, Role};
use scheduler::Outcome;

use super::{desk::Desk, outcomes};
use crate::{
    access, audit,
    calls::Asker,
    execs::Execs,
    folders,
    grants::Specs,
    history::{self, History, Purpose},
    holdings,
    inputs::Inputs,
    jobs, limits,
    logs::Logs,
    marks::Marks,
    messages::CallId,
    observer::Work,
    operations,
    paces::Paces,
    pools::Pools,
    progress::Progress,
    proposals::Waiter,
    queries,
    reads::Reader,
    refusal,
    rights::{Deed, Need, Rights},
    sessions::Sessions,
    streams::Streams,
    task_calls,
    watches::{self, Watches},
};

/// The callers that may make a call. Among clients the call's [`Need`] decides; a test holds every need to its
/// audience's line in `rights/audiences.txt`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Audience {
    /// Clients with any role.
    Clients,
    /// The job's owner, and the viewers of its queue.
    Viewers,
    /// The job's owner, and the operators of its queue.
    Owners,
    /// Like `Owners`, but the owner must still be a submitter.
    Editors,
    /// The job's owner while a submitter, and admins.
    Guests,
    /// The submitters of the queue.
    Submitters,
    AnySubmitter,
    QueueOperators,
    /// The operators of the whole grid.
    Operators,
    Admins,
    Workers,
    Coordinators,
}

impl Audience {
    fn roles(self) -> &'static [Role] {
        match self {
            Self::Workers => &[Role::Worker],
            Self::Coordinators => &[Role::Coordinator],
            _ => &[Role::Client],
        }
    }
}

/// The arguments of every handler: the parts of the core, lent for one call.
pub(super) struct Parts<'a> {
    pub desk: &'a mut Desk,
    pub specs: &'a mut Specs,
    pub sessions: &'a mut Sessions,
    pub history: &'a mut History,
    pub marks: &'a mut Marks,
    pub inputs: &'a mut Inputs,
    pub execs: &'a mut Execs,
    pub logs: &'a mut Logs,
    pub watches: &'a mut Watches,
    pub streams: &'a mut Streams,
    pub paces: &'a mut Paces,
    pub pools: &'a mut Pools,
    pub progress: &'a mut Progress,
}

/// The kind of a call, which decides when and by which coordinator it is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The call reads only replicated state: any coordinator answers, once it knows that its state is current.
    Read,
    /// The call also reads leader-only state (sessions, watches, logs). It is answered once leadership is confirmed.
    LeaderRead,
    /// The leader handles the call at once, and the log decides the outcome.
    Write,
}

/// A handler's return value, which determines how the caller is answered.
trait Answer {
    fn give(self, desk: &mut Desk, call: CallId) -> Result<(), Refusal>;
}

/// The answer itself.
impl Answer for Response {
    fn give(self, desk: &mut Desk, call: CallId) -> Result<(), Refusal> {
        desk.reply(call, self);
        Ok(())
    }
}

/// The answer is the outcome of this command.
impl Answer for Command {
    fn give(self, desk: &mut Desk, call: CallId) -> Result<(), Refusal> {
        desk.propose(self, Waiter::Write(call))
    }
}

/// The handler has taken over the call and answers it itself.
impl Answer for () {
    fn give(self, _: &mut Desk, _: CallId) -> Result<(), Refusal> {
        Ok(())
    }
}

impl<T: Answer> Answer for Result<T, Refusal> {
    fn give(self, desk: &mut Desk, call: CallId) -> Result<(), Refusal> {
        self?.give(desk, call)
    }
}

/// Reads rows of `Call(request) Audience Kind need => answer;`. The need may look at the request; an answer may use the parts of
/// the core that are named in front, and who asks.
macro_rules! calls {
    (parts: $($part:ident)*; who asks: $asker:ident;
     $($call:ident($request:pat) $audience:ident $kind:ident $need:expr => $answer:expr;)*) => {
        pub(crate) fn row(request: &Request) -> (Audience, Kind) {
            match request {
                $(Request::$call(_) => (Audience::$audience, Kind::$kind),)*
            }
        }

        /// The name of a call, for people.
        fn call_name(request: &Request) -> &'static str {
            match request {
                $(Request::$call(_) => stringify!($call),)*
            }
        }

        /// The rights that a call requires of a client who is no admin by certificate.
        #[allow(unused_variables)]
        pub(crate) fn need_of(request: &Request) -> Need {
            match request {
                $(Request::$call($request) => $need,)*
            }
        }

        /// The roles that may make the call of this name; none for an unknown one.
        pub fn roles_of(call: &str) -> &'static [Role] {
            match call {
                $(stringify!($call) => Audience::$audience.roles(),)*
                _ => &[],
            }
        }

        impl Parts<'_> {
            /// Runs a call's handler, at the moment that its kind prescribes.
            fn take_up(&mut self, $asker: Asker, request: Request) {
                let call = $asker.call;
                if let Err(refused) = self.check_rights(&$asker, &request) {
                    return self.desk.finish(call, Err(refused));
                }
                $(let $part = &mut *self.$part;)*
                let given = match request {
                    $(Request::$call($request) => $answer.give(self.desk, call),)*
                };
                if let Err(refused) = given {
                    self.desk.finish(call, Err(refused));
                }
            }
        }
    };
}

calls! {
    parts: desk specs sessions history marks inputs execs logs watches streams paces pools progress;
    who asks: asker;

    SubmitJob(asked)      Submitters Write Need::submit(asked.spec.as_deref()) =>
        jobs::alone(asked).and_then(|asked| jobs::submit(desk, (marks, paces), &asker, asked));
    SubmitJobs(asked)     Submitters Write Need::submit(&asked.specs) =>
        jobs::submit(desk, (marks, paces), &asker, asked)
            .and_then(|submit| desk.propose(submit, Waiter::Jobs(asker.call)));
    StreamConnect(_)      AnySubmitter Write Need::SubmitSomewhere => streams.connected(asker);
    UploadBlob(asked)     AnySubmitter Write Need::SubmitSomewhere => jobs::upload_blob(desk, marks, &asker, asked);
    PlanJobs(asked)       Submitters Read Need::submit(&asked.specs) => queries::plan_jobs(desk, asked);
    GetJob(asked)         Viewers Read if asked.last { Need::AnyRole } else { Need::see(asked.job_id) } =>
        queries::get_job(desk, history, &asker, &asked);
    ListJobs(asked)       Clients Read Need::AnyRole => queries::list_jobs(desk, history, &asker, &asked);
    ListTasks(asked)      Viewers Read Need::see(asked.job_id) =>
        queries::list_tasks(history.state_for(desk, asker.call, asked.job_id), &asked);
    // A worker resolves `job:N/PATH` inputs by this call, as a call of the task that has them.
    ListOutputs(asked)    Owners Read Need::read(asked.job_id) => queries::list_outputs(desk, history, &asker, &asked);
    // Only the leader has the workers' staging reports.
    ExplainJob(asked)     Viewers LeaderRead Need::see(asked.job_id) =>
        queries::explain(desk, history, (sessions, pools.needs()), &asker, &asked);
    WatchJobs(asked)      Viewers LeaderRead watches::need(asked) => watches.watch(desk, history, &asker, &asked);
    ReadLogs(asked)       Owners LeaderRead Need::read(asked.job_id) => logs.read(desk, history, asker.call, &asked);
    WriteInput(asked)     Editors Write Need::change(asked.job_id) => inputs.write(desk, specs, sessions, &asker, asked);
    ExecTask(asked)       Guests Write Need::Jobs(Deed::Enter, vec![asked.job_id]) => execs.step(desk, sessions, &asker, asked);
    ReportProgress(asked) Clients Write Need::AnyRole => progress.report(&asker, &asked);
    // Jobs that the caller may not see are left out, as in any list.
    ListProgress(asked)   Clients LeaderRead Need::AnyRole => progress.list(desk.state(), sessions, &asker, &asked);
    CancelJob(asked)      Owners Write Need::stop(asked.job_id) => jobs::cancel(desk, &asker, asked);
    RetryJob(asked)       Editors Write Need::change(asked.job_id) => jobs::retry(desk, specs, &asker, asked);
    HoldJob(asked)        Owners Write Need::stop(asked.job_id) => jobs::set_hold(&asker, asked.request_id, asked.job_id, true);
    ReleaseJob(asked)     Editors Write Need::change(asked.job_id) =>
        jobs::set_hold(&asker, asked.request_id, asked.job_id, false);
    SetJob(asked)         Editors Write Need::change(asked.job_id) => operations::set_job(&asker, asked);
    RemoveJob(asked)      Editors Write Need::change(asked.job_id) => jobs::remove(desk, &asker, asked);

    GetQueue(asked)       Clients Read Need::AnyRole => queries::get_queue(desk, &asker, &asked);
    ListQueues(_)         Clients Read Need::AnyRole => queries::list_queues(desk);
    CreateQueue(asked)    Operators Write Need::all() => operations::create_queue(&asker, asked);
    SetQueue(asked)       QueueOperators Write Need::Operate(asked.name.clone()) => operations::set_queue(&asker, asked);
    DeleteQueue(asked)    Operators Write Need::all() => operations::delete_queue(&asker, asked);
    SetQuota(asked)       QueueOperators Write Need::Operate(asked.queue.clone()) => operations::set_quota(&asker, asked);
    GetFairShare(_)       Clients Read Need::AnyRole => operations::fair_share(desk.state().half_life_ms());
    SetFairShare(asked)   Operators Write Need::all() => operations::set_fair_share(&asker, asked);
    ListLicenses(_)       Clients Read Need::AnyRole => queries::list_licenses(desk);
    SetLicense(asked)     Operators Write Need::all() => operations::set_license(&asker, asked);
    ListOwners(_)         Operators Read Need::all() => queries::list_owners(desk);
    GetHistory(_)         Clients Read Need::AnyRole => history::view(desk.state());
    SetHistory(asked)     Operators Write Need::all() => operations::set_history(&asker, asked);

    GetCaller(_)          Clients Read Need::Nothing => access::get_caller(desk, &asker);
    GetFolders(asked)     Submitters LeaderRead folders::need(asked) =>
        folders::get(desk.state(), &desk.settings().folders, &asker.caller.name, &asked);
    CreateToken(asked)    Admins Write Need::Admin => access::create_token(&asker, asked);
    ListTokens(_)         Admins Read Need::Admin =>
        Response::ListTokens(v1::ListTokensResponse { tokens: desk.state().tokens() });
    RevokeToken(asked)    Admins Write Need::Admin => operations::revoke_token(&asker, asked);
    ListRoles(_)          Admins Read Need::Admin =>
        Response::ListRoles(v1::ListRolesResponse { roles: desk.state().roles() });
    SetRole(asked)        Admins Write Need::Admin => operations::set_role(&asker, asked);
    ListRevocations(_)    Admins Read Need::Admin =>
        Response::ListRevocations(v1::ListRevocationsResponse { revocations: desk.state().revoked() });
    SetRevocation(asked)  Admins Write Need::Admin => operations::set_revocation(&asker, asked);
    ListSecrets(_)        Admins Read Need::Admin =>
        Response::ListSecrets(v1::ListSecretsResponse { secrets: desk.state().secrets() });
    SetSecret(asked)      Admins Write Need::Admin => operations::set_secret(&asker, asked);
    // A front makes this call when it is asked for a certificate.
    Admit(asked)          Coordinators Write Need::Nothing => access::admit(desk, &asker, asked);
    // A front makes this call to authorize a request that it answers itself.
    CheckAdmin(_)         Admins Read Need::Admin => access::allowed();
    Audit(asked)          Coordinators Write Need::Nothing => audit::note_call(desk, asked);

    GetWorker(asked)      Clients LeaderRead Need::AnyRole => queries::get_worker(desk, sessions, &asked);
    ListWorkers(asked)    Clients LeaderRead Need::AnyRole => queries::list_workers(desk, sessions, &asked);
    DrainWorker(asked)    Operators Write Need::all() => operations::drain_worker(&asker, asked);
    CordonWorker(asked)   Operators Write Need::all() => operations::cordon_worker(&asker, asked);
    UncordonWorker(asked) Operators Write Need::all() => operations::uncordon_worker(&asker, asked);

    GetPool(asked)        Clients LeaderRead Need::AnyRole => queries::get_pool(desk, pools.needs(), &asked);
    ListPools(_)          Clients LeaderRead Need::AnyRole => queries::list_pools(desk, pools.needs());
    SetPool(asked)        Operators Write Need::all() => operations::set_pool(&asker, asked);
    DeletePool(asked)     Operators Write Need::all() => operations::delete_pool(&asker, asked);

    WorkerConnect(asked)  Workers Write Need::Nothing => sessions.connected(asker, asked.certificate_expire_s);
    FetchBlob(asked)      Workers LeaderRead Need::Nothing => holdings::fetch_blob(desk, &asker, &asked);
    CheckSecrets(asked)   Workers LeaderRead Need::Nothing => holdings::check_secrets(desk, &asker, &asked);
    // A task's call is unwrapped into a call of its owner before this table is consulted.
    TaskCall(_)           Workers Write Need::Nothing => not_here();

    // The front moves leadership, without the core.
    TransferLeader(_)     Admins Write Need::Admin => not_here();
    // A front makes this call when a client asks for the cluster's status.
    Mark(_)               Coordinators Write Need::Nothing =>
        desk.propose_urgent(Command::Mark(Mark::default()), Waiter::Mark(asker.call));
}

/// The request itself, or the task's request that a worker has wrapped in it.
fn asked(request: &Request) -> Option<&Request> {
    match request {
        Request::TaskCall(call) => call.request.as_ref()?.request.as_ref(),
        request => Some(request),
    }
}

/// The roles that may make this call. The front asks before it relays, and the leader asks again.
pub fn allows(request: &Request) -> &'static [Role] {
    let roles = asked(request).map_or(&[][..], |asked| row(asked).0.roles());
    match request {
        // A worker may forward only requests that are open to clients.
        Request::TaskCall(_) if roles.contains(&Role::Client) => &[Role::Worker],
        Request::TaskCall(_) => &[],
        _ => roles,
    }
}

/// Whether any coordinator may answer.
pub fn answered_anywhere(request: &Request) -> bool {
    asked(request).is_some_and(|asked| row(asked).1 == Kind::Read)
}

fn not_here() -> Result<(), Refusal> {
    let message = "leadership is not the core's to move";
    Err(refusal::refusal(refusal::Code::FailedPrecondition, "NOT_HERE", message, ""))
}

impl Parts<'_> {
    /// Takes up a call, once this coordinator leads.
    pub(super) fn open(&mut self, call: CallId, mut caller: Caller, request: Request) {
        if self.desk.state().rules_version() < scheduler::ACCESS_RULES {
            // An older member would halt at an entry that contains the caller's address.
            caller.address.clear();
        }
        if !self.is_allowed(call, &caller, &request) {
            return;
        }
        let (asker, request) = match self.unfold(Asker { call, caller, parent: None }, request) {
            Ok(asked) => asked,
            Err(refused) => return self.desk.finish(call, Err(refused)),
        };
        if row(&request).1 == Kind::Write && !self.needs_read(&asker.caller, &request) {
            self.take_up(asker, request);
        } else {
            self.desk.read(Reader::Query { asker, request });
        }
    }

    /// Handles a call that arrives at a follower.
    pub(super) fn arrived_at_follower(&mut self, call: CallId, caller: Caller, request: Request) {
        if !self.is_allowed(call, &caller, &request) {
            return;
        }
        if self.desk.is_led() && answered_anywhere(&request) {
            self.desk.read(Reader::Query { asker: Asker { call, caller, parent: None }, request });
        } else {
            self.desk.finish(call, Err(refusal::not_leader()));
        }
    }

    /// Answers a write, once the jobs that it shows are at hand.
    pub(super) fn answer_write(&mut self, call: CallId, waiter: Waiter, outcome: Outcome) {
        let purpose = self.history.fetch_first(self.desk, call, Purpose::Write(waiter, outcome), &[]);
        let Some(Purpose::Write(waiter, outcome)) = purpose else { return };
        outcomes::answer(self.desk, self.history, self.pools.needs(), call, waiter, outcome);
    }

    /// Answers a read from the state as it is now.
    pub(super) fn answer(&mut self, asker: Asker, request: Request) {
        let call = asker.call;
        if !self.desk.calls().contains(call) {
            return;
        }
        self.desk.begin(Work::Call(call));
        // At a follower, a task's call arrives here still wrapped in its worker's call.
        match self.unfold(asker, request) {
            Ok((asker, request)) => {
                let asked = if asker.caller.grant.is_some() { need_of(&request).jobs() } else { Vec::new() };
                let purpose = Purpose::Query(asker, request);
                let purpose = self.history.fetch_first(self.desk, call, purpose, &asked);
                if let Some(Purpose::Query(asker, request)) = purpose {
                    self.take_up(asker, request);
                }
            }
            Err(refused) => self.desk.finish(call, Err(refused)),
        }
    }

    /// Unwraps a task's call into a call of the task's owner.
    fn unfold(&mut self, asker: Asker, request: Request) -> Result<(Asker, Request), Refusal> {
        match request {
            Request::TaskCall(asked) => {
                task_calls::unfold((self.desk.state(), &mut *self.specs), asker.call, &asker.caller, *asked)
            }
            request => Ok((asker, request)),
        }
    }

    /// Resumes a call whose history segments have been read.
    pub(super) fn go_on(&mut self, call: CallId, purpose: Purpose) {
        match purpose {
            Purpose::Query(asker, request) => self.answer(asker, request),
            Purpose::Write(waiter, outcome) => self.answer_write(call, waiter, outcome),
            Purpose::Feed => self.logs.stir(call),
        }
    }

    /// Refuses what the caller may not do, and notes the refusal in the log.
    fn check_rights(&mut self, asker: &Asker, request: &Request) -> Result<(), Refusal> {
        let Err(refused) = self.check_roles(asker, request).and_then(|()| self.check_jobs(asker, request)) else {
            return Ok(());
        };
        if refused.code == refusal::Code::PermissionDenied as i32 {
            if !self.desk.leads() {
                // The front then asks the leader, who alone can write to the log.
                return Err(refusal::not_leader());
            }
            let jobs = need_of(request).jobs();
            audit::note_refusal(self.desk, &asker.caller, (call_name(request), request), &jobs, &refused);
        }
        Err(refused)
    }

    fn check_roles(&self, asker: &Asker, request: &Request) -> Result<(), Refusal> {
        let caller = &asker.caller;
        if caller.grant.is_none() || caller.role() != Role::Client {
            return Ok(());
        }
        let need = need_of(request);
        let whose = |job: u64| self.history.state_for(self.desk, asker.call, job).whose(job);
        Rights::of(self.desk.state(), caller).check(&need, whose)?;
        self.future_job(&need).map_or(Ok(()), |job| Err(refusal::job_not_found(job)))
    }

    fn check_jobs(&self, asker: &Asker, request: &Request) -> Result<(), Refusal> {
        let specs = match request {
            Request::SubmitJob(asked) => asked.spec.as_deref().map_or(&[][..], std::slice::from_ref),
            Request::SubmitJobs(asked) => &asked.specs,
            Request::PlanJobs(asked) => &asked.specs,
            _ => &[],
        };
        // A request with more jobs is refused for their number.
        let mut specs = specs.iter().take(limits::JOBS_IN_A_SUBMIT);
        specs.try_for_each(|spec| access::check_job(self.desk, &asker.caller, spec))
    }

    /// A job that is to be changed and has not been submitted. Its owner can't be checked, and a command for it could land
    /// right behind somebody else's submit.
    fn future_job(&self, need: &Need) -> Option<u64> {
        let Need::Jobs(Deed::Stop | Deed::Change, jobs) = need else { return None };
        let state = self.desk.state();
        jobs.iter()
            .copied()
            .find(|&job| state.whose(job).is_none() && state.gone(job).is_none() && !state.was_removed(job))
    }

    /// Whether it takes a confirmed read, perhaps of the history, to know if the caller may do this.
    fn needs_read(&self, caller: &Caller, request: &Request) -> bool {
        let is_gone = |job: &u64| self.desk.state().gone(*job).is_some();
        let is_elsewhere = |need: Need| need.jobs().iter().any(is_gone) || self.future_job(&need).is_some();
        caller.grant.is_some() && caller.role() == Role::Client && is_elsewhere(need_of(request))
    }

    /// Refuses a call that the caller's role may not make.
    fn is_allowed(&mut self, call: CallId, caller: &Caller, request: &Request) -> bool {
        let allowed = allows(request).contains(&Role::try_from(caller.role).unwrap_or_default());
        if !allowed {
            let message = "this certificate's role may not make this call";
            let refused =
                refusal::refusal(refusal::Code::PermissionDenied, "WRONG_ROLE", message, "use another certificate");
            self.desk.finish(call, Err(refused));
        }
        allowed
    }
}
