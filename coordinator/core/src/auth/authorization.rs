//! Authorization: checked for every call before it is handled, whichever coordinator received it.
//!
//! A caller with a certificate that the grid's own authority signed by hand is an admin. Everyone else may do what
//! their name, their groups or their token allow, and nothing without any of these.
//!
//! *Invariant*: a call that reads or changes a job names that job in its [`Permission`]; a list shows what [`Rights::sight`] has.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use proto::{
    ErrorReason,
    internal::{Caller, Grant, Refusal},
    v1::{Budget, JobSpec, QueueSettings, RoleBinding, SetQueueRequest, UserRole},
};
use scheduler::{Feature, State, Visibility};

use crate::refusal::{self, Code};

/// An action on a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Viewing the job's state.
    See,
    /// Reading the job's environment, logs or outputs.
    Read,
    /// Cancelling or holding the job or its tasks.
    Stop,
    /// Changing or retrying the job.
    Change,
    /// A command is run beside one of its tasks, with its secrets.
    Enter,
    /// Deleting the job's results.
    Clean,
}

/// The rights that a call requires of its caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Permission {
    /// A valid certificate, with or without a role.
    Nothing,
    /// Any role, in any queue.
    AnyRole,
    /// The right to submit to at least one queue, e.g. to upload a blob ahead of its job.
    SubmitSomewhere,
    /// The right to this action on these jobs.
    Jobs(Action, Vec<u64>),
    /// The rights to submit to `queues`, to see the `awaited` jobs, and to read the outputs of the `read` jobs.
    Submit {
        queues: Vec<String>,
        awaited: Vec<u64>,
        read: Vec<u64>,
    },
    /// The operator role for this queue; with an empty name, for the whole grid.
    Operate(String),
    /// The operator role for the whole grid, to change this queue's share of it.
    Share(String),
    /// The admin role.
    Admin,
}

impl Permission {
    /// The operator role for the whole grid.
    pub fn all() -> Self {
        Self::Operate(String::new())
    }

    pub fn see(job: u64) -> Self {
        Self::Jobs(Action::See, vec![job])
    }

    pub fn read(job: u64) -> Self {
        Self::Jobs(Action::Read, vec![job])
    }

    pub fn stop(job: u64) -> Self {
        Self::Jobs(Action::Stop, vec![job])
    }

    pub fn change(job: u64) -> Self {
        Self::Jobs(Action::Change, vec![job])
    }

    /// The rights needed to change a queue. Its own operators may not change how much of the grid it gets.
    pub fn set_queue(asked: &SetQueueRequest) -> Self {
        // Every field is named, so that a new setting has to be put on one side.
        let QueueSettings {
            weight,
            guaranteed_running,
            guaranteed_cpu_milli,
            guaranteed_memory_mib,
            max_running,
            max_cpu_milli,
            max_memory_mib,
            max_gpus,
            guaranteed_gpus,
            tier,
            preempt_after,
            auto_preempt_after,
            preemptible,
            min_run,
            max_grace,
            patience,
            paused: _,
            draining: _,
            max_queued: _,
            placement: _,
        } = asked.settings.unwrap_or_default();
        let guarantees = [
            guaranteed_running,
            guaranteed_cpu_milli,
            guaranteed_memory_mib,
            guaranteed_gpus,
        ];
        let caps = [max_running, max_cpu_milli, max_memory_mib, max_gpus];
        // A queue that borrows the grid on condition that it yields must not be able to lift that condition.
        let preemption = tier.is_some()
            || preemptible.is_some()
            || auto_preempt_after
            || [preempt_after, min_run, max_grace, patience]
                .iter()
                .any(Option::is_some);
        let moves_shares =
            preemption || weight.is_some() || guarantees.iter().chain(&caps).any(Option::is_some);
        if moves_shares {
            Self::Share(asked.name.clone())
        } else {
            Self::Operate(asked.name.clone())
        }
    }

    /// The rights needed to submit these specs.
    pub fn submit<'s>(specs: impl IntoIterator<Item = &'s JobSpec>) -> Self {
        let mut queues = Vec::new();
        let mut awaited = Vec::new();
        let mut read = Vec::new();

        for spec in specs {
            let queue = queue_of(spec);
            if !queues.iter().any(|known| known == queue) {
                queues.push(queue.to_owned());
            }
            awaited.extend(spec.after.iter().map(|edge| edge.job_id));
            for input in &spec.inputs {
                read.extend(output_of(&input.source));
                read.extend(proto::inputs::rows_of(&input.source));
            }
        }

        Self::Submit {
            queues,
            awaited,
            read,
        }
    }

    /// The jobs that the call names, which may be in the history.
    pub fn jobs(&self) -> Vec<u64> {
        match self {
            Self::Jobs(_, jobs) => jobs.clone(),
            Self::Submit { awaited, read, .. } => awaited.iter().chain(read).copied().collect(),
            Self::Nothing
            | Self::AnyRole
            | Self::SubmitSomewhere
            | Self::Operate(_)
            | Self::Share(_)
            | Self::Admin => Vec::new(),
        }
    }
}

/// The job in `job:41/PATH` or `job:41.7/PATH`. A placeholder is checked later, when the worker resolves it.
pub(crate) fn output_of(source: &str) -> Option<u64> {
    source
        .strip_prefix("job:")?
        .split(['.', '/'])
        .next()?
        .parse()
        .ok()
}

/// The rights of one caller.
#[derive(Debug)]
pub(crate) struct Rights<'c> {
    name: &'c str,
    /// The caller's roles; `None` allows everything.
    roles: Option<Vec<RoleBinding>>,
    /// Whether the caller is a task that acts for its owner.
    task: bool,
}

impl<'c> Rights<'c> {
    /// The caller's rights according to the current state.
    pub fn of(state: &State, caller: &'c Caller) -> Self {
        let name = &caller.name;
        let Some(grant) = &caller.grant else {
            // A hand-signed certificate is an admin's.
            return Self {
                name,
                roles: None,
                task: false,
            };
        };

        // The roles in the certificate, and those that the state binds to its name and groups.
        let mut roles = grant.roles.clone();
        for (role, queue) in state.roles_of(name, &grant.groups) {
            roles.push(RoleBinding {
                subject: String::new(),
                role: role.into(),
                queue: queue.to_owned(),
            });
        }

        Self {
            name,
            roles: Some(roles),
            task: grant.task,
        }
    }

    /// The caller's effective roles, for display.
    pub fn roles(&self) -> Vec<RoleBinding> {
        let admin = || RoleBinding {
            role: UserRole::Admin.into(),
            ..RoleBinding::default()
        };
        self.roles.clone().unwrap_or_else(|| vec![admin()])
    }

    /// Whether the caller has a role in a queue; with an empty name, in all queues.
    fn has(&self, wanted: UserRole, queue: &str) -> bool {
        let Some(roles) = &self.roles else {
            return true;
        };
        // A task may submit and view, but never acts as operator or admin, even if its owner is one.
        if self.task && matches!(wanted, UserRole::Operator | UserRole::Admin) {
            return false;
        }

        roles.iter().any(|bound| {
            includes(bound.role(), wanted) && (bound.queue.is_empty() || bound.queue == queue)
        })
    }

    /// Whether the caller may do this to a job of this owner in this queue.
    pub fn may(&self, action: Action, (owner, queue): (&str, &str)) -> bool {
        // A caller without any role has no rights even to their own jobs.
        let is_own = owner == self.name && self.has_any_role();

        match action {
            Action::See => is_own || self.has(UserRole::Viewer, queue),
            Action::Read | Action::Stop => is_own || self.has(UserRole::Operator, queue),
            Action::Change if is_own => self.has(UserRole::Submitter, queue),
            Action::Change => self.has(UserRole::Operator, queue),
            // A task may not run commands in tasks: one worker could then enter the owner's tasks on all others.
            Action::Enter | Action::Clean => {
                let is_owner_in_person = is_own && !self.task;
                self.has(UserRole::Admin, "")
                    || (is_owner_in_person && self.has(UserRole::Submitter, queue))
            }
        }
    }

    fn has_any_role(&self) -> bool {
        self.roles.as_ref().is_none_or(|roles| !roles.is_empty())
    }

    /// Whether the caller is an operator of the whole grid.
    pub fn operates_grid(&self) -> bool {
        self.has(UserRole::Operator, "")
    }

    /// Whether a budget is the grid's, the caller's own or that of one of their queues. Operators see all.
    pub fn may_see_budget(&self, Budget { owner, queue, .. }: &Budget) -> bool {
        let in_queue = queue.is_empty()
            || self.has(UserRole::Viewer, queue)
            || self.has(UserRole::Submitter, queue);
        in_queue && (owner.is_empty() || owner == self.name || self.operates_grid())
    }

    /// The filter for lists: the jobs on which the caller may do `action`. `None` means all jobs.
    pub fn sight(&self, action: Action) -> Option<Visibility> {
        let needed = if action == Action::See {
            UserRole::Viewer
        } else {
            UserRole::Operator
        };
        if self.has(needed, "") {
            return None;
        }
        let roles = self
            .roles
            .iter()
            .flatten()
            .filter(|bound| !bound.queue.is_empty());
        let queues = roles
            .filter(|bound| self.has(needed, &bound.queue))
            .map(|bound| bound.queue.clone());
        Some(Visibility {
            owner: self.name.to_owned(),
            queues: queues.collect(),
        })
    }

    /// Refuses a caller who lacks `permission`. `whose` returns the owner and queue of an existing job.
    pub fn check<'s>(
        &self,
        permission: &Permission,
        whose: impl Fn(u64) -> Option<(&'s str, &'s str)>,
    ) -> Result<(), Refusal> {
        let Some(roles) = &self.roles else {
            return Ok(());
        };
        if roles.is_empty() && *permission != Permission::Nothing {
            return Err(self.refused("use this grid without a role", "submitter", ""));
        }

        match permission {
            Permission::Nothing | Permission::AnyRole => Ok(()),
            Permission::SubmitSomewhere if submits_somewhere(roles) => Ok(()),
            Permission::SubmitSomewhere => Err(self.refused("submit jobs", "submitter", "")),
            Permission::Jobs(action, jobs) => self.check_jobs(*action, jobs, &whose),
            Permission::Submit {
                queues,
                awaited,
                read,
            } => {
                self.check_submitter(queues)?;
                self.check_jobs(Action::See, awaited, &whose)?;
                self.check_jobs(Action::Read, read, &whose)
            }
            Permission::Operate(queue) => self.check_operator(queue),
            Permission::Share(_) if self.operates_grid() => Ok(()),
            Permission::Share(queue) => {
                let what = format!(
                    "change the weight, guarantees, resource limits or preemption of queue `{queue}`"
                );
                Err(self.refused(&what, "operator", ""))
            }
            Permission::Admin if self.has(UserRole::Admin, "") => Ok(()),
            Permission::Admin => Err(self.refused("do this", "admin", "")),
        }
    }

    /// Refuses a caller who may not do this to all of these jobs. A missing job passes; the call's handler reports it.
    fn check_jobs<'s>(
        &self,
        action: Action,
        jobs: &[u64],
        whose: &impl Fn(u64) -> Option<(&'s str, &'s str)>,
    ) -> Result<(), Refusal> {
        for &job in jobs {
            if let Some((owner, queue)) = whose(job)
                && !self.may(action, (owner, queue))
            {
                return Err(self.refused_job(action, job, owner, queue));
            }
        }
        Ok(())
    }

    /// Refuses a caller who may not submit to all of these queues.
    fn check_submitter(&self, queues: &[String]) -> Result<(), Refusal> {
        for queue in queues {
            if !self.has(UserRole::Submitter, queue) {
                let what = format!("submit jobs to queue `{queue}`{}", self.own_queues());
                return Err(self.refused(&what, "submitter", queue));
            }
        }
        Ok(())
    }

    /// The end of a refusal that names the queues to which the caller may submit; empty if there are none.
    fn own_queues(&self) -> String {
        let roles = self.roles.iter().flatten();
        let queues: BTreeSet<_> = roles
            .filter(|bound| self.has(UserRole::Submitter, &bound.queue))
            .map(|bound| format!("`{}`", bound.queue))
            .collect();
        if queues.is_empty() {
            return String::new();
        }
        format!(", only to {}", Vec::from_iter(queues).join(", "))
    }

    /// Refuses a caller who isn't an operator of this queue; with an empty name, of the whole grid.
    fn check_operator(&self, queue: &str) -> Result<(), Refusal> {
        if self.has(UserRole::Operator, queue) {
            return Ok(());
        }
        if queue.is_empty() {
            return Err(self.refused("operate the grid", "operator", ""));
        }

        Err(self.refused(&format!("operate queue `{queue}`"), "operator", queue))
    }

    /// The refusal of an action on a job, with the role that would allow it.
    /// It may confirm that the job exists, because job ids are sequential and easy to guess anyway.
    fn refused_job(&self, action: Action, job: u64, owner: &str, queue: &str) -> Refusal {
        let verb = match action {
            Action::See => "see",
            Action::Read => "read",
            Action::Stop | Action::Change => "change",
            Action::Enter => "enter",
            Action::Clean => "clean",
        };
        let what = format!("{verb} job {job}, which is `{owner}`'s");

        match action {
            Action::See => self.refused(&what, "viewer", queue),
            Action::Read => self.refused(&what, "operator", queue),
            _ if owner == self.name => self.refused(&what, "submitter", queue),
            Action::Stop | Action::Change => self.refused(&what, "operator", queue),
            Action::Enter | Action::Clean => self.refused(&what, "admin", ""),
        }
    }

    /// The refusal of `what`. Its hint says how to grant `role` in `queue`, or with an empty name in all queues.
    fn refused(&self, what: &str, role: &str, queue: &str) -> Refusal {
        if self.task {
            let hint = "call it from outside, with a certificate of your own";
            return denied(format!("a task may not {what}"), hint);
        }

        let who = self.name;
        let place = if queue.is_empty() {
            String::new()
        } else {
            format!(" --queue {queue}")
        };
        let hint = format!("an admin can allow it: `millgrid role grant {who} {role}{place}`");
        denied(format!("`{who}` may not {what}"), &hint)
    }
}

fn denied(message: String, hint: &str) -> Refusal {
    refusal::refusal(
        Code::PermissionDenied,
        ErrorReason::PermissionDenied,
        message,
        hint,
    )
}

/// Whether one of these roles allows submits, to whichever queue.
fn submits_somewhere(roles: &[RoleBinding]) -> bool {
    roles
        .iter()
        .any(|bound| includes(bound.role(), UserRole::Submitter))
}

/// Refuses a job with secrets that nobody granted to its owner or its queue.
pub(crate) fn check_secrets(state: &State, caller: &Caller, spec: &JobSpec) -> Result<(), Refusal> {
    let mut sources = secret_sources(spec).peekable();
    if sources.peek().is_none() {
        return Ok(());
    }
    check_rules_know_secrets(state)?;

    let owner = &caller.name;
    let queue = queue_of(spec);
    let Some(source) = sources.find(|source| !state.may_have(source, owner, queue)) else {
        return Ok(());
    };
    // Admins are exempt, since they could grant themselves the secret.
    if Rights::of(state, caller).has(UserRole::Admin, "") {
        return Ok(());
    }

    let message =
        format!("the jobs of `{owner}` in queue `{queue}` may not have the secret `{source}`");
    let hint = format!("an admin can allow it: `millgrid secret grant {source} {owner}`");
    Err(refusal::refusal(
        Code::PermissionDenied,
        ErrorReason::SecretNotGranted,
        message,
        &hint,
    ))
}

/// The sources of all secrets that a job uses: for its variables, its image and its webhook.
fn secret_sources(spec: &JobSpec) -> impl Iterator<Item = &String> {
    let of_image = spec.image.as_ref().map(|image| &image.secret);
    let of_image = of_image.filter(|source| !source.is_empty());

    // A malformed webhook may be the secret URL itself. Validation refuses it without quoting it.
    let is_webhook_valid = proto::secrets::Source::parse(&spec.webhook).is_some();
    let of_webhook = is_webhook_valid.then_some(&spec.webhook);

    spec.secrets.values().chain(of_image).chain(of_webhook)
}

fn check_rules_know_secrets(state: &State) -> Result<(), Refusal> {
    if state.has(Feature::SecretGrants) {
        return Ok(());
    }

    Err(refusal::refusal(
        Code::Unavailable,
        ErrorReason::OldRules,
        "not all coordinators know secrets yet",
        "call again once all are upgraded",
    ))
}

/// The queue that a job goes to.
pub(crate) fn queue_of(spec: &JobSpec) -> &str {
    if spec.queue.is_empty() {
        "default"
    } else {
        &spec.queue
    }
}

/// Whether the role `has` includes the rights of the role `wanted`.
fn includes(has: UserRole, wanted: UserRole) -> bool {
    match wanted {
        UserRole::Unspecified => false,
        UserRole::Viewer => matches!(has, UserRole::Viewer | UserRole::Operator | UserRole::Admin),
        UserRole::Submitter => matches!(
            has,
            UserRole::Submitter | UserRole::Operator | UserRole::Admin
        ),
        UserRole::Operator => matches!(has, UserRole::Operator | UserRole::Admin),
        UserRole::Admin => has == UserRole::Admin,
    }
}

/// Decodes only the `grant` field of a `JobSpec`.
#[derive(Clone, PartialEq, Message)]
struct SpecGrant {
    #[prost(bytes = "vec", tag = "190")]
    grant: Vec<u8>,
}

/// The submitter's grant, encoded for the job's spec. It is empty only for a hand-signed certificate.
pub(crate) fn encoded_grant(caller: &Caller) -> Bytes {
    let grant = caller.grant.as_ref().map(|grant| Grant {
        task: true,
        ..grant.clone()
    });
    grant
        .map(|grant| grant.encode_to_vec())
        .unwrap_or_default()
        .into()
}

/// The grant that a job's tasks call with: the submitter's, as stored in the spec.
pub(crate) fn grant_of_task(spec: &[u8]) -> Grant {
    let written = SpecGrant::decode(spec)
        .map(|grounds| grounds.grant)
        .unwrap_or_default();
    if written.is_empty() {
        let admin = RoleBinding {
            role: UserRole::Admin.into(),
            ..RoleBinding::default()
        };
        return Grant {
            task: true,
            roles: vec![admin],
            ..Grant::default()
        };
    }
    // An undecodable grant carries no roles or groups.
    Grant {
        task: true,
        ..Grant::decode(&written[..]).unwrap_or_default()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod methods;
#[cfg(test)]
mod tests;
