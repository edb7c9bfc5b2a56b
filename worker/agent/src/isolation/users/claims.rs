//! The user ranges of a machine's workers: a folder with a link for each, from its users to its state directory.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::Path,
};

use rustix::fs::{FlockOperation, flock};

use crate::unix_users::range::Range;

/// The folder of claims, shared by all workers of the machine.
pub const FOLDER: &str = "/var/lib/millgrid-task-users";
/// The size of the range for a worker that configures none.
const SHARE: u32 = 1_000_000;

/// Claims a range of ids for the worker with this state directory: `wanted`, else its previous range, else the first
/// free one. The range of a worker whose state directory is gone is free.
pub fn claim(folder: &Path, state_dir: &Path, wanted: Option<Range>) -> io::Result<Range> {
    let named = |error: io::Error| {
        let problem = format!(
            "can't record this worker's task users in `{}`: {error}",
            folder.display()
        );
        io::Error::new(error.kind(), problem)
    };
    // The folder is private, since any user who could open it could lock it and block all workers.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .map_err(named)?;
    let alone = File::open(folder).map_err(named)?;
    flock(&alone, FlockOperation::LockExclusive)
        .map_err(io::Error::from)
        .map_err(named)?;
    let mut own = None;
    let mut others = Vec::new();
    for entry in fs::read_dir(folder).map_err(named)? {
        let entry = entry.map_err(named)?;
        let Some(range) = entry.file_name().to_str().and_then(Range::parse) else {
            continue;
        };
        match fs::read_link(entry.path()).map_err(named)? {
            worker if worker == state_dir && wanted.is_none_or(|wanted| wanted == range) => {
                own = Some(range)
            }
            worker if worker != state_dir && worker.exists() => others.push((range, worker)),
            _ => fs::remove_file(entry.path()).map_err(named)?,
        }
    }
    if let Some(own) = own {
        return Ok(own);
    }
    let is_free = |range: &Range| !others.iter().any(|(other, _)| other.overlaps(range));
    let shares = (Range::OURS.first..Range::OURS.last).step_by(SHARE as usize);
    let found = match wanted {
        Some(wanted) => Some(wanted).filter(is_free),
        None => shares
            .map(|first| Range {
                first,
                last: first + SHARE - 1,
            })
            .find(is_free),
    };
    let Some(range) = found else {
        let wanted = wanted.unwrap_or(Range::OURS);
        let problem = format!(
            "other workers have users of {wanted}, see `{}`; choose other `task_users`",
            folder.display()
        );
        return Err(io::Error::new(io::ErrorKind::ResourceBusy, problem));
    };
    symlink(state_dir, folder.join(range.to_string())).map_err(named)?;
    Ok(range)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn workers_of_one_machine_have_different_users_and_keep_them() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("claims");
        let state = |name: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(&path).unwrap();
            path
        };
        let of = |name: &str, wanted| claim(&folder, &state(name), wanted);
        let first = of("1", None).unwrap();
        let second = of("2", None).unwrap();
        assert!(!first.overlaps(&second));
        assert!(first.count() == SHARE);
        assert_eq!(
            (of("2", None).unwrap(), of("1", None).unwrap()),
            (second, first)
        );
        let within = Range {
            first: second.first + 5,
            last: second.first + 5_000,
        };
        let problem = of("3", Some(within)).unwrap_err().to_string();
        assert!(problem.contains(&within.to_string()), "{problem}");
        assert!(problem.contains("task_users"), "{problem}");
        // Worker 2 now wants another range, which frees its old one.
        let wanted = Range {
            first: 200_000,
            last: 265_535,
        };
        assert_eq!(of("2", Some(wanted)).unwrap(), wanted);
        assert_eq!(of("3", Some(within)).unwrap(), within);
        fs::remove_dir(state("1")).unwrap();
        assert_eq!(of("4", None).unwrap(), first);
    }

    #[test]
    fn workers_that_begin_together_have_different_users() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("claims");
        fs::create_dir(&folder).unwrap();
        // Stale claims of removed workers, which all starting workers will find.
        let shares = (Range::OURS.first..Range::OURS.last)
            .step_by(SHARE as usize)
            .take(40);
        for first in shares {
            symlink(
                "/no/such/worker",
                folder.join(
                    Range {
                        first,
                        last: first + SHARE - 1,
                    }
                    .to_string(),
                ),
            )
            .unwrap();
        }
        let claim = |name: usize| {
            let state = root.path().join(name.to_string());
            fs::create_dir(&state).unwrap();
            claim(&folder, &state, None).unwrap().first
        };
        let found: std::collections::BTreeSet<u32> = std::thread::scope(|scope| {
            let all: Vec<_> = (0..8)
                .map(|name| {
                    let claim = &claim;
                    scope.spawn(move || claim(name))
                })
                .collect();
            all.into_iter().map(|one| one.join().unwrap()).collect()
        });
        assert_eq!(found.len(), 8);
    }
}
