//! Operators' commands for queues, fair share and licenses.

use std::sync::Arc;

use proto::{
    ErrorReason,
    internal::{
        CreateQueue, DeleteQueue, SetFairShare, SetLicense, SetQueue, SetQuota, command::Command,
    },
    v1::{Placement, QueueSettings},
};

use super::Transition;
use crate::{
    Code, Outcome, Rejection, State, limits,
    resources::licenses::License,
    sharing::{
        preemption::{self, admit_policy},
        queue::{DEFAULT, Queue},
        usage::Usage,
    },
};

impl State {
    pub(crate) fn admit_create_queue(&self, create: &CreateQueue) -> Result<(), Rejection> {
        let name = create.name.as_str();
        admit_name(name)?;

        if self.queues.contains_key(name) {
            let message = format!("there is a queue `{name}` already");
            let hint = format!("change it with `millgrid queue set {name}`");
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::QueueExists,
                "name",
                message,
            )
            .hint(hint));
        }

        if self.queues.len() >= limits::QUEUES {
            let message = format!("there are {} queues, which is the limit", self.queues.len());
            let hint = "delete one that isn't used";
            return Err(
                Rejection::exhausted(ErrorReason::TooManyQueues, "name", message).hint(hint),
            );
        }

        if let Some(settings) = &create.settings {
            admit_settings(settings)?;
        }
        Ok(())
    }

    pub(crate) fn admit_set_queue(&self, set: &SetQueue) -> Result<(), Rejection> {
        self.admit_queue(&set.name)?;

        if let Some(settings) = &set.settings {
            admit_settings(settings)?;
        }
        Ok(())
    }

    pub(crate) fn admit_delete_queue(&self, delete: &DeleteQueue) -> Result<(), Rejection> {
        let name = delete.name.as_str();
        self.admit_queue(name)?;

        if name == DEFAULT {
            let message =
                format!("queue `{DEFAULT}` can't be deleted: it takes the jobs that name none");
            let hint = "pause it instead";
            return Err(Rejection::conflict(ErrorReason::DefaultQueue, message).hint(hint));
        }

        let open = self.open_jobs_in(name);
        if open > 0 {
            let message = format!("queue `{name}` has {open} jobs that have not ended");
            let hint =
                format!("let it run empty with `millgrid queue drain {name}`, or cancel them");
            return Err(Rejection::conflict(ErrorReason::QueueNotEmpty, message).hint(hint));
        }

        Ok(())
    }

    pub(crate) fn admit_quota(&self, set: &SetQuota) -> Result<(), Rejection> {
        let queue = set.queue.as_str();
        let owner = set.owner.as_str();
        self.admit_queue(queue)?;

        if owner.len() > limits::NAME_BYTES || owner.chars().any(char::is_control) {
            let hint = "use the name that `millgrid whoami` prints for that user";
            return Err(Rejection::invalid("owner", "invalid owner name").hint(hint));
        }

        let quotas = &self.queues[queue].quotas;
        if quotas.has(owner) {
            return Ok(());
        }
        if set.removed {
            return Err(quota_not_found(queue, owner));
        }

        let count = quotas.len();
        if count >= limits::QUOTAS {
            let message = format!("queue `{queue}` has {count} quotas, which is the limit");
            let hint = "set a default quota for all owners by omitting the name";
            return Err(
                Rejection::exhausted(ErrorReason::TooManyQuotas, "owner", message).hint(hint),
            );
        }

        Ok(())
    }

    fn admit_queue(&self, name: &str) -> Result<(), Rejection> {
        if self.queues.contains_key(name) {
            return Ok(());
        }
        Err(queue_not_found("name", name))
    }

    /// The number of a queue's jobs that have not ended. This looks at every open job, but queues are seldom deleted.
    fn open_jobs_in(&self, queue: &str) -> usize {
        let open = self.indexes.open.values().flat_map(|jobs| jobs.iter());

        open.filter_map(|(_, id)| self.jobs.get(id))
            .filter(|job| *job.settings.queue == *queue)
            .count()
    }

    pub(crate) fn admit_fair_share(&self, set: &SetFairShare) -> Result<(), Rejection> {
        if set.half_life_ms <= limits::LONGEST_HALF_LIFE_MS {
            return Ok(());
        }
        Err(Rejection::invalid(
            "half_life",
            "the half-life is longer than 365 days",
        ))
    }

    pub(crate) fn admit_license(&self, set: &SetLicense) -> Result<(), Rejection> {
        admit_name(&set.name)?;
        Rejection::at_most("total", set.total, limits::LICENSE_TOTAL, "{} licenses")?;

        let licenses = &self.licenses.by_name;
        let is_new = !licenses.contains_key(set.name.as_str());
        if is_new && licenses.len() >= limits::LICENSES {
            let message = format!("there are {} licenses, which is the limit", licenses.len());
            return Err(Rejection::exhausted(
                ErrorReason::TooManyLicenses,
                "name",
                message,
            ));
        }

        Ok(())
    }
}

pub(super) fn queue_not_found(field: &'static str, name: &str) -> Rejection {
    let message = format!("there is no queue `{name}`");
    let hint = "list them with `millgrid queue ls`";
    Rejection::new(Code::NotFound, ErrorReason::QueueNotFound, field, message).hint(hint)
}

/// The rejection for a missing quota. The empty owner names the queue's default quota.
fn quota_not_found(queue: &str, owner: &str) -> Rejection {
    let message = if owner.is_empty() {
        format!("queue `{queue}` has no quota of each owner")
    } else {
        format!("queue `{queue}` has no quota of `{owner}`")
    };
    let hint = format!("list its quotas with `millgrid queue show {queue}`");

    Rejection::new(Code::NotFound, ErrorReason::QuotaNotFound, "owner", message).hint(hint)
}

/// Whether a command for a queue has a field that came with [`crate::Feature::Preemption`].
pub(super) fn has_newer_fields(command: &Command) -> bool {
    match command {
        Command::CreateQueue(CreateQueue { settings, .. })
        | Command::SetQueue(SetQueue { settings, .. }) => {
            settings.as_ref().is_some_and(preemption::has_newer_fields)
        }
        Command::SetQuota(set) => set
            .settings
            .is_some_and(|settings| settings.max_gpus.is_some()),
        _ => false,
    }
}

pub(super) fn sets_patience(command: &Command) -> bool {
    match command {
        Command::CreateQueue(CreateQueue { settings, .. })
        | Command::SetQueue(SetQueue { settings, .. }) => {
            settings.is_some_and(|settings| settings.patience.is_some())
        }
        _ => false,
    }
}

/// Refuses a name that no queue, license, budget or pool can have.
pub(super) fn admit_name(name: &str) -> Result<(), Rejection> {
    let most = limits::QUEUE_NAME_BYTES;
    let has_valid_length = (1..=most).contains(&name.len());
    let has_valid_characters = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    let has_valid_start = !name.starts_with(['-', '.']);
    if has_valid_length && has_valid_characters && has_valid_start {
        return Ok(());
    }

    let message = format!("`{name:.40}` is no name");
    let hint = format!(
        "use 1 to {most} letters, digits, `_`, `-` and `.`, beginning with a letter, a digit or `_`"
    );
    Err(Rejection::invalid("name", message).hint(hint))
}

fn admit_settings(settings: &QueueSettings) -> Result<(), Rejection> {
    if let Some(weight) = settings.weight {
        Rejection::within("weight", weight, limits::WEIGHT)?;
    }

    match settings.placement.map(Placement::try_from) {
        None | Some(Ok(Placement::Spread | Placement::Pack)) => {}
        Some(Ok(Placement::Unspecified) | Err(_)) => {
            let message = "the placement is neither spread nor pack";
            return Err(Rejection::invalid("placement", message));
        }
    }

    admit_policy(settings)
}

impl Transition<'_> {
    pub fn create_queue(&mut self, create: &CreateQueue) -> Outcome {
        let mut queue = Queue::new();
        queue.usage.at_ms = self.state.time_ms;
        queue.set(&create.settings.unwrap_or_default());

        self.state.queues.insert(create.name.as_str().into(), queue);
        self.queues_changed();
        Outcome::Queue(create.name.clone())
    }

    pub fn set_queue(&mut self, set: &SetQueue) -> Outcome {
        let queues = &mut self.state.queues;
        let queue = queues.get_mut(set.name.as_str()).expect("it was looked up");
        queue.set(&set.settings.unwrap_or_default());

        self.queues_changed();
        Outcome::Queue(set.name.clone())
    }

    pub fn delete_queue(&mut self, delete: &DeleteQueue) -> Outcome {
        self.state.queues.remove(delete.name.as_str());
        self.state.indexes.by_owner.remove(delete.name.as_str());
        self.queues_changed();
        Outcome::Queue(delete.name.clone())
    }

    /// Notes which queues may evict. Once none may, this drops all claims, since the planner no longer looks at them.
    fn queues_changed(&mut self) {
        self.state.note_evicting_queues();
        if self.state.preempts() {
            return;
        }

        let sessions = &mut self.state.sessions;
        let claimed: Vec<u64> = sessions
            .iter()
            .filter(|(_, session)| !session.claims.is_empty())
            .map(|(id, _)| *id)
            .collect();

        for id in claimed {
            let session = sessions.get_mut(&id).expect("it was listed");
            session.claims.clear();
        }
    }

    pub fn set_quota(&mut self, set: &SetQuota) -> Outcome {
        let State {
            queues,
            indexes,
            jobs,
            ..
        } = &mut *self.state;
        let (stored_name, _) = queues.get_key_value(&*set.queue).expect("it was looked up");
        let name = Arc::clone(stored_name);

        let quotas = &mut queues.get_mut(&name).expect("it was looked up").quotas;
        if set.removed {
            quotas.remove(&set.owner);
        } else {
            quotas.set(&set.owner, &set.settings.unwrap_or_default());
        }

        let has_quotas = !quotas.is_empty();
        indexes.part_by_owner(&name, has_quotas, jobs);

        Outcome::Queue(set.queue.clone())
    }

    /// Changes the half-life of usage. The time up to now counts under the old half-life, and 0 clears all usage.
    pub fn set_fair_share(&mut self, set: &SetFairShare) -> Outcome {
        let now_ms = self.state.time_ms;
        let old_half_life_ms = self.state.half_life_ms;

        let names: Vec<Arc<str>> = self.state.queues.keys().cloned().collect();
        for name in names {
            let queue = self.state.queues.get_mut(&name).expect("it was listed");
            queue.count_usage(now_ms, old_half_life_ms);
            if set.half_life_ms == 0 {
                queue.usage = Usage {
                    at_ms: now_ms,
                    ..Usage::default()
                };
            }
        }

        self.state.half_life_ms = set.half_life_ms;
        Outcome::FairShare(set.half_life_ms)
    }

    pub fn set_license(&mut self, set: &SetLicense) -> Outcome {
        let licenses = &mut self.state.licenses.by_name;
        let license = licenses.entry(set.name.as_str().into()).or_default();
        license.total = set.total;

        // A total of 0 deletes a license that no task holds.
        if *license == License::default() {
            licenses.remove(set.name.as_str());
        }

        Outcome::License(set.name.clone())
    }
}
