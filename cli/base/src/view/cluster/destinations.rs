//! The delivery of events, accounting rows and webhooks, for `cluster status` and `doctor`.

use proto::v1;
use serde::Serialize;

use crate::view::{finding::Finding, text};

/// One destination, as the leader sees it.
#[derive(Debug, Serialize)]
pub struct Destination {
    name: &'static str,
    /// Whether finished jobs are collected for it.
    open: bool,
    waiting: u64,
    dropped: u64,
    abandoned: u64,
    abandon_reason: Option<String>,
    error: Option<String>,
    /// The reachable coordinators that lack its settings.
    unconfigured: Vec<String>,
    #[serde(skip)]
    kind: v1::Destination,
}

impl Destination {
    /// The destinations that are in use; none without a leader.
    pub fn all(status: &v1::ClusterStatus) -> Vec<Self> {
        let leader = status
            .members
            .iter()
            .find(|member| member.reachable && member.name == status.leader);
        leader
            .into_iter()
            .flat_map(|leader| &leader.destinations)
            .filter_map(|one| Self::of(one, status))
            .collect()
    }

    fn of(leaders: &v1::DestinationStatus, status: &v1::ClusterStatus) -> Option<Self> {
        let kind = v1::Destination::try_from(leaders.destination).ok()?;
        let members_with = |configured: bool| -> Vec<String> {
            let matches = |one: &v1::DestinationStatus| {
                one.destination == leaders.destination && one.configured == configured
            };
            let members = status
                .members
                .iter()
                .filter(|member| member.destinations.iter().any(matches));
            let mut names: Vec<_> = members.map(|member| member.name.clone()).collect();
            names.sort();
            names
        };
        let is_used = match kind {
            v1::Destination::Events | v1::Destination::Accounting => {
                leaders.open || !members_with(true).is_empty()
            }
            // Webhooks need no setting.
            v1::Destination::Webhooks => {
                leaders.waiting > 0 || leaders.dropped > 0 || leaders.abandoned > 0
            }
        };
        is_used.then(|| Self {
            name: kind.name(),
            open: leaders.open,
            waiting: leaders.waiting,
            dropped: leaders.dropped,
            abandoned: leaders.abandoned,
            abandon_reason: text(&leaders.abandon_reason),
            error: text(&leaders.error),
            unconfigured: members_with(false),
            kind,
        })
    }

    /// The line below the table of `cluster status`.
    pub fn line(&self) -> String {
        format!("{}: {}", self.name, self.summary())
    }

    /// The verdict of `doctor`.
    pub fn finding(&self) -> Finding {
        let advice = if !self.unconfigured.is_empty() {
            "give all coordinators the same settings, and restart them"
        } else if self.error.is_some() {
            "fix the cause; waiting items are then sent automatically"
        } else if !self.open {
            "upgrade all coordinators, and remove `newest_rules`"
        } else if self.kind == v1::Destination::Accounting
            && (self.dropped > 0 || self.abandoned > 0)
        {
            "run `millgrid accounting load`, unless you have done so since"
        } else {
            return Finding::good(self.name, self.summary());
        };
        match self.error {
            Some(_) => Finding::wrong(self.name, self.summary(), advice),
            None => Finding::doubtful(self.name, self.summary(), advice),
        }
    }

    fn summary(&self) -> String {
        let reason = self
            .abandon_reason
            .as_ref()
            .map(|reason| format!(" ({reason})"))
            .unwrap_or_default();
        let parts = [
            Some(if self.open {
                format!("{} waiting", self.waiting)
            } else {
                "not started".to_owned()
            }),
            (self.dropped > 0).then(|| format!("{} dropped", self.dropped)),
            (self.abandoned > 0).then(|| format!("{} given up{reason}", self.abandoned)),
            (!self.unconfigured.is_empty())
                .then(|| format!("not configured on {}", self.unconfigured.join(" and "))),
            self.error.as_ref().map(|error| format!("failing: {error}")),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}
