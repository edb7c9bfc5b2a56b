//! The dashboard on a large grid: how long its pages take, and what open tabs cost the leader.

mod pages;

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use tokio::{task::JoinSet, time::sleep};

use self::pages::Page;
use super::{
    TIMEOUT,
    dispatch::{Queue, SESSIONS, SHALLOW, SLOTS},
    milliseconds, shrunk,
};
use crate::{
    figure::{Bar, Figure},
    load::{Fleet, Loaded, check, clients, process},
};

const CALLS: Bar = Bar::at_most("dashboard_calls_ms", "ms", 1_000.0, 300.0);
const PAGE: Bar = Bar::at_most("dashboard_page_ms", "ms", 2_000.0, 1_000.0);
const CPU: Bar = Bar::at_most("dashboard_cpu_ratio", "us", 1.05, 1.01);

/// The bounds of this module's figures.
pub const BARS: [Bar; 3] = [CALLS, PAGE, CPU];

const JOBS: u64 = 200_000;
const TASKS: u64 = 1_000_000;
const JOBS_PER_SUBMIT: u64 = 1_000;
/// Pairs of windows, one without tabs and one with. Together they outlast the reuse of an expensive answer.
const ROUNDS: u64 = 6;
const WINDOW: Duration = Duration::from_secs(6);

/// All calls go to the leader, which is the worst case.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let (leader, pid) = grid.leader()?;
    let mut submitter = clients::connect(grid, 1).await?.remove(0);
    let fleet = Fleet::start(grid, SESSIONS, SLOTS, TIMEOUT).await?;
    let submits = shrunk(JOBS / JOBS_PER_SUBMIT);
    let tasks = shrunk(TASKS);
    for submit in 0..submits {
        let specs =
            (0..JOBS_PER_SUBMIT).map(|number| clients::job(format!("job-{submit}-{number}")));
        clients::submit_all(&mut submitter, specs.collect()).await?;
    }
    let array = clients::submit_all(
        &mut submitter,
        vec![clients::array("sweep".to_owned(), tasks)],
    )
    .await?[0]
        .id;
    let begun = Instant::now();
    let all_tasks = submits * JOBS_PER_SUBMIT + tasks;
    while fleet.now().accepted < all_tasks {
        ensure!(
            begun.elapsed() < TIMEOUT,
            "only {} of {all_tasks} tasks have ended",
            fleet.now().accepted
        );
        sleep(Duration::from_millis(50)).await;
    }

    let client = grid.client_of(&leader).await?;
    let pages = pages::all(array);
    let mut figures = vec![CALLS.measured(&[slowest_calls(&client, &pages).await?])];
    match slowest_page(grid, array).await {
        Ok(slowest) => figures.push(PAGE.measured(&[slowest])),
        Err(error) => eprintln!("error: {error:#}: no value for {}", PAGE.name),
    }

    let mut queue = Queue::new(submitter.clone(), &fleet);
    queue.keep(&fleet, SHALLOW, Duration::from_secs(1)).await?;
    // Totals, since a median would hide the rare window in which an expensive answer is computed again.
    let mut totals = [(0.0, 0); 2];
    for with_tabs in (0..shrunk(ROUNDS)).flat_map(|round| [round % 2 == 1, round % 2 == 0]) {
        let mut tabs = JoinSet::new();
        for poll in pages
            .iter()
            .filter(|_| with_tabs)
            .flat_map(|page| &page.polls)
        {
            tabs.spawn(poll.clone().repeat(client.clone()));
        }
        let before = fleet.now().accepted;
        let cpu = process::cpu_seconds(pid)?;
        queue.keep(&fleet, SHALLOW, WINDOW).await?;
        let (seconds, ends) = &mut totals[usize::from(with_tabs)];
        *seconds += process::cpu_seconds(pid)? - cpu;
        *ends += fleet.now().accepted - before;
        if let Some(ended) = tabs.try_join_next() {
            return Err(ended?).context("a tab's call was refused");
        }
    }
    ensure!(totals.iter().all(|(_, ends)| *ends > 0), "no task ended");
    let [without, with] = totals.map(|(seconds, ends)| seconds * 1e6 / ends as f64);
    figures.push(CPU.against(&[with], without));

    fleet.drain(grid).await?;
    check::ends(grid, submitter, fleet.quiet(TIMEOUT).await?.accepted).await?;
    Ok(figures)
}

/// The longest time until all first calls of a page are answered, in milliseconds.
async fn slowest_calls(client: &client::Grid, pages: &[Page]) -> anyhow::Result<f64> {
    let mut slowest: f64 = 0.0;
    for page in pages {
        let begun = Instant::now();
        let calls: JoinSet<_> = page
            .polls
            .iter()
            .map(|poll| poll.once(client.clone()))
            .collect();
        for result in calls.join_all().await {
            result.with_context(|| format!("a call of the page `{}` was refused", page.name))?;
        }
        let took = milliseconds(begun.elapsed());
        eprintln!("  calls of {}: {took:.0} ms", page.name);
        slowest = slowest.max(took);
    }
    Ok(slowest)
}

/// The longest time until a page shows its content in Chromium, in milliseconds.
async fn slowest_page(grid: &Loaded, array: u64) -> anyhow::Result<f64> {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cli/ui");
    ensure!(
        sources.join("node_modules").exists(),
        "Playwright is missing; run `cargo xtask test --only ui` first"
    );
    // The answers of `slowest_calls` must not be reused.
    sleep(Duration::from_secs(shrunk(30))).await;
    let mut server = grid
        .grid
        .command(["ui", "--no-browser", "--port", "0"])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut link = String::new();
    let read = server
        .stdout
        .take()
        .map(|stdout| BufReader::new(stdout).read_line(&mut link));
    let mut npm = tokio::process::Command::new("npm");
    npm.args([
        "run",
        "--silent",
        "load-times",
        "--",
        link.trim(),
        &array.to_string(),
    ]);
    npm.current_dir(sources).kill_on_drop(true);
    let output = tokio::time::timeout(TIMEOUT, npm.output()).await;
    server.kill()?;
    server.wait()?;
    read.transpose()?;
    let output = output
        .context("the browser doesn't come to an end")?
        .context("can't run npm")?;
    ensure!(
        output.status.success(),
        "the browser failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let times: std::collections::BTreeMap<String, f64> = serde_json::from_slice(&output.stdout)?;
    times
        .iter()
        .for_each(|(page, took)| eprintln!("  page {page}: {took:.0} ms"));
    times
        .into_values()
        .reduce(f64::max)
        .context("no page was measured")
}
