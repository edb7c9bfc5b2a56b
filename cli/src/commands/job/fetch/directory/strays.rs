//! Warnings of the files in a directory that could pass for those of this fetch.

use cli_base::view::{counted, warning};

use super::Directory;
use crate::commands::job::fetch::{
    record::{FetchedAttempt, FetchedFile, FetchedJob, Status},
    selection::Listing,
};

/// The most other jobs that warnings name, and the most places of one job's files.
pub const NAMED: usize = 5;

impl Directory<'_> {
    /// Warns of the files of the `others`, and of the job's other runs.
    pub(super) fn warn_of_strays(
        &self,
        others: &[FetchedJob],
        job: &FetchedJob,
        has_deleted: bool,
    ) -> Vec<String> {
        let id = job.job_id;
        let listing = self.selection.listing;
        let mut groups: Vec<(Vec<&FetchedFile>, String)> = Vec::new();
        for other in others.iter().take(NAMED) {
            groups.push((other.files().collect(), other.title()));
        }

        let strays = job.tasks.iter().filter(|task| is_stray(task, listing));
        let (checkpoints, results): (Vec<&FetchedAttempt>, _) =
            strays.partition(|task| task.status == Status::Checkpoint);
        let origin = match listing {
            Listing::Revision(_) => format!("another revision of job {id}"),
            Listing::Results | Listing::Failed | Listing::Checkpoints => {
                format!("job {id} that a retry has superseded")
            }
        };
        groups.push((files_of(results), origin));
        groups.push((files_of(checkpoints), format!("checkpoints of job {id}")));

        let mut warnings = Vec::new();
        for (files, origin) in groups.iter().filter(|(files, _)| !files.is_empty()) {
            warnings.push(warning::STRAY_FILES.tag(format!(
                "warning: `{}` also holds {} of {origin}: {}",
                self.path.display(),
                counted(files.len() as u64, "file"),
                places(files)
            )));
        }
        if others.len() > NAMED {
            let jobs = counted((others.len() - NAMED) as u64, "other job");
            warnings.push(warning::STRAY_FILES.tag(format!("warning: and files of {jobs}")));
        }

        if !warnings.is_empty() {
            warnings.extend(self.advice(has_deleted));
        }
        warnings
    }

    fn advice(&self, has_deleted: bool) -> Option<String> {
        if has_deleted {
            return Some("these files were kept because they have changed since their fetch, or can't be deleted".to_owned());
        }

        // Without the option that selects this fetch's files, `--replace` would delete those very files.
        let option = match self.selection.listing {
            Listing::Results => String::new(),
            Listing::Revision(revision) => format!(" --revision {revision}"),
            Listing::Failed => " --failed".to_owned(),
            Listing::Checkpoints => return None,
        };
        (!self.replaces).then(|| {
            format!(
                "`millgrid fetch {}{option} --to DIR --replace` deletes what earlier fetches wrote, unless you have changed it",
                self.job.job_id
            )
        })
    }
}

/// Whether the files of an earlier fetch of the same job don't belong with those that were asked for now.
fn is_stray(task: &FetchedAttempt, listing: Listing) -> bool {
    match (task.status, listing) {
        // Their directories name their attempts.
        (Status::Failed, _) => false,
        (Status::Checkpoint, _) => listing != Listing::Checkpoints,
        (_, Listing::Revision(revision)) => task.revision != Some(revision),
        (status, _) => status == Status::Superseded,
    }
}

fn files_of(tasks: Vec<&FetchedAttempt>) -> Vec<&FetchedFile> {
    tasks.into_iter().flat_map(|task| &task.files).collect()
}

/// The first entries of the directory that hold these files, such as `2/, 3/, tasks.csv`.
fn places(files: &[&FetchedFile]) -> String {
    let mut places = Vec::new();
    for file in files {
        let place = file.path.split_inclusive('/').next().unwrap_or_default();
        if places.contains(&place) {
            continue;
        }
        if places.len() == NAMED {
            places.push("...");
            break;
        }
        places.push(place);
    }
    places.join(", ")
}
