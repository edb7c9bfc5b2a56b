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
    sharing::{
        preemption::{self, admit_policy},
        queue::{DEFAULT, Queue},
        usage::Usage,
    },
};

impl State {
    pub(crate) fn admit_create_queue(&self, create: &CreateQueue) -> Result<(), Rejection> {
        admit_name(&create.name)?;
        if self.queues.contains_key(create.name.as_str()) {
            let message = format!("there is a queue `{}` already", create.name);
            return Err(Rejection::new(
                Code::AlreadyExists,
                ErrorReason::QueueExists,
                "name",
                message,
            )
            .hint(format!(
                "change it with `millgrid queue set {}`",
                create.name
            )));
        }
        if self.queues.len() >= limits::QUEUES {
            let message = format!("there are {} queues, which is the limit", self.queues.len());
            return Err(
                Rejection::exhausted(ErrorReason::TooManyQueues, "name", message)
                    .hint("delete one that isn't used"),
            );
        }
        create.settings.as_ref().map_or(Ok(()), admit_settings)
    }

    pub(crate) fn admit_set_queue(&self, set: &SetQueue) -> Result<(), Rejection> {
        self.admit_queue(&set.name)?;
        set.settings.as_ref().map_or(Ok(()), admit_settings)
    }

    pub(crate) fn admit_delete_queue(&self, delete: &DeleteQueue) -> Result<(), Rejection> {
        self.admit_queue(&delete.name)?;
        if delete.name == DEFAULT {
            let message =
                format!("queue `{DEFAULT}` can't be deleted: it takes the jobs that name none");
            return Err(
                Rejection::conflict(ErrorReason::DefaultQueue, message).hint("pause it instead")
            );
        }
        let open = self.open_jobs_in(&delete.name);
        if open > 0 {
            let message = format!(
                "queue `{}` has {open} jobs that have not ended",
                delete.name
            );
            return Err(
                Rejection::conflict(ErrorReason::QueueNotEmpty, message).hint(format!(
                    "let it run empty with `millgrid queue drain {}`, or cancel them",
                    delete.name
                )),
            );
        }
        Ok(())
    }

    pub(crate) fn admit_quota(&self, set: &SetQuota) -> Result<(), Rejection> {
        self.admit_queue(&set.queue)?;
        let owner = &*set.owner;
        let quotas = &self.queues[&*set.queue].quotas;
        if owner.len() > limits::NAME_BYTES || owner.chars().any(char::is_control) {
            return Err(Rejection::invalid("owner", "invalid owner name")
                .hint("use the name that `millgrid whoami` prints for that user"));
        }
        if set.removed && !quotas.has(owner) {
            let whose = if owner.is_empty() {
                "of each owner".to_owned()
            } else {
                format!("of `{owner}`")
            };
            let message = format!("queue `{}` has no quota {whose}", set.queue);
            return Err(Rejection::new(
                Code::NotFound,
                ErrorReason::QuotaNotFound,
                "owner",
                message,
            )
            .hint(format!(
                "list its quotas with `millgrid queue show {}`",
                set.queue
            )));
        }
        if !set.removed && !quotas.has(owner) && quotas.len() >= limits::QUOTAS {
            let message = format!(
                "queue `{}` has {} quotas, which is the limit",
                set.queue,
                quotas.len()
            );
            return Err(
                Rejection::exhausted(ErrorReason::TooManyQuotas, "owner", message)
                    .hint("set a default quota for all owners by omitting the name"),
            );
        }
        Ok(())
    }

    fn admit_queue(&self, name: &str) -> Result<(), Rejection> {
        if self.queues.contains_key(name) {
            return Ok(());
        }
        let message = format!("there is no queue `{name}`");
        Err(
            Rejection::new(Code::NotFound, ErrorReason::QueueNotFound, "name", message)
                .hint("list them with `millgrid queue ls`"),
        )
    }

    /// Slow: looks at every open job. Queues are seldom deleted.
    fn open_jobs_in(&self, queue: &str) -> usize {
        let in_it = |(_, id): &(i32, u64)| {
            self.jobs
                .get(*id)
                .is_some_and(|job| *job.settings.queue == *queue)
        };
        self.indexes
            .open
            .values()
            .flat_map(|jobs| jobs.iter())
            .filter(in_it)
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
        let known = self.licenses.by_name.contains_key(set.name.as_str());
        if !known && self.licenses.by_name.len() >= limits::LICENSES {
            let message = format!(
                "there are {} licenses, which is the limit",
                self.licenses.by_name.len()
            );
            return Err(Rejection::exhausted(
                ErrorReason::TooManyLicenses,
                "name",
                message,
            ));
        }
        Ok(())
    }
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

pub(super) fn admit_name(name: &str) -> Result<(), Rejection> {
    let letter = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let good = (1..=limits::QUEUE_NAME_BYTES).contains(&name.len())
        && name.bytes().all(letter)
        && !name.starts_with(['-', '.']);
    if good {
        return Ok(());
    }
    let most = limits::QUEUE_NAME_BYTES;
    let message = format!("`{}` is no name", name.chars().take(40).collect::<String>());
    Err(Rejection::invalid("name", message).hint(format!(
        "use 1 to {most} letters, digits, `_`, `-` and `.`, beginning with a letter, a digit or `_`"
    )))
}

fn admit_settings(settings: &QueueSettings) -> Result<(), Rejection> {
    settings.weight.map_or(Ok(()), |weight| {
        Rejection::within("weight", weight, limits::WEIGHT)
    })?;
    let unknown = |placement: i32| {
        !matches!(
            Placement::try_from(placement),
            Ok(Placement::Spread | Placement::Pack)
        )
    };
    if settings.placement.is_some_and(unknown) {
        return Err(Rejection::invalid(
            "placement",
            "the placement is neither spread nor pack",
        ));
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
        let queue = self
            .state
            .queues
            .get_mut(set.name.as_str())
            .expect("it was looked up");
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

    /// Drops all claims once no queue may evict, since the planner then no longer looks at them.
    fn queues_changed(&mut self) {
        self.state.note_evicting_queues();
        if self.state.preempts() {
            return;
        }
        let claimed = self
            .state
            .sessions
            .iter()
            .filter(|(_, session)| !session.claims.is_empty());
        for id in claimed.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.state
                .sessions
                .get_mut(&id)
                .expect("it was listed")
                .claims
                .clear();
        }
    }

    pub fn set_quota(&mut self, set: &SetQuota) -> Outcome {
        let State {
            queues,
            indexes,
            jobs,
            ..
        } = &mut *self.state;
        let name: Arc<str> = queues
            .get_key_value(&*set.queue)
            .expect("it was looked up")
            .0
            .clone();
        let quotas = &mut queues.get_mut(&name).expect("it was looked up").quotas;
        match set.removed {
            true => quotas.remove(&set.owner),
            false => quotas.set(&set.owner, &set.settings.unwrap_or_default()),
        }
        indexes.part_by_owner(&name, !quotas.is_empty(), jobs);
        Outcome::Queue(set.queue.clone())
    }

    pub fn set_fair_share(&mut self, set: &SetFairShare) -> Outcome {
        let now_ms = self.state.time_ms;
        let before = self.state.half_life_ms;
        let names: Vec<_> = self.state.queues.keys().cloned().collect();
        for name in names {
            if let Some(queue) = self.state.queues.get_mut(&name) {
                queue.count_usage(now_ms, before);
                if set.half_life_ms == 0 {
                    queue.usage = Usage {
                        at_ms: now_ms,
                        ..Usage::default()
                    };
                }
            }
        }
        self.state.half_life_ms = set.half_life_ms;
        Outcome::FairShare(set.half_life_ms)
    }

    pub fn set_license(&mut self, set: &SetLicense) -> Outcome {
        let licenses = &mut self.state.licenses.by_name;
        licenses.entry(set.name.as_str().into()).or_default().total = set.total;
        if licenses
            .get(set.name.as_str())
            .is_some_and(|license| *license == crate::resources::licenses::License::default())
        {
            licenses.remove(set.name.as_str());
        }
        Outcome::License(set.name.clone())
    }
}
