//! Test helpers that call `millgrid`, however the grid was set up.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::{Finished, bare_millgrid, eventually, text, until};

/// The coordinators that every grid begins with.
pub const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];

/// The timeout for connected members to elect a leader.
pub(crate) const ELECTED: Duration = Duration::from_secs(60);

/// The timeout for connected replicas to apply the same entries.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// A grid as its user sees it: the command line, and the folder that it works in.
pub trait CommandLine {
    /// Runs `millgrid` to its end.
    fn millgrid<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Finished;

    /// `show ID -o json`.
    fn job(&self, id: u64) -> Value;

    /// The folder with all files of this grid, its state included.
    fn folder(&self) -> &Path;

    /// `millgrid` in the `work` folder, without any variable that names the grid.
    fn bare_command(&self) -> Command {
        let mut command = bare_millgrid(&self.folder().join("home"));
        command.current_dir(self.work());
        command
    }

    /// The working directory of commands.
    fn work(&self) -> PathBuf {
        self.folder().join("work")
    }

    /// The path of a file in the `work` folder.
    fn file(&self, name: &str) -> PathBuf {
        self.work().join(name)
    }

    /// The lines of a file in the `work` folder; none if it doesn't exist.
    fn lines(&self, name: &str) -> Vec<String> {
        fs::read_to_string(self.file(name))
            .unwrap_or_default()
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Waits until a file of the `work` folder has at least so many lines.
    #[track_caller]
    fn wait_for_lines(&self, name: &str, count: usize, limit: Duration) {
        until(&format!("{count} lines in {name}"), limit, || {
            self.lines(name).len() >= count
        });
    }

    /// The answer of a command that must succeed, with `-o json`.
    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        self.millgrid([arguments, &["-o", "json"]].concat())
            .ok()
            .json()
    }

    /// `submit` with these arguments: the job's number.
    #[track_caller]
    fn submit(&self, arguments: &[&str]) -> u64 {
        self.millgrid(["submit"].iter().chain(arguments)).ok().id()
    }

    /// `submit -- sh -c SCRIPT` with these options.
    #[track_caller]
    fn submit_shell(&self, options: &[&str], script: &str) -> u64 {
        self.submit(&[options, &["--", "sh", "-c", script]].concat())
    }

    /// Waits until the job is in one of these states, separated by `|`; returns it.
    #[track_caller]
    fn wait_for_state(&self, id: u64, states: &str, limit: Duration) -> Value {
        eventually(&format!("job {id} is {states}"), limit, || {
            let job = self.job(id);
            states
                .split('|')
                .any(|wanted| job["state"] == wanted)
                .then_some(job)
        })
    }

    /// Waits until every task of the job has ended; returns the job.
    #[track_caller]
    fn wait_for_end(&self, id: u64, limit: Duration) -> Value {
        // One command may not run as long as some jobs do.
        let timeout = format!("{}ms", limit.min(Duration::from_secs(60)).as_millis());
        eventually(&format!("job {id} has ended"), limit, || {
            self.millgrid(["wait", &id.to_string(), "--timeout", &timeout]);
            Some(self.job(id)).filter(|job| {
                ["succeeded", "failed", "cancelled", "skipped"].contains(&text(job, "state"))
            })
        })
    }

    /// Waits for the job's end, which must be a success; returns the job.
    #[track_caller]
    fn succeeds(&self, id: u64, limit: Duration) -> Value {
        let job = self.wait_for_end(id, limit);
        assert_eq!(
            job["state"],
            "succeeded",
            "{job}\n{}",
            self.millgrid(["explain", &id.to_string()]).stdout
        );
        job
    }

    /// Waits for the job's end, which must be a failure with this cause; returns the job.
    #[track_caller]
    fn fails(&self, id: u64, cause: &str, limit: Duration) -> Value {
        let job = self.wait_for_end(id, limit);
        assert_eq!(
            (text(&job, "state"), text(&job, "cause")),
            ("failed", cause),
            "{job}"
        );
        job
    }

    /// The standard output of a job's tasks.
    #[track_caller]
    fn logs(&self, id: u64) -> String {
        self.millgrid(["logs", &id.to_string()]).ok().stdout
    }

    /// The names of the reasons that `explain` gives for a job's wait.
    #[track_caller]
    fn reasons(&self, id: u64) -> Vec<String> {
        let explanation = self.json(&["explain", &id.to_string()]);
        explanation["reasons"]
            .as_array()
            .unwrap()
            .iter()
            .map(|reason| text(reason, "reason").to_owned())
            .collect()
    }

    /// `worker show NAME -o json`.
    #[track_caller]
    fn worker(&self, name: &str) -> Value {
        self.json(&["worker", "show", name])
    }

    /// The members in `cluster status`; empty while no coordinator answers.
    fn members(&self) -> Vec<Value> {
        let status = self.millgrid(["cluster", "status", "-o", "json", "--timeout", "10s"]);
        if status.code == 0 {
            status.json()["members"].as_array().unwrap().clone()
        } else {
            Vec::new()
        }
    }

    /// The leader's name, once there is one.
    #[track_caller]
    fn leader(&self) -> String {
        eventually("there is a leader", ELECTED, || {
            let status = self.millgrid(["cluster", "status", "-o", "json", "--timeout", "2s"]);
            let leader =
                (status.code == 0).then(|| status.json()["leader"].as_str().map(str::to_owned));
            leader.flatten()
        })
    }

    /// Moves leadership, which is refused until the member has caught up.
    #[track_caller]
    fn transfer_leader(&self, name: &str) {
        until("leadership moves", 2 * ELECTED, || {
            self.millgrid(["cluster", "transfer-leader", name]).code == 0
        });
    }

    /// Waits until all three replicas are reachable and have the same digest at one index.
    #[track_caller]
    fn check_replicas(&self) {
        let start = Instant::now();
        loop {
            let output = self.millgrid(["cluster", "status", "-o", "json", "--timeout", "5s"]);
            if output.code == 0 {
                let status = output.json();
                let members = status["members"].as_array().cloned().unwrap_or_default();
                let digest =
                    |member: &Value| (member["digest_index"].clone(), member["digest"].clone());
                let all: Vec<_> = members
                    .iter()
                    .filter(|member| member["digest"].is_string())
                    .map(digest)
                    .collect();
                // Digests of one index that differ never become equal: no second look.
                assert!(
                    all.iter().all(|one| *one == all[0]),
                    "replicas differ: {status}"
                );
                if members.len() == 3 && all.len() == 3 {
                    return;
                }
            }
            let last = output.stdout + &output.stderr;
            assert!(
                start.elapsed() < CONVERGENCE_TIMEOUT,
                "not within {CONVERGENCE_TIMEOUT:?}: three replicas with one digest\n{last}"
            );
            thread::sleep(Duration::from_millis(100));
        }
    }
}
