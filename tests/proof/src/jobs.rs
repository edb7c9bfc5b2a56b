//! Submits jobs of every kind through the command line while the faults go on.

use std::{
    fs,
    os::unix::fs::symlink,
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, ensure};

use crate::{
    deliveries::WEBHOOK,
    kinds::{self, KINDS, Kind, LABEL},
    period::Period,
    random::Random,
    site::{CLIENT, DRAIN, RECOVERY, Site, joined},
};

/// The delay of a delayed job. It is sent as a time of day, so that a repeated submit has the same content.
const DELAY: Duration = Duration::from_secs(3);
/// The exit code of `calls.py` when the grid is unavailable.
const UNAVAILABLE: i32 = 5;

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

/// Creates the files, queues, price, budget and schedule that the jobs need.
pub fn prepare(site: &Site) -> anyhow::Result<()> {
    site.s3.put("input", "given\n");
    for directory in ["broken", "due", "locks", "project"] {
        fs::create_dir(site.work.join(directory))?;
    }
    fs::write(site.work.join("victims"), "")?;
    fs::write(site.work.join("project/file"), "shipped\n")?;
    fs::write(site.work.join("secrets/word"), "hidden\n")?;
    fs::write(
        site.work.join("child"),
        job(site, "child", "true").join("\0"),
    )?;
    symlink(
        e2e::bare("millgrid").get_program(),
        site.work.join("millgrid"),
    )?;
    for command in [
        "queue create night --tier -1 --preemptible --min-run 1s",
        "queue create calls",
        "pool create local --max 0 --cpus 2 --price proof=3600",
        "budget set proof --queue default --limit 1000000",
        // Over a minute's worth, so that `repair` retries a job long before it moves.
        "cluster history --keep-jobs 100",
        &format!("secret grant {WEBHOOK} ada"),
    ] {
        call(site, &command.split(' ').collect::<Vec<_>>(), &[])?;
    }
    let schedule = [
        "schedule",
        "set",
        "minutely",
        "--cron",
        "* * * * *",
        "--overlap",
        "allow",
        "--name",
        "{slot}",
    ];
    call(site, &schedule, &job(site, "scheduled", "true")).map(drop)
}

/// Submits the kinds in turn throughout the period, and each at least once.
pub fn submit(site: &Site, mut random: Random, period: &Period) -> anyhow::Result<Vec<Submitted>> {
    thread::scope(|scope| {
        let mut submitted = Vec::new();
        let mut repairs = Vec::new();
        while period.lasts() || submitted.len() < KINDS.len() {
            let kind = &KINDS[submitted.len() % KINDS.len()];
            let next @ Submitted { id, .. } = period.watch(submit_next(site, kind, &submitted))?;
            submitted.push(next);
            if [kinds::COST_LIMITED, kinds::REVISED].contains(&kind.name) {
                repairs.push(scope.spawn(move || period.watch(repair(site, kind.name, id))));
            }
            if period.lasts() {
                thread::sleep(random.time(200, 1_200));
            }
        }
        call(site, &["schedule", "pause", "minutely"], &[])?;
        repairs.into_iter().try_for_each(joined)?;
        Ok(submitted)
    })
}

/// Submits a job with the name `KIND-ROUND`.
fn submit_next(site: &Site, kind: &Kind, earlier: &[Submitted]) -> anyhow::Result<Submitted> {
    let round = earlier.len() / KINDS.len();
    let latest = |kind| {
        earlier
            .iter()
            .rfind(|one| one.name.starts_with(kind))
            .expect("that kind comes earlier")
            .id
    };
    let mut arguments = match kind.name {
        kinds::DEPENDENT => {
            let parent = latest(kinds::SINGLE);
            vec![
                format!("--after={parent}"),
                format!("--in=s3://dev/{}:parent", output(parent, 0)),
            ]
        }
        kinds::DELAYED => vec![format!(
            "--at={}",
            humantime::format_rfc3339_seconds(SystemTime::now() + DELAY)
        )],
        kinds::REUSING => vec![format!("--after={}", latest(kinds::REUSABLE))],
        _ => Vec::new(),
    };
    arguments.push(format!("--env=ROUND={round}"));
    arguments.extend(job(site, kind.name, kind.script));
    let name = format!("{}-{round}", kind.name);
    let options = [
        &["submit", "--name", &name, "--request-id", &name],
        kind.options,
    ]
    .concat();
    Ok(Submitted {
        id: call(site, &options, &arguments)?.trim().parse()?,
        name,
    })
}

/// Retries a job once it has failed, or lifts its cost limit once that has stopped it.
///
/// An acknowledged command is never repeated, so the job can't succeed if the grid loses it.
fn repair(site: &Site, kind: &str, id: u64) -> anyhow::Result<()> {
    let id = id.to_string();
    let start = Instant::now();
    loop {
        thread::sleep(Duration::from_secs(1));
        let job: serde_json::Value =
            serde_json::from_str(&call(site, &["show", &id, "-o", "json"], &[])?)?;
        match job["state"].as_str() {
            Some("failed") if kind == kinds::REVISED => {
                let retry = site.millgrid(&["retry", &id, "--failed", "--env", "FIXED=1"]);
                if retry.code == 0 {
                    return Ok(());
                }
                eprint!("{}", retry.stderr);
            }
            Some("queued") if job["held"] == true => {
                fs::write(site.work.join("due").join(&id), "")?;
                return call(site, &["job", "set", &id, "--max-cost", "none"], &[]).map(drop);
            }
            Some("succeeded" | "failed") => return Ok(()),
            _ => {}
        }
        ensure!(
            start.elapsed() < DRAIN,
            "job {id} ({kind}) is still {}",
            job["state"]
        );
    }
}

/// The submits that were acknowledged to tasks.
pub fn children(site: &Site) -> anyhow::Result<Vec<Submitted>> {
    let parse = |line: &str| {
        let (id, name) = line
            .split_once(' ')
            .with_context(|| format!("a task has recorded `{line}`"))?;
        Ok(Submitted {
            id: id.parse()?,
            name: name.to_owned(),
        })
    };
    fs::read_to_string(site.work.join("children"))
        .context("no task has submitted a job")?
        .lines()
        .map(parse)
        .collect()
}

/// Runs the Python program again and again throughout the period.
pub fn call_functions(site: &Site, python: &Path, period: &Period) -> Programs {
    let mut programs = Programs::default();
    while period.lasts() {
        let mut command = Command::new(python);
        command
            .args(["-c", include_str!("calls.py")])
            .current_dir(&site.work)
            .env("HOME", &site.work);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let running = site.cluster().start_client_on(CLIENT, &mut command);
        match running.output() {
            output if output.code == 0 => programs.right += 1,
            output if output.code == UNAVAILABLE => programs.gave_up += 1,
            output => programs
                .failed
                .push(format!("Python calls failed: {}", output.stderr)),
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
    let label = format!("--label={LABEL}={kind}");
    let env = format!("--env=PROOF={}", site.work.display());
    let script = format!("{}{script}", include_str!("task.sh"));
    let out = if kind == kinds::STORED {
        "--out=out"
    } else {
        "--out=out=s3://dev/out/{job}/{index}/"
    };
    let arguments = [
        &label,
        &env,
        out,
        "--webhook",
        WEBHOOK,
        "--grace=2s",
        "--",
        "sh",
        "-c",
        &script,
    ]
    .map(str::to_owned);

    [retry_options(kind), arguments.to_vec()].concat()
}

/// Enough retries to outlast a broken worker, to which a multi-node job may return every time.
fn retry_options(kind: &str) -> Vec<String> {
    if kind == kinds::AT_MOST_ONCE {
        return Vec::new();
    }

    vec![
        "--retries=20".to_owned(),
        "--backoff=1s..8s".to_owned(),
        format!("--retry-on=exit_code={}", kinds::RETRIED_EXIT_CODE),
    ]
}

/// Repeats a command until it succeeds, and returns its output. It fails while the grid is away, and an upload while S3 is.
pub fn call(site: &Site, first: &[&str], rest: &[String]) -> anyhow::Result<String> {
    let arguments: Vec<&str> = first
        .iter()
        .copied()
        .chain(rest.iter().map(String::as_str))
        .collect();
    let start = Instant::now();
    loop {
        let output = site.millgrid(&arguments);
        if output.code == 0 {
            return Ok(output.stdout);
        }
        let failure = format!(
            "`millgrid {}` exited with {}: {}",
            first.join(" "),
            output.code,
            output.stderr
        );
        ensure!(start.elapsed() < RECOVERY, "{failure}");
        eprint!("{failure}");
        thread::sleep(Duration::from_secs(1));
    }
}
