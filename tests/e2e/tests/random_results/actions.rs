//! The commands of each step. A step chooses a job on which it should have an effect, and ends with all jobs at rest.
//!
//! Each returns whether it had its effect, or `None` without doing anything if no job is suitable.

use std::{collections::BTreeSet, fs};

use e2e::{CommandLine, Finished, until};

use super::{
    clients::kinds_of,
    fetch_checks::Fetch,
    journal::{Parameters, Stamp},
    model::{Job, Listing, Reuse, Storage, Submission, Sweep, Task, Work},
    project::{MERGE_VALUE, Project, Quality, SWEPT_VALUES},
    trial::{Backup, CPUS, DIRECTORIES, TIMEOUT, Trial},
};

/// The exit code of a retry whose dependent can't wait again, because its dependency has failed already.
const CONFLICT: i32 = 6;

/// The kind of a sweep's outputs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outputs {
    Required,
    Optional,
}

/// Submits.
impl Trial {
    pub fn change_code(&mut self) -> Option<bool> {
        self.code = self.add_version(Quality::Flawed);
        Some(true)
    }

    pub fn submit_single(&mut self) -> Option<bool> {
        let parameters = Parameters {
            a: self.random.pick(&SWEPT_VALUES)?,
            b: self.random.below(2),
        };
        let submission = Submission {
            work: Work::Single(parameters),
            code: self.code,
            has_optional_outputs: self.random.flip(),
            reuse: self.random.pick(&[Reuse::Never, Reuse::ByIndex])?,
            notes: None,
        };

        self.submit(submission, "");
        Some(true)
    }

    /// Submits with `--reuse` unless a recent job can be reused already, so that there are sweeps of both kinds.
    pub fn submit_sweep(&mut self, outputs: Outputs) -> Option<bool> {
        let sweep = Sweep {
            a: SWEPT_VALUES.to_vec(),
            b: vec![self.random.below(2)],
        };
        let reuse = match self.pick_job(can_be_reused) {
            Some(_) => Reuse::Never,
            None => Reuse::ByIndex,
        };
        let submission = Submission {
            work: Work::Sweep(sweep),
            code: self.code,
            has_optional_outputs: outputs == Outputs::Optional,
            reuse,
            notes: None,
        };

        self.submit(submission, "");
        Some(true)
    }

    pub fn reuse(&mut self, reuse: Reuse) -> Option<bool> {
        let earlier = self.pick_job(can_be_reused)?;
        let (_, has_reused) = self.submit_again(earlier, reuse)?;
        Some(has_reused)
    }

    /// Submits an earlier sweep again. For reuse by row, a new value moves its rows to other indexes. Returns the new job, and
    /// whether it has taken outputs in that way.
    fn submit_again(&mut self, earlier: u64, reuse: Reuse) -> Option<(u64, bool)> {
        let earlier = &self.model.jobs[&earlier];
        let mut sweep = earlier.sweep()?.clone();
        if reuse == Reuse::ByRow {
            sweep.b = vec![10 + self.observations, sweep.b[0]];
        }
        let submission = Submission {
            work: Work::Sweep(sweep),
            reuse,
            ..earlier.submission.clone()
        };

        let id = self.submit(submission, "");

        let results = self.model.jobs[&id].files(Listing::Results);
        let has_reused = results.values().any(|file| {
            let stamp = Stamp::parse(&file.content);
            stamp.job != id && (reuse == Reuse::ByIndex || stamp.index != file.index)
        });
        Some((id, has_reused))
    }

    pub fn export_and_set(&mut self) -> Option<bool> {
        let earlier =
            self.pick_job(|job| job.sweep().is_some() && job.submission.notes.is_none())?;
        let mut sweep = self.model.jobs[&earlier].sweep()?.clone();
        let setting = if self.random.flip() {
            sweep.a = vec![self.random.pick(&SWEPT_VALUES)?];
            format!("a={}", sweep.a[0])
        } else {
            sweep.b = vec![7];
            "b=7".to_owned()
        };
        let submission = Submission {
            work: Work::Sweep(sweep),
            ..self.model.jobs[&earlier].submission.clone()
        };

        let exported = self.command(&format!("job export {earlier}")).ok();
        fs::write(self.grid.file("again.toml"), exported.stdout).unwrap();
        let submitted = self.command(&format!("submit --wait -f again.toml --set {setting}"));
        self.add_job(&submitted, submission);
        Some(true)
    }

    pub fn merge_sweep(&mut self) -> Option<bool> {
        let source = self.pick_job(|job| job.sweep().is_some() && job.has_intact_results())?;
        Some(self.merge(source, "--after-any").has_task_in("succeeded"))
    }

    pub fn merge_failed_sweep(&mut self) -> Option<bool> {
        let source = self.pick_job(|job| {
            job.sweep().is_some() && job.has_task_in("failed") && !job.has_lost_results()
        })?;
        Some(self.merge(source, "--after").has_task_in("skipped"))
    }

    pub fn merge_merge(&mut self) -> Option<bool> {
        let source = self.pick_job(|job| job.source().is_some() && job.has_intact_results())?;
        Some(self.merge(source, "--after").has_task_in("succeeded"))
    }

    fn merge(&mut self, source: u64, dependency: &str) -> &Job {
        let mut options = format!("{dependency} {source} --in job:{source}/:parts");
        if self.model.jobs[&source].sweep().is_some() {
            options += &format!(" --in rows:{source}:rows.csv");
        }
        let parameters = Parameters {
            a: MERGE_VALUE,
            b: 0,
        };
        let submission = Submission {
            work: Work::Merge {
                source,
                needs_success: dependency == "--after",
                parameters,
            },
            code: self.code,
            has_optional_outputs: false,
            reuse: Reuse::Never,
            notes: None,
        };

        let id = self.submit(submission, &options);
        &self.model.jobs[&id]
    }

    pub fn submit(&mut self, submission: Submission, options: &str) -> u64 {
        let project = Project::directory(submission.code);
        let reuse = match submission.reuse {
            Reuse::Never => "",
            Reuse::ByIndex => "--reuse",
            Reuse::ByRow => "--reuse=row",
        };
        let optional = if submission.has_optional_outputs {
            "--out-optional"
        } else {
            ""
        };
        let work = match &submission.work {
            Work::Single(parameters) | Work::Merge { parameters, .. } => {
                format!("-- sh task.sh {} {}", parameters.a, parameters.b)
            }
            Work::Sweep(sweep) => {
                let values = format!("--sweep b={} --sweep a={}", list(&sweep.b), list(&sweep.a));
                format!("{values} -- sh task.sh {{a}} {{b}}")
            }
        };

        let words = format!(
            "submit --wait --ship {project} {options} {reuse} --out res/ {optional} {work}"
        );
        let submitted = self.command_by_turns(&words);
        self.add_job(&submitted, submission)
    }

    /// Adds the job of a submit that has waited. Its exit code is that of the job, which may fail.
    fn add_job(&mut self, submitted: &Finished, submission: Submission) -> u64 {
        let id = submitted.id();
        let same_id = self.model.jobs.insert(id, Job::new(submission));
        assert!(same_id.is_none(), "two jobs have the id {id}");

        self.observe();
        id
    }
}

/// Retries, and the other steps that change a job.
impl Trial {
    pub fn retry_failed(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| job.has_task_in("failed"))?;
        let ship = if self.random.flip() {
            self.ship(id, Quality::Flawed)
        } else {
            String::new()
        };

        self.retry(id, &format!("--failed {ship}"), |task| {
            task.state == "failed"
        });
        Some(true)
    }

    pub fn retry_unfinished(&mut self) -> Option<bool> {
        let cancelled = self.pick_job(|job| job.has_task_in("cancelled"));
        let id = cancelled.or_else(|| self.pick_job(|job| job.has_task_in("failed")))?;

        self.retry(id, "--unfinished", is_unfinished);
        Some(true)
    }

    pub fn retry_all(&mut self) -> Option<bool> {
        let id = self.pick_job(Job::has_intact_results)?;

        self.between_fetches(id, |trial| {
            trial.retry(id, "", |_| true);
        });
        Some(true)
    }

    /// Retries a job that has taken outputs, and submits the first sweep again, which must not get the old ones.
    pub fn retry_reused(&mut self) -> Option<bool> {
        let earlier = self.pick_job(can_be_reused)?;
        let reuse = self.random.pick(&[Reuse::ByIndex, Reuse::ByRow])?;
        let (id, has_reused) = self.submit_again(earlier, reuse)?;

        self.retry(id, "", |_| true);
        self.submit_again(earlier, Reuse::ByIndex)?;
        Some(has_reused)
    }

    /// Deletes the results that a job has taken. The next job must get that job's copies.
    pub fn clean_original(&mut self) -> Option<bool> {
        let earlier = self.pick_job(can_be_reused)?;
        let (second, has_reused) = self.submit_again(earlier, Reuse::ByIndex)?;
        let copies = self.model.jobs[&second].result_files();

        let originals =
            BTreeSet::from_iter(copies.values().map(|content| Stamp::parse(content).job));
        for id in originals.into_iter().filter(|id| *id != second) {
            self.clean_job(id);
        }

        let (third, _) = self.submit_again(earlier, Reuse::ByIndex)?;
        assert_eq!(self.model.jobs[&third].result_files(), copies);
        Some(has_reused)
    }

    pub fn retry_with_new_code(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| job.has_task_in("succeeded"))?;

        self.between_fetches(id, |trial| {
            let ship = trial.ship(id, Quality::Flawed);
            trial.retry(id, &ship, |_| true);
        });
        Some(true)
    }

    /// Fixes a job and leaves its merge alone, which puts that out of date.
    pub fn retry_source(&mut self) -> Option<bool> {
        let merge = self.pick_merge("succeeded", |_| true)?;
        let source = self.model.jobs[&merge].source()?;

        self.between_fetches(merge, |trial| {
            let ship = trial.ship(source, Quality::Flawed);
            trial.retry(source, &ship, |_| true);
        });
        Some(self.model.is_stale(&self.model.jobs[&merge]))
    }

    pub fn retry_skipped_dependents(&mut self) -> Option<bool> {
        let merge = self.pick_merge("skipped", |source| source.tasks.iter().any(is_unfinished))?;
        let source = self.model.jobs[&merge].source()?;

        let ship = self.ship(source, Quality::Sound);
        self.retry(
            source,
            &format!("--unfinished {ship} --dependents"),
            is_unfinished,
        );
        Some(!self.model.jobs[&merge].has_task_in("skipped"))
    }

    pub fn retry_all_dependents(&mut self) -> Option<bool> {
        let merge = self.pick_merge("succeeded", |_| true)?;
        let source = self.model.jobs[&merge].source()?;
        let attempt_before = self.model.jobs[&merge].tasks[0].latest;

        let quality = self.random.pick(&[Quality::Flawed, Quality::Sound])?;
        let ship = self.ship(source, quality);
        self.retry(source, &format!("{ship} --dependents=all"), |_| true);
        Some(self.model.jobs[&merge].tasks[0].latest > attempt_before)
    }

    /// Cancels the rerun of a sweep, when some of its tasks have written a result and the others haven't started.
    pub fn cancel_rerun(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| {
            let runs_all_tasks = job.submission.reuse == Reuse::Never;
            runs_all_tasks && job.tasks.len() > CPUS as usize && job.has_intact_results()
        })?;

        self.between_fetches(id, |trial| {
            trial.journal.begin_hanging();
            trial.command(&format!("retry {id}")).ok();
            until("the tasks hang", TIMEOUT, || {
                trial.journal.new_run_count() >= CPUS as usize
            });

            trial.command(&format!("cancel {id}")).ok();
            trial.wait_and_observe();
            trial.journal.end_hanging();
        });

        self.fetch_listing(id, Listing::Failed);
        Some(self.model.jobs[&id].has_task_in("cancelled"))
    }

    pub fn clean(&mut self) -> Option<bool> {
        let id = self.pick_job(Job::has_intact_results)?;
        let fetch = self.plain_fetch(id);
        self.fetch(&fetch);

        self.clean_job(id);

        // The directory now has the last copy.
        self.fetch(&Fetch {
            replaces: true,
            ..fetch
        });
        Some(true)
    }

    fn clean_job(&mut self, id: u64) {
        self.command(&format!("job clean {id}")).ok();
        let backed_up = self.backup.iter_mut().map(|backup| &mut backup.model);
        for model in backed_up.chain([&mut self.model]) {
            if let Some(job) = model.jobs.get_mut(&id) {
                job.degrade(Storage::Deleted, |_| true);
            }
        }
        self.observe();
    }

    pub fn back_up(&mut self) -> Option<bool> {
        self.backup = Some(Backup {
            url: self.grid.back_up(),
            model: self.model.clone(),
        });
        Some(true)
    }

    /// Restores a backup that lacks a retry.
    pub fn restore(&mut self) -> Option<bool> {
        let mut rolled_back = Vec::new();
        for (id, job) in &self.backup.as_ref()?.model.jobs {
            if self.model.jobs[id].changed_at > job.changed_at {
                rolled_back.push(*id);
            }
        }
        let id = self.random.pick(&rolled_back)?;
        let backup = self.backup.take()?;

        self.between_fetches(id, |trial| {
            trial.grid.restore(&backup.url);
            trial.history.push("    the backup is restored".to_owned());

            trial.model = backup.model;
            // The restored grid has no records, and its reruns repeat the stamps of the lost ones.
            trial.replaced_outputs.clear();
            for (id, job) in &mut trial.model.jobs {
                job.degrade(Storage::Deleted, |attempt| attempt.revision.is_none());
                if rolled_back.contains(id) {
                    job.degrade(Storage::Displaced, |_| true);
                }
            }
            trial.observe();
        });

        self.check_outputs(id, &self.list_outputs(id));
        self.fetch_listing(id, Listing::Results);
        Some(true)
    }

    /// Commits a version for a job's next retry, and returns the option that ships it.
    pub fn ship(&mut self, id: u64, quality: Quality) -> String {
        let version = self.add_version(quality);
        self.model.jobs.get_mut(&id).unwrap().submission.code = version;
        format!("--ship {}", Project::directory(version))
    }

    fn add_version(&mut self, quality: Quality) -> u64 {
        self.project
            .add_version(quality, &mut self.random, &self.grid)
    }

    /// Retries a job, and checks that exactly the selected tasks get a new attempt.
    pub fn retry(&mut self, id: u64, options: &str, is_selected: fn(&Task) -> bool) -> Finished {
        let before = self.model.jobs[&id].tasks.clone();

        let output = self.command_by_turns(&format!("retry {id} {options}"));
        let may_refuse_dependent = options.contains("--dependents");
        if !may_refuse_dependent || output.code != CONFLICT {
            output.clone().ok();
        }

        let notes = self.model.jobs[&id].submission.notes;
        let is_edited = notes.is_some_and(|version| version != self.inputs);
        let has_warned = kinds_of(&output).contains("edited-files");
        assert_eq!(has_warned, is_edited, "{}", output.stderr);
        self.wait_and_observe();

        for (earlier, task) in before.iter().zip(&self.model.jobs[&id].tasks) {
            assert_eq!(
                task.latest > earlier.latest,
                is_selected(earlier),
                "{task:#?}"
            );
        }
        output
    }

    fn wait_and_observe(&mut self) {
        self.ask_about_recent_jobs("wait --any-outcome");
        self.observe();
    }
}

/// Fetches.
impl Trial {
    pub fn fetch_results(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| job.kept_files(Listing::Results) > 0)?;
        self.fetch_listing(id, Listing::Results);
        Some(true)
    }

    pub fn fetch_failed(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| job.kept_files(Listing::Failed) > 0)?;
        self.fetch_listing(id, Listing::Failed);
        Some(true)
    }

    pub fn fetch_superseded(&mut self) -> Option<bool> {
        let id = self.pick_job(|job| !superseded_revisions(job).is_empty())?;
        let revision = self
            .random
            .pick(&superseded_revisions(&self.model.jobs[&id]))?;
        self.fetch_listing(id, Listing::Revision(revision));
        Some(true)
    }

    /// Fetches into a directory that has files for `--replace` to delete.
    pub fn fetch_and_replace(&mut self) -> Option<bool> {
        let directory = DIRECTORIES
            .into_iter()
            .max_by_key(|name| self.read_and_check(name).claims.len())?;
        let present = self.read_and_check(directory).claims;
        let id = self.pick_job(|job| {
            let results = job.files(Listing::Results);
            job.has_intact_results() && present.keys().any(|path| !results.contains_key(path))
        })?;

        let fetch = Fetch {
            directory: directory.to_owned(),
            replaces: true,
            ..self.plain_fetch(id)
        };
        self.fetch(&fetch);
        Some(true)
    }

    /// Fetches a job before a change, and in a random way into the same directory afterwards.
    fn between_fetches(&mut self, id: u64, change: impl FnOnce(&mut Self)) {
        let mut fetch = self.plain_fetch(id);
        self.fetch(&fetch);

        change(self);

        match self.random.below(6) {
            0 => fetch.index = Some(0),
            1 => fetch.listing = Listing::Revision(0),
            2 => fetch.listing = Listing::Failed,
            3 => fetch.replaces = true,
            _ => {}
        }
        self.fetch(&fetch);
    }

    pub fn fetch_listing(&mut self, id: u64, listing: Listing) {
        let fetch = Fetch {
            listing,
            ..self.plain_fetch(id)
        };
        self.fetch(&fetch);
    }

    pub fn plain_fetch(&mut self, id: u64) -> Fetch {
        Fetch {
            job: id,
            index: None,
            listing: Listing::Results,
            directory: self.random.pick(&DIRECTORIES).unwrap().to_owned(),
            replaces: false,
        }
    }
}

/// The choice of jobs.
impl Trial {
    pub fn pick_job(&mut self, is_suitable: impl Fn(&Job) -> bool) -> Option<u64> {
        let mut ids = self.model.recent_ids();
        ids.retain(|id| is_suitable(&self.model.jobs[id]));
        self.random.pick(&ids)
    }

    /// A merge in this state, whose source is a recent and suitable sweep.
    fn pick_merge(&mut self, state: &str, is_suitable: impl Fn(&Job) -> bool) -> Option<u64> {
        let mut sources = self.model.recent_ids();
        sources.retain(|id| {
            let source = &self.model.jobs[id];
            source.sweep().is_some() && is_suitable(source)
        });

        self.pick_job(|job| {
            job.has_task_in(state) && job.source().is_some_and(|id| sources.contains(&id))
        })
    }
}

/// Whether a sweep has recorded a result of its present code.
fn can_be_reused(job: &Job) -> bool {
    let has_records = job.sweep().is_some() && job.submission.reuse != Reuse::Never;
    let results = job.result_files();
    let mut versions = results.values().map(|content| Stamp::parse(content).code);

    has_records && job.has_intact_results() && versions.any(|code| code == job.submission.code)
}

fn is_unfinished(task: &Task) -> bool {
    task.state != "succeeded"
}

/// The revisions with superseded results that must still exist.
fn superseded_revisions(job: &Job) -> Vec<u64> {
    let mut revisions = job.kept_revisions();
    revisions.retain(|revision| {
        let files = job.files(Listing::Revision(*revision));
        files.values().any(|file| file.status == "superseded")
    });
    revisions
}

fn list(values: &[u64]) -> String {
    let words: Vec<String> = values.iter().map(u64::to_string).collect();
    words.join(",")
}
