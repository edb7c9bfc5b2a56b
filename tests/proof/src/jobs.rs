//! Submits jobs of every kind through the command line while the faults go on.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::ensure;

use crate::{
    period::Period,
    random::Random,
    site::{CLIENT, RECOVERY, Site},
};

/// The label of all jobs that this module submits.
pub const LABEL: &str = "kind";
pub const AT_MOST_ONCE: &str = "at-most-once";
pub const SCHEDULED: &str = "scheduled";
/// The delay of a delayed job. It is sent as a time of day, so that a repeated submit has the same content.
const DELAY: Duration = Duration::from_secs(3);
/// The exit code of `calls.py` when the grid is unavailable.
const UNAVAILABLE: i32 = 5;

/// A kind of job: its options for `submit`, and the rest of its script. A script fails if it sees anything wrong.
struct Kind {
    name: &'static str,
    options: &'static [&'static str],
    script: &'static str,
}

const KINDS: [Kind; 12] = [
    Kind { name: "single", options: &[], script: "sleep 4" },
    Kind { name: "array", options: &["--array", "0-7", "--in", "s3://dev/input:in"], script: "grep -qx given in" },
    Kind { name: "sweep", options: &["--sweep", "n=0..3"], script: "sleep 1; [ {n} = {index} ]" },
    Kind { name: "shipped", options: &["--ship", "project"], script: "grep -qx shipped file" },
    Kind { name: "retried", options: &["--retries", "1", "--backoff", "1s..1s"], script: "[ {attempt} != 1 ]" },
    Kind {
        name: "checkpointed",
        options: &["--checkpoint", "saved", "--requeue-exit", "85"],
        script: "[ -e saved/step ] || (touch saved/step; exit 85)",
    },
    Kind { name: "multi-node", options: &["--nodes", "2"], script: "sleep 2; [ $MILLGRID_NODE_RANK = {index} ]" },
    Kind { name: "preemptible", options: &["--queue", "night", "--cpus", "2"], script: "sleep 5" },
    Kind { name: "preempting", options: &["--array", "0-2", "--cpus", "2"], script: "sleep 2" },
    Kind { name: "delayed", options: &[], script: "true" },
    Kind { name: AT_MOST_ONCE, options: &["--at-most-once"], script: "sleep 3" },
    Kind { name: "dependent", options: &[], script: "[ -s parent ]" },
];

/// An acknowledged submit. The name is also its request id.
pub struct Submitted {
    pub id: u64,
    pub name: String,
}

/// The runs of the Python program, by their result.
#[derive(Default)]
pub struct Programs {
    pub right: u64,
    /// Runs that ended because the grid was unavailable.
    pub gave_up: u64,
    pub failed: Vec<String>,
}

/// Creates the queue, the files and the schedule that the jobs need.
pub fn prepare(site: &Site) -> anyhow::Result<()> {
    site.s3.put("input", "given\n");
    for directory in ["locks", "project"] {
        fs::create_dir(site.work.join(directory))?;
    }
    fs::write(site.work.join("project/file"), "shipped\n")?;
    call(site, &["queue", "create", "night", "--tier", "-1", "--preemptible", "--min-run", "1s"], &[])?;
    let schedule = ["schedule", "set", "minutely", "--cron", "* * * * *", "--overlap", "allow", "--name", "{slot}"];
    call(site, &schedule, &job(site, SCHEDULED, "true")).map(drop)
}

/// Submits the kinds in turn throughout the period.
pub fn submit(site: &Site, mut random: Random, period: &Period) -> anyhow::Result<Vec<Submitted>> {
    let mut submitted: Vec<Submitted> = Vec::new();
    while period.lasts() || submitted.len() < KINDS.len() {
        let kind = &KINDS[submitted.len() % KINDS.len()];
        let name = format!("{}-{}", kind.name, submitted.len());
        let mut arguments = job(site, kind.name, kind.script);
        if kind.name == "dependent" {
            let parent = submitted[submitted.len() + 1 - KINDS.len()].id;
            arguments.splice(..0, [format!("--after={parent}"), format!("--in=s3://dev/{}:parent", output(parent, 0))]);
        }
        if kind.name == "delayed" {
            arguments.insert(0, format!("--at={}", humantime::format_rfc3339_seconds(SystemTime::now() + DELAY)));
        }
        let options = [&["submit", "--name", &name, "--request-id", &name], kind.options].concat();
        submitted.push(Submitted { id: call(site, &options, &arguments)?.trim().parse()?, name });
        thread::sleep(random.time(200, 2_000));
    }
    call(site, &["schedule", "pause", "minutely"], &[])?;
    Ok(submitted)
}

/// Runs the Python program again and again throughout the period.
pub fn call_functions(site: &Site, python: &Path, period: &Period) -> Programs {
    let mut programs = Programs::default();
    while period.lasts() {
        let mut command = Command::new(python);
        command.args(["-c", include_str!("calls.py")]).current_dir(&site.work).env("HOME", &site.work);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let running = site.cluster().start_client_on(CLIENT, &mut command);
        match running.output() {
            output if output.code == 0 => programs.right += 1,
            output if output.code == UNAVAILABLE => programs.gave_up += 1,
            output => programs.failed.push(format!("Python calls failed: {}", output.stderr)),
        }
        thread::sleep(Duration::from_secs(5));
    }
    programs
}

/// The key of a task's output in the bucket `dev`.
pub fn output(job: u64, index: u64) -> String {
    format!("out/{job}/{index}/out")
}

/// The arguments that all jobs have.
fn job(site: &Site, kind: &str, script: &str) -> Vec<String> {
    let (label, env) = (format!("--label={LABEL}={kind}"), format!("--env=PROOF={}", site.work.display()));
    let script = format!("{}{script}", include_str!("task.sh"));
    let out = "--out=out=s3://dev/out/{job}/{index}/";
    [&label, &env, out, "--grace=2s", "--", "sh", "-c", &script].map(str::to_owned).to_vec()
}

/// Repeats a command until it succeeds, and returns its output. It fails while the grid is away, and an upload while S3 is.
fn call(site: &Site, first: &[&str], rest: &[String]) -> anyhow::Result<String> {
    let arguments: Vec<&str> = first.iter().copied().chain(rest.iter().map(String::as_str)).collect();
    let start = Instant::now();
    loop {
        let output = site.millgrid(&arguments);
        if output.code == 0 {
            return Ok(output.stdout);
        }
        let failure = format!("`millgrid {}` exited with {}: {}", first.join(" "), output.code, output.stderr);
        ensure!(start.elapsed() < RECOVERY, "{failure}");
        eprint!("{failure}");
        thread::sleep(Duration::from_secs(1));
    }
}
