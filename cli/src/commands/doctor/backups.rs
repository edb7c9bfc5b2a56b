//! Checks that the coordinators can reach their backups, and that backups keep up with the state.

use std::time::Duration;

use cli_base::{
    grammar::duration,
    view::{
        finding::Finding,
        times::{self, moment},
    },
};
use proto::v1::{ClusterStatus, ListBackupsRequest, ListBackupsResponse};
use tokio::time::Instant;
use tonic::Code;

const NAME: &str = "backups";
/// Timeout for listing the backups. A coordinator reports an S3 outage within half of it.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
/// An older backup gets a warning, since backups may be turned off.
const BACKUP_AGE_THRESHOLD: Duration = Duration::from_secs(3_600);

/// The finding about backups; `None` if none is overdue and the caller may not list them.
pub async fn finding(grid: &client::Grid, status: &ClusterStatus) -> Option<Finding> {
    let listed = grid
        .until(Instant::now() + LIST_TIMEOUT)
        .cluster()
        .backups(ListBackupsRequest {})
        .await;
    match listed {
        Err(error) if error.has_reason(proto::ErrorReason::BackupFailed) => {
            Some(Finding::wrong(NAME, error.to_string(), error.hint()))
        }
        Err(error) if error.code() == Code::PermissionDenied => overdue(status),
        Err(error) => overdue(status)
            .or_else(|| Some(Finding::doubtful(NAME, error.to_string(), error.hint()))),
        Ok(listed) => overdue(status).or_else(|| Some(newest(&listed))),
    }
}

fn overdue(status: &ClusterStatus) -> Option<Finding> {
    let member = status.members.iter().find(|member| member.backup_overdue)?;
    let age = member
        .backup_age
        .and_then(|age| Duration::try_from(age).ok())
        .unwrap_or_default();
    let detail = format!(
        "overdue: {} has changes that have waited {} for a backup",
        member.name,
        duration::short(age)
    );
    Some(Finding::wrong(
        NAME,
        detail,
        "run `millgrid cluster backup now` to see the error, or read its log",
    ))
}

fn newest(listed: &ListBackupsResponse) -> Finding {
    let Some(made) = listed
        .backups
        .first()
        .and_then(|backup| moment(backup.create_time))
    else {
        return Finding::doubtful(
            NAME,
            "there are none",
            "the first one is made a few minutes after a grid starts",
        );
    };
    let age = times::between(made, jiff::Timestamp::now());
    let detail = format!("the newest is {} old", duration::short(age));
    if age > BACKUP_AGE_THRESHOLD {
        return Finding::doubtful(
            NAME,
            detail,
            "this is fine if nothing has changed since; else check `backup_interval`",
        );
    }
    Finding::good(NAME, detail)
}

#[cfg(test)]
mod tests {
    use cli_base::view::finding::Judgement;
    use proto::v1::MemberStatus;

    use super::*;

    #[test]
    fn one_coordinator_with_overdue_backups_fails_the_check() {
        let judge = |late: [bool; 2]| {
            let members = late.map(|backup_overdue| MemberStatus {
                backup_overdue,
                ..MemberStatus::default()
            });
            overdue(&ClusterStatus {
                members: members.into(),
                ..Default::default()
            })
            .map(|one| one.judgement)
        };
        assert_eq!(judge([false, true]), Some(Judgement::Wrong));
        assert_eq!(judge([false, false]), None);
    }
}
