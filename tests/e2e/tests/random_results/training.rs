//! The steps about inputs and checkpoints. A *training* is a sweep that reads an object and a local file, and saves a
//! checkpoint when it fails.

use std::fs;

use e2e::CommandLine;

use super::{
    clients::kinds_of,
    journal::Stamp,
    model::{Job, Listing, Reuse, Storage, Submission, Sweep, Task, Work},
    project::{Project, Quality, SWEPT_VALUES},
    trial::Trial,
};

/// The options that make a sweep a training.
pub const OPTIONS: &str = "--in s3://dev/model:model --in notes:notes --checkpoint ckpt";
/// The content of an input that an output matches.
pub const BASE: &str = "an input that no task changes";

impl Trial {
    /// Writes new versions of the inputs. The object's size is its version, so that a label can be checked without S3.
    pub fn write_inputs(&mut self) {
        self.inputs += 1;
        self.grid.put("model", "x".repeat(self.inputs as usize));
        fs::write(self.grid.file("notes"), self.inputs.to_string()).unwrap();
    }

    pub fn submit_training(&mut self) -> Option<bool> {
        let submission = Submission {
            work: Work::Sweep(Sweep {
                a: SWEPT_VALUES.to_vec(),
                b: vec![0],
            }),
            code: self.code,
            has_optional_outputs: true,
            reuse: Reuse::Never,
            notes: Some(self.inputs),
        };

        self.submit(submission, OPTIONS);
        Some(true)
    }

    /// Edits the inputs and retries a part of a training, whose results then mix two versions of the object.
    pub fn retry_with_edited_inputs(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| can_resume(job) && job.has_intact_results())?;

        self.write_inputs();
        let ship = self.ship(id, Quality::Sound);
        self.retry(id, &format!("--failed {ship}"), has_failed);

        self.fetch_listing(id, Listing::Results);
        Some(self.model.jobs[&id].mixes_inputs(Listing::Results))
    }

    pub fn resume_checkpoints(&mut self) -> Option<bool> {
        self.retry_with_checkpoints(false)
    }

    pub fn discard_checkpoints(&mut self) -> Option<bool> {
        self.retry_with_checkpoints(true)
    }

    pub fn fetch_checkpoints(&mut self) -> Option<bool> {
        let id = self.pick_job(can_resume)?;
        self.fetch_listing(id, Listing::Checkpoints);
        Some(true)
    }

    /// Fetches a job that has published an input beside its own files. It isn't added to the model, whose files all have stamps.
    pub fn publish_unchanged_input(&mut self) -> Option<bool> {
        fs::write(self.grid.file("base"), BASE).unwrap();
        let project = Project::directory(self.code);
        let words = format!(
            "submit --wait --ship {project} --in base:res/base --out res/ -- sh task.sh 3 0"
        );
        let id = self.command_by_turns(&words).ok().id();
        self.journal.take_runs();

        let fetch = self.plain_fetch(id);
        let client = self.next_client();
        let output = self.fetch_with_both(&fetch, client).ok();

        assert!(
            kinds_of(&output).contains("unchanged-input"),
            "{}",
            output.stderr
        );
        let found = self.read_and_check(&fetch.directory);
        Some(found.claims["res/base"].is_unchanged_input)
    }

    /// Retries a training's failed tasks with other code, and checks which checkpoints they got.
    fn retry_with_checkpoints(&mut self, discards: bool) -> Option<bool> {
        let id = self.pick_job(can_resume)?;
        let before = self.model.jobs[&id].tasks.clone();

        let ship = self.ship(id, Quality::Sound);
        let discard = if discards { "--discard-checkpoint" } else { "" };
        let output = self.retry(id, &format!("--failed {ship} {discard}"), has_failed);
        let has_warned = kinds_of(&output).contains("old-checkpoint");
        assert_eq!(has_warned, !discards, "{}", output.stderr);

        for (earlier, task) in before.iter().zip(&self.model.jobs[&id].tasks) {
            if has_failed(earlier) {
                let stamp = Stamp::parse(&task.result().unwrap().files["res/result"]);
                let saved_by = (!discards).then_some(earlier.latest);
                assert_eq!(stamp.resumed, saved_by, "{task:#?}");
            }
        }

        self.fetch_listing(id, Listing::Results);
        Some(true)
    }
}

/// Whether a job is a training whose unfinished tasks have all failed since the last restore, and so have a checkpoint.
fn can_resume(job: &Job) -> bool {
    let is_saved = |task: &Task| {
        let last = task.attempts.last();
        has_failed(task) && last.is_some_and(|attempt| attempt.storage == Storage::Intact)
    };
    let mut unfinished = job.tasks.iter().filter(|task| task.state != "succeeded");

    job.submission.notes.is_some() && job.has_task_in("failed") && unfinished.all(is_saved)
}

fn has_failed(task: &Task) -> bool {
    task.state == "failed"
}
