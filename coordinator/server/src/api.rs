//! The public API: every public method becomes one call of the core that leads, here or elsewhere.

mod accounting;
mod archives;
pub(crate) mod balancer;
pub(crate) mod calls;
pub(crate) mod cluster;
pub(crate) mod identities;
mod jobs;
pub mod listener;
pub(crate) mod memory_budget;
mod methods;
pub(crate) mod open_calls;
pub(crate) mod permits;
pub(crate) mod relay;
mod results;
pub(crate) mod routes;
pub mod serve;
pub mod services;
mod sessions;
pub mod status;
mod stored;
mod streams;

use std::{pin::Pin, sync::Arc, time::Duration};

use coordinator_core::{allows, answered_anywhere};
use futures::{Stream, stream};
use proto::{
    ErrorReason,
    internal::{
        AuditRequest, CallRequest, CheckAdminRequest, MarkRequest, TaskCall, call_request,
        call_response,
    },
    v1::{AttemptKey, GetFairShareRequest, Role},
};
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Extensions, Response, Status};

use self::{
    calls::{Call, LeaderRoute, Sink, overloaded, wrong_role},
    memory_budget::{Account, BudgetGuard},
    relay::RelayError,
};
use crate::{
    auth::credentials::Broker,
    cluster::member::{Member, Running},
    identity::Identity,
};

use stored::Stored;

/// Without a leader a worker's stream is held for so long, and then refused.
const STREAM_WAIT: Duration = Duration::from_secs(3);
/// A client's longest wait for a leader. It is short, so that callers with tight deadlines learn the cause.
pub const CALL_WAIT: Duration = Duration::from_millis(750);
/// A mark that takes longer counts as not committed.
const MARK_WAIT: Duration = Duration::from_secs(1);
/// Answers of at least this many bytes are charged until sent; smaller ones fit into the connection's buffers.
const LARGE_ANSWER: usize = 16 << 10;

/// The public services of one member.
#[derive(Clone)]
pub struct Frontend {
    member: Arc<Member>,
    stored: Arc<Stored>,
    broker: Option<Arc<Broker>>,
    result_usage: Arc<results::UsageCache>,
}

/// The response header of a stream that gives the leader's address, if another coordinator leads.
const LEADER: &str = "millgrid-leader";

/// Messages for a caller.
pub type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Frontend {
    /// The services of `member`.
    pub fn new(member: Arc<Member>) -> Self {
        let stored = Arc::new(Stored::new(&member.config, &member.bucket));
        let broker = Broker::new(&member.config).map(Arc::new);
        Self {
            member,
            stored,
            broker,
            result_usage: Arc::default(),
        }
    }

    /// The member whose services these are.
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Makes a unary call. A call that a new leader can't take yet is retried until `CALL_WAIT` is over.
    pub async fn unary(
        &self,
        extensions: &Extensions,
        request: call_request::Request,
    ) -> Result<call_response::Response, Status> {
        let deadline = Instant::now() + CALL_WAIT;
        let mut anywhere = answered_anywhere(&request);
        loop {
            let mut call = self
                .open_until(extensions, request.clone(), anywhere, deadline)
                .await?;
            match call.next().await {
                Some(Ok(response)) => return Ok(response),
                Some(Err(refused)) if is_early(&refused.reason) && Instant::now() < deadline => {
                    // This member may be too far behind, which the leader never is.
                    anywhere = false;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Some(Err(refused)) => return Err(status::from_refusal(&refused)),
                None => return Err(status::internal("the call ended without an answer")),
            }
        }
    }

    /// Opens a call at the leader, as soon as there is one.
    async fn open(
        &self,
        extensions: &Extensions,
        request: call_request::Request,
    ) -> Result<Call, Status> {
        let wait = if matches!(request, call_request::Request::WorkerConnect(_)) {
            STREAM_WAIT
        } else {
            CALL_WAIT
        };
        let anywhere = answered_anywhere(&request);
        self.open_until(extensions, request, anywhere, Instant::now() + wait)
            .await
    }

    async fn open_until(
        &self,
        extensions: &Extensions,
        request: call_request::Request,
        anywhere: bool,
        deadline: Instant,
    ) -> Result<Call, Status> {
        let identity = identity(extensions)?;
        let account = account(extensions);
        let request = match extensions.get::<AttemptKey>() {
            Some(attempt) => of_task(*attempt, request),
            None => request,
        };
        if !allows(&request).contains(&identity.role) {
            return Err(status::from_refusal(&wrong_role(&identity.name)));
        }
        // A session gets an account of its own: its instructions are bounded by what its worker may be granted.
        let is_session = matches!(request, call_request::Request::WorkerConnect(_));
        let account = if is_session { Arc::default() } else { account };
        route(
            &*self.member.running()?,
            &identity,
            &account,
            request,
            anywhere,
            deadline,
        )
        .await
    }

    /// Authorizes a call that bypasses the core. Only the core knows whether a worker holds the attempt that it names,
    /// and whether a client has any role.
    pub async fn check_caller(&self, extensions: &Extensions) -> Result<(), Status> {
        if extensions.get::<AttemptKey>().is_some() || has_grant(extensions)? {
            self.unary(
                extensions,
                call_request::Request::GetFairShare(GetFairShareRequest {}),
            )
            .await?;
        }
        Ok(())
    }

    /// Authorizes an admin-only call that bypasses the core.
    pub async fn check_admin(&self, extensions: &Extensions, call: &str) -> Result<(), Status> {
        if has_grant(extensions)? {
            self.unary(
                extensions,
                call_request::Request::CheckAdmin(CheckAdminRequest {
                    call: call.to_owned(),
                }),
            )
            .await?;
        }
        Ok(())
    }

    /// Puts an admin's call that doesn't pass the core into the audit log, as it came out. The process's own log has it also
    /// when there is no leader.
    pub fn audit(
        &self,
        extensions: &Extensions,
        call: &str,
        target: &str,
        refused: Option<&Status>,
    ) {
        let (Ok(running), Ok(caller)) = (self.member.running(), identity(extensions)) else {
            return;
        };
        let reason = refused
            .map(|why| status::reason(why).unwrap_or_else(|| ErrorReason::Failed.to_string()))
            .unwrap_or_default();
        let call = call.to_owned();
        let target = format!("{target:.128}");
        tracing::info!(
            caller = caller.name,
            from = caller.address,
            call,
            on = target,
            reason,
            "an admin's call"
        );
        let request = call_request::Request::Audit(AuditRequest {
            caller: Some(caller.caller()),
            call,
            target,
            reason,
        });
        let own = Identity::of_coordinator(running.name_of(running.id()));
        let deadline = Instant::now() + STREAM_WAIT;
        tokio::spawn(timeout_at(deadline, async move {
            route(&running, &own, &Arc::default(), request, false, deadline)
                .await
                .ok()?
                .next()
                .await
        }));
    }
}

/// Whether a refusal usually ends within moments of an election.
fn is_early(reason: &str) -> bool {
    matches!(
        ErrorReason::parse(reason),
        Some(ErrorReason::NotLeader | ErrorReason::ActiveUnconfirmed)
    )
}

/// Adds the leader's address to a response, so that the caller can connect there and save the relay.
fn name_leader<T>(running: &Running, response: &mut Response<T>) {
    if let Some(Ok(leader)) = running.other_leader().map(|leader| leader.address.parse()) {
        response.metadata_mut().insert(LEADER, leader);
    }
}

/// The caller's identity, as set by `permissions::admit`.
pub fn identity(extensions: &Extensions) -> Result<Arc<Identity>, Status> {
    extensions
        .get::<Arc<Identity>>()
        .cloned()
        .ok_or_else(|| Status::unauthenticated("unknown caller"))
}

/// Whether the caller is a client with a grant. A hand-signed client certificate has none and is an admin's.
fn has_grant(extensions: &Extensions) -> Result<bool, Status> {
    let identity = identity(extensions)?;
    Ok(identity.grant.is_some() && identity.role == Role::Client)
}

/// The caller's byte account, as set by `permissions::admit`.
fn account(extensions: &Extensions) -> Arc<Account> {
    extensions
        .get::<Arc<Account>>()
        .cloned()
        .unwrap_or_default()
}

/// Charges a large answer to its caller's account until it has been sent.
fn weighed<T>(extensions: &Extensions, answer: T, bytes: usize) -> Result<Response<T>, Status> {
    let held = (bytes >= LARGE_ANSWER)
        .then(|| BudgetGuard::new(&account(extensions), bytes))
        .transpose()?;
    let mut response = Response::new(answer);
    if let Some(held) = held {
        response.extensions_mut().insert(Arc::new(held));
    }
    Ok(response)
}

/// Wraps a request that a worker forwards for one of its tasks.
fn of_task(attempt: AttemptKey, request: call_request::Request) -> call_request::Request {
    let request = Some(Box::new(CallRequest {
        request: Some(request),
    }));
    call_request::Request::TaskCall(Box::new(TaskCall {
        attempt: Some(attempt),
        request,
    }))
}

/// Hands a call to the core that leads, here or behind a relay, or with `anywhere` to the one here, whoever leads; waits
/// for a leader until `deadline`.
pub async fn route(
    running: &Running,
    identity: &Identity,
    account: &Arc<Account>,
    mut request: call_request::Request,
    anywhere: bool,
    deadline: Instant,
) -> Result<Call, Status> {
    let mut leadership = running.leadership();
    let mut links = running.links();
    let mut caller = identity.caller();
    loop {
        let leads = *leadership.borrow_and_update();
        let link = links.borrow_and_update().clone();
        let core = &running.core;
        if leads.leading || (anywhere && leads.leader.is_some() && !core.is_held_up()) {
            let (sender, answers) = Call::channel(account);
            let (call, lane) = core
                .open(caller, request, Sink::Caller(sender))
                .map_err(|refused| status::from_refusal(&refused))?;
            return Ok(Call::new(
                answers,
                LeaderRoute::Own {
                    core: core.clone(),
                    call,
                    lane,
                },
            ));
        }
        if let Some(link) = link.filter(|link| link.term == leads.term) {
            match link.open(caller, request, account) {
                Ok(call) => return Ok(call),
                Err(RelayError::Full) => return Err(status::from_refusal(&overloaded())),
                Err(RelayError::Broken(back)) => (caller, request) = *back,
            }
        }
        tokio::select! {
            changed = leadership.changed() => changed.map_err(|_| status::no_leader())?,
            changed = links.changed() => changed.map_err(|_| status::no_leader())?,
            () = sleep_until(deadline) => return Err(status::no_leader()),
        }
    }
}

/// Commits a mark, at which every member notes its digest, and returns its index. `None` without a leader.
pub async fn mark(running: &Running) -> Option<u64> {
    let identity = Identity::of_coordinator(running.name_of(running.id()));
    let deadline = Instant::now() + MARK_WAIT;
    let asked = async {
        let request = call_request::Request::Mark(MarkRequest {});
        let mut call = route(
            running,
            &identity,
            &Arc::default(),
            request,
            false,
            deadline,
        )
        .await
        .ok()?;
        match call.next().await? {
            Ok(call_response::Response::Mark(mark)) => Some(mark.index),
            _ => None,
        }
    };
    timeout_at(deadline, asked).await.ok().flatten()
}

/// The messages of a call, as `pick` reads them.
fn answers<T: Send + 'static>(
    call: Call,
    pick: impl Fn(call_response::Response) -> Option<T> + Send + 'static,
) -> Answers<T> {
    use call_response::Response::{ReadLogs, StoredLog, WatchJobs};
    Box::pin(stream::try_unfold(
        (call, pick),
        |(mut call, pick)| async move {
            let Some(response) = call.next().await else {
                return Ok::<_, Status>(None);
            };
            let response = response.map_err(|refused| status::from_refusal(&refused))?;
            // The core sends watches and logs no faster than they are taken.
            if matches!(response, WatchJobs(_) | ReadLogs(_) | StoredLog(_)) {
                call.taken();
            }
            let message =
                pick(response).ok_or_else(|| status::internal("an answer of another kind"))?;
            Ok(Some((message, (call, pick))))
        },
    ))
}
