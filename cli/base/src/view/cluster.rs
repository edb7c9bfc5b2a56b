//! The coordinators.

mod destinations;

use proto::v1;
use serde::Serialize;

pub use self::destinations::Destination;
use super::{
    Column, Row, or_dash, text,
    times::{Moment, certificate_remark, moment},
};

/// The cluster's status as JSON has it.
#[derive(Debug, Serialize)]
pub struct Status {
    leader: Option<String>,
    term: u64,
    /// All members.
    pub members: Vec<Member>,
    /// The destinations of finished jobs that are in use.
    pub destinations: Vec<Destination>,
}

/// One coordinator.
#[derive(Debug, Serialize)]
pub struct Member {
    id: u64,
    name: String,
    role: Option<String>,
    address: String,
    reachable: bool,
    term: Option<u64>,
    commit_index: Option<u64>,
    applied_index: Option<u64>,
    digest_index: Option<u64>,
    digest: Option<String>,
    state_digest_index: Option<u64>,
    state_digest: Option<String>,
    certificate_expire_time: Moment,
    zone: Option<String>,
    release: Option<String>,
    /// `voter`, `joining` or `removed`.
    state: Option<String>,
    /// The number of entries by which this member is behind the most advanced one.
    lag: Option<u64>,
    commit: Option<String>,
    /// `ok`, `slow`, `full` or `hung`.
    disk_state: Option<String>,
}

/// A version with its commit, as in `0.2.0 (1d01e218)`. Version 0.1.0 reports no commit.
pub fn release(version: &str, commit: &str) -> String {
    if commit.is_empty() {
        version.to_owned()
    } else {
        format!("{version} ({commit})")
    }
}

/// The cell of a `RELEASE` column.
pub(super) fn release_cell(version: Option<&str>, commit: Option<&str>) -> String {
    or_dash(version.map(|version| release(version, commit.unwrap_or_default())))
}

impl From<&v1::ClusterStatus> for Status {
    fn from(status: &v1::ClusterStatus) -> Self {
        let mut members: Vec<Member> = status.members.iter().map(Member::from).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let furthest = members
            .iter()
            .filter_map(|member| member.commit_index)
            .max()
            .unwrap_or(0);
        for member in &mut members {
            member.lag = member
                .applied_index
                .map(|applied| furthest.saturating_sub(applied));
        }
        Self {
            leader: text(&status.leader),
            term: status.term,
            members,
            destinations: Destination::all(status),
        }
    }
}

impl From<&v1::MemberStatus> for Member {
    fn from(member: &v1::MemberStatus) -> Self {
        // A member that can't be reached says nothing, and zero would be a lie.
        let known = |value: u64| member.reachable.then_some(value);
        let digest = text(&member.digest);
        Self {
            id: member.id,
            name: member.name.clone(),
            role: text(&member.role),
            address: member.address.clone(),
            reachable: member.reachable,
            term: known(member.term),
            commit_index: known(member.commit_index),
            applied_index: known(member.applied_index),
            digest_index: known(member.digest_index),
            digest,
            state_digest_index: known(member.state_digest_index).filter(|index| *index > 0),
            state_digest: text(&member.state_digest),
            certificate_expire_time: moment(member.certificate_expire_time),
            zone: text(&member.zone),
            release: text(&member.version),
            state: text(&member.state),
            lag: None,
            commit: text(&member.commit),
            disk_state: text(&member.disk_state),
        }
    }
}

impl Status {
    /// The line above the table.
    pub fn headline(&self) -> String {
        match &self.leader {
            Some(leader) => format!("leader {leader}, term {}", self.term),
            None => format!("no leader, term {}", self.term),
        }
    }
}

impl Member {
    /// A warning for the operator, if there is one.
    pub fn remark(&self) -> Option<String> {
        certificate_remark(self.certificate_expire_time)
            .map(|remark| format!("{}: {remark}", self.name))
    }
}

impl Row for Member {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |member| member.name.clone()),
        ("ROLE", |member| or_dash(member.role.as_ref())),
        ("STATE", |member| or_dash(member.state.as_ref())),
        ("ADDRESS", |member| member.address.clone()),
        ("REACHABLE", |member| {
            String::from(if member.reachable { "yes" } else { "no" })
        }),
        ("DISK", |member| or_dash(member.disk_state.as_ref())),
        ("APPLIED", |member| or_dash(member.applied_index)),
        ("DIGEST", |member| {
            format!("{:.12}", or_dash(member.digest.as_ref()))
        }),
        ("RELEASE", |member| {
            release_cell(member.release.as_deref(), member.commit.as_deref())
        }),
    ];
    const WIDE: &'static [Column<Self>] = &[
        ("DIGEST", |member| or_dash(member.digest.as_ref())),
        ("ID", |member| member.id.to_string()),
        ("TERM", |member| or_dash(member.term)),
        ("COMMITTED", |member| or_dash(member.commit_index)),
        ("DIGEST AT", |member| or_dash(member.digest_index)),
        ("ZONE", |member| or_dash(member.zone.as_ref())),
        ("LAG", |member| or_dash(member.lag)),
    ];
    const CSV: &'static str = "id name role address reachable term commit_index applied_index digest_index digest \
        state_digest_index state_digest certificate_expire_time zone release state lag commit disk_state";
}
