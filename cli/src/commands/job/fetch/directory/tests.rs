use std::os::unix::fs::symlink;

use proto::v1::{Job, Revision};

use super::{record::NewFile, *};

/// A fetch of one attempt of each of a job's tasks. A file's name begins with its task's index.
struct Fetch {
    job: u64,
    attempt: u32,
    names: &'static [&'static str],
    missing: &'static [&'static str],
    replaces: bool,
}

const FIRST: Fetch = Fetch {
    job: 1,
    attempt: 1,
    names: &["0/a", "1/a", "2/deep/a"],
    missing: &[],
    replaces: false,
};

const SECOND: Fetch = Fetch {
    job: 2,
    names: &["0/a"],
    ..FIRST
};

impl Fetch {
    /// Returns the remarks, one on each line.
    fn run(&self, to: &Path) -> String {
        let directory = Directory::open(to, self.replaces);
        let mut fetched = Fetched {
            missing: self.missing.iter().map(ToString::to_string).collect(),
            is_finished: true,
            ..Fetched::default()
        };

        for name in self.names {
            let place = directory.place(name).unwrap();
            directory.make_way(&place);
            let mut file = NewFile::create(&place.path, false).unwrap();
            file.append(format!("job {}", self.job).as_bytes()).unwrap();

            let index = name[..1].parse().unwrap_or_default();
            let attempt = FetchedAttempt {
                index,
                attempt: self.attempt,
                revision: Some(0),
                parameters: None,
                status: Status::Current,
                out_of_date: false,
                reused_from: None,
                resumed: false,
                files: vec![file.finish(&place.name).unwrap()],
            };
            fetched.attempts.insert((index, self.attempt), attempt);
        }

        let job = Job {
            id: self.job,
            name: "fit".to_owned(),
            ..Job::default()
        };
        let request = ListResultsRequest::default();
        let remarks = directory.settle(FetchedJob::new(&job, None), &request, &fetched);
        remarks.unwrap().join("\n")
    }
}

/// All files and links below a directory, except its record.
fn files(directory: &Path) -> String {
    let walk = walkdir::WalkDir::new(directory).sort_by_file_name();
    let mut names = Vec::new();
    for entry in walk.into_iter().map(Result::unwrap) {
        if !entry.file_type().is_dir() && entry.file_name() != record::NAME {
            let name = entry.path().strip_prefix(directory).unwrap();
            names.push(name.display().to_string());
        }
    }
    names.join(" ")
}

#[test]
fn the_results_of_another_job_are_named_and_stay() {
    let to = tempfile::tempdir().unwrap();
    assert_eq!(FIRST.run(to.path()), "");
    assert_eq!(FIRST.run(to.path()), "");

    let remarks = SECOND.run(to.path());

    assert!(
        remarks.contains("overwrote 1 file of job 1 (fit)"),
        "{remarks}"
    );
    assert!(
        remarks.contains("holds 2 files of job 1 (fit): 1/, 2/"),
        "{remarks}"
    );
    assert_eq!(files(to.path()), "0/a 1/a 2/deep/a");
}

#[test]
fn the_result_of_a_task_that_has_failed_since_is_marked() {
    let to = tempfile::tempdir().unwrap();
    FIRST.run(to.path());

    let retried = Fetch {
        attempt: 2,
        names: &["0/a", "2/b"],
        ..FIRST
    };
    let remarks = retried.run(to.path());

    assert!(
        remarks.contains("2 files of job 1 that a retry has superseded: 1/, 2/"),
        "{remarks}"
    );
    let record = Record::read(to.path()).unwrap().unwrap();
    let tasks = record.jobs[0].tasks.iter();
    let found = Vec::from_iter(tasks.map(|task| (task.index, task.attempt, task.status)));
    let expected = [
        (0, 2, Status::Current),
        (1, 1, Status::Superseded),
        (2, 1, Status::Superseded),
        (2, 2, Status::Current),
    ];
    assert_eq!(found, expected);
}

/// The revisions and statuses in the record after a fetch of job 1 with `--failed` that found no file.
fn statuses_after(
    to: &Path,
    revisions: Vec<Revision>,
    fetched: &Fetched,
) -> Vec<(Option<u32>, Status)> {
    let job = Job {
        id: 1,
        revisions,
        ..Job::default()
    };
    let request = ListResultsRequest {
        failed: true,
        ..ListResultsRequest::default()
    };
    let directory = Directory::open(to, false);
    directory
        .settle(FetchedJob::new(&job, None), &request, fetched)
        .unwrap();

    let record = Record::read(to).unwrap().unwrap();
    let tasks = record.jobs[0].tasks.iter();
    tasks.map(|task| (task.revision, task.status)).collect()
}

#[test]
fn a_fetch_also_marks_the_results_that_it_did_not_ask_for() {
    let to = tempfile::tempdir().unwrap();
    FIRST.run(to.path());
    let result = |attempt| TaskResult {
        attempt,
        revision: 0,
        is_out_of_date: false,
    };
    let fetched = Fetched {
        results: [(0, Some(result(1))), (1, Some(result(2))), (2, None)].into(),
        is_finished: true,
        ..Fetched::default()
    };

    let found = statuses_after(to.path(), vec![Revision::default()], &fetched);
    let expected = [Status::Current, Status::Superseded, Status::Superseded];
    assert_eq!(found, expected.map(|status| (Some(0), status)));

    // After a restore, a revision's number may stand for other code.
    let other_code = Revision {
        project_hash: vec![1].into(),
        ..Revision::default()
    };
    let found = statuses_after(to.path(), vec![other_code], &fetched);
    assert_eq!(found, [(None, Status::Superseded); 3]);
}

#[test]
fn replace_deletes_only_unchanged_files_of_earlier_fetches() {
    let to = tempfile::tempdir().unwrap();
    FIRST.run(to.path());
    fs::write(to.path().join("1/a"), "job 9").unwrap();
    fs::write(to.path().join("notes"), "job 1").unwrap();

    let incomplete = Fetch {
        missing: &["1/b"],
        replaces: true,
        ..SECOND
    };
    incomplete.run(to.path());
    assert_eq!(files(to.path()), "0/a 1/a 2/deep/a notes");

    let complete = Fetch {
        names: &["0/a/below"],
        replaces: true,
        ..SECOND
    };
    let remarks = complete.run(to.path());
    assert!(
        remarks.contains("holds 1 file of job 1 (fit): 1/"),
        "{remarks}"
    );
    assert_eq!(files(to.path()), "0/a/below 1/a notes");
    assert!(!to.path().join("2").exists());
}

#[test]
fn replace_follows_no_link_and_no_path_that_leads_out() {
    let root = tempfile::tempdir().unwrap();
    let to = root.path().join("to");
    FIRST.run(&to);
    fs::rename(to.join("1"), root.path().join("moved")).unwrap();
    symlink("../moved", to.join("1")).unwrap();
    let forged = fs::read_to_string(to.join(record::NAME)).unwrap();
    let forged = forged.replace("2/deep/a", "../moved/a");
    fs::write(to.join(record::NAME), forged).unwrap();

    let replacing = Fetch {
        replaces: true,
        ..SECOND
    };
    replacing.run(&to);

    assert_eq!(files(root.path()), "moved/a to/0/a to/1 to/2/deep/a");
}

#[test]
fn no_output_takes_the_place_of_a_record_and_a_damaged_one_deletes_nothing() {
    let to = tempfile::tempdir().unwrap();
    let hostile = Fetch {
        names: &[".millgrid-fetch.json", "1/.Millgrid-Fetch.json"],
        ..FIRST
    };
    hostile.run(to.path());
    let renamed = "1/output.Millgrid-Fetch.json output.millgrid-fetch.json";
    assert_eq!(files(to.path()), renamed);

    fs::write(to.path().join(record::NAME), "{").unwrap();
    let replacing = Fetch {
        replaces: true,
        ..SECOND
    };
    let remarks = replacing.run(to.path());

    assert!(remarks.contains("can't read"), "{remarks}");
    assert_eq!(files(to.path()), format!("0/a {renamed}"));
}
