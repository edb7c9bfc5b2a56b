//! Free space, at the coordinators and on this machine, and coordinators' sick disks.

use std::{env, path::PathBuf};

use cli_base::view::finding::Finding;
use indicatif::HumanBytes;
use proto::v1::{ClusterStatus, MemberStatus};

/// Less free space gets a warning. A leader refuses new jobs at a quarter of this.
const LITTLE_BYTES: u64 = 1 << 30;
/// The folders in which the image's coordinator and worker keep their state.
const STATE_FOLDERS: [&str; 2] = ["/var/lib/millgrid", "/var/lib/millgrid-worker"];

/// The fullest disk of the coordinators that answer.
pub fn of_coordinators(status: &ClusterStatus) -> Option<Finding> {
    let disks = status
        .members
        .iter()
        .filter_map(|member| Some((member.disk_free_bytes?, member.name.clone())));
    fullest(
        "coordinators' disks",
        disks,
        "enlarge its volume: a leader with a full disk refuses new jobs",
    )
}

/// A coordinator's own report that its disk is hung, full or slow.
pub fn sickness(member: &MemberStatus) -> Option<Finding> {
    let name = &member.name;

    match member.disk_state.as_str() {
        "hung" => Some(Finding::wrong(
            name,
            "its disk is hung, so it doesn't count towards the quorum",
            "check its volume; if that doesn't recover, replace the coordinator",
        )),
        "full" => Some(Finding::wrong(
            name,
            "its disk is almost full, so it refuses new jobs while it leads",
            "free or add space there: it exits when none is left",
        )),
        "slow" => Some(Finding::doubtful(
            name,
            "its disk is slow: most syncs take 200 ms or more",
            "check its volume's IOPS and throughput limits, and what else writes to it",
        )),
        _ => None,
    }
}

/// The fullest of the disks that Millgrid writes to here.
pub fn local() -> Option<Finding> {
    let folders = STATE_FOLDERS
        .map(PathBuf::from)
        .into_iter()
        .chain(env::home_dir())
        .chain([env::temp_dir()]);
    let disks = folders.filter_map(|folder| {
        let disk = rustix::fs::statvfs(&folder)
            .ok()
            .filter(|disk| disk.f_blocks > 0)?;
        Some((
            disk.f_bavail.saturating_mul(disk.f_frsize),
            folder.display().to_string(),
        ))
    });
    fullest("disk", disks, "free some space there")
}

fn fullest(
    name: &str,
    disks: impl Iterator<Item = (u64, String)>,
    advice: &str,
) -> Option<Finding> {
    let (free, place) = disks.min()?;
    let detail = format!("the fullest has {} free: {place}", HumanBytes(free));
    Some(if free < LITTLE_BYTES {
        Finding::doubtful(name, detail, advice)
    } else {
        Finding::good(name, detail)
    })
}

#[cfg(test)]
mod tests {
    use cli_base::view::finding::Judgement;

    use super::*;

    #[test]
    fn one_full_disk_is_spoken_of_and_an_unknown_one_is_not() {
        let judge = |free: [Option<u64>; 2]| {
            let members = free.map(|disk_free_bytes| MemberStatus {
                disk_free_bytes,
                ..MemberStatus::default()
            });
            of_coordinators(&ClusterStatus {
                members: members.into(),
                ..Default::default()
            })
            .map(|one| one.judgement)
        };
        assert_eq!(judge([Some(50 << 30), Some(0)]), Some(Judgement::Doubtful));
        assert_eq!(judge([Some(50 << 30), None]), Some(Judgement::Good));
    }
}
