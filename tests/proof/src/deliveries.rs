//! Receives the jobs' webhooks, and compares them and the rows of accounting with the grid's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::Path,
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use e2e::{COORDINATORS, Cluster, Uplink, text, whole};
use proto::v1::Job;
use serde_json::Value;

use crate::{
    audit::Audit,
    kinds::{LABEL, REVISED},
    site::{CLIENT, RECOVERY},
};

/// The secret with the receiver's URL.
pub const WEBHOOK: &str = "file:webhook";

/// The receiver of webhooks, and the hosts' routes to it and to the database.
pub struct Destinations {
    /// The events that have arrived, by job.
    events: Arc<Mutex<BTreeMap<u64, Vec<Value>>>>,
    has_accounting: bool,
    _uplinks: Vec<Uplink>,
}

impl Destinations {
    /// Starts the receiver, and configures the coordinators, which read their secrets from `secrets`.
    pub fn start(
        cluster: &mut Cluster,
        secrets: &Path,
        has_accounting: bool,
    ) -> anyhow::Result<Self> {
        let events = Arc::<Mutex<BTreeMap<u64, Vec<Value>>>>::default();
        let received = Arc::clone(&events);
        let receiver = e2e::serve(move |_, body| {
            let event =
                serde_json::from_str::<Value>(body).expect("a message is JSON")["detail"].take();
            received
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(whole(&event, "job"))
                .or_default()
                .push(event);
            (200, String::new())
        });
        fs::write(secrets.join("webhook"), &receiver)?;
        cluster.set_all("WEBHOOK_SERVERS", &receiver);
        let database = if has_accounting {
            configure_accounting(cluster, secrets)?
        } else {
            String::new()
        };
        let hosts = COORDINATORS.into_iter().chain([CLIENT]);
        let uplinks = hosts
            .map(|host| Uplink::to(cluster.network(), host, &receiver, &database))
            .collect();
        Ok(Self {
            events,
            has_accounting,
            _uplinks: uplinks,
        })
    }

    /// Waits for the end of every job to arrive, and checks what has.
    pub fn audit(&self, jobs: &[Job], audit: &mut Audit) -> anyhow::Result<()> {
        let start = Instant::now();
        let have_arrived = || {
            let mut trial = Audit::default();
            self.check(jobs, &mut trial).is_ok() && trial.lost.is_empty()
        };
        while !have_arrived() && start.elapsed() < RECOVERY {
            thread::sleep(Duration::from_millis(300));
        }
        self.check(jobs, audit)
    }

    fn check(&self, jobs: &[Job], audit: &mut Audit) -> anyhow::Result<()> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        for job in jobs {
            check_events(job, events.get(&job.id).map_or(&[], Vec::as_slice), audit);
        }
        if self.has_accounting {
            let rows = read_rows()?;
            jobs.iter().for_each(|job| check_rows(job, &rows, audit));
        }
        Ok(())
    }
}

/// Returns the database's address as a URL.
fn configure_accounting(cluster: &mut Cluster, secrets: &Path) -> anyhow::Result<String> {
    let [user, password, port, name] =
        ["PGUSER", "PGPASSWORD", "PGPORT", "PGDATABASE"].map(|name| {
            env::var(name)
                .with_context(|| format!("{name} isn't set; run this under `pg_virtualenv -t`"))
        });
    let address = format!("127.0.0.1:{}", port?);
    fs::write(secrets.join("database"), password?)?;
    cluster.set_all(
        "ACCOUNTING",
        &format!("postgres://{}@{address}/{}?sslmode=disable", user?, name?),
    );
    cluster.set_all("ACCOUNTING_PASSWORD", "file:database");
    cluster.set_all("ACCOUNTING_TASKS", "true");
    Ok(format!("postgres://{address}"))
}

/// A message may arrive twice, but only under one key.
fn check_events(job: &Job, events: &[Value], audit: &mut Audit) {
    let is_before_retry =
        |event: &Value| job.labels[LABEL] == REVISED && event["state"] == "failed";
    let keys: BTreeSet<_> = events
        .iter()
        .filter(|one| !is_before_retry(one))
        .map(|one| text(one, "key"))
        .collect();
    if !events.iter().any(|event| event["state"] == state(job)) {
        audit.lost.push(format!(
            "the end of job {} never reached its webhook",
            job.id
        ));
    } else if keys.len() > 1 {
        audit.doubled.push(format!(
            "the webhook of job {} got the keys {keys:?}",
            job.id
        ));
    }
    audit.count("webhook messages", events.len() as u64);
}

/// A line for each row of a job: its id, state, cost in billionths and number of tasks' rows.
fn read_rows() -> anyhow::Result<String> {
    let query = "SELECT job, state, (coalesce(cost, 0) * 1e9)::bigint, count FROM millgrid_jobs
        LEFT JOIN (SELECT job, count(*) FROM millgrid_tasks GROUP BY job) AS tasks USING (job)";
    let output = Command::new("psql")
        .args(["-XAtc", query])
        .output()
        .context("can't run psql")?;
    ensure!(
        output.status.success(),
        "psql failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn check_rows(job: &Job, rows: &str, audit: &mut Audit) {
    let prefix = format!("{}|", job.id);
    let expected = format!(
        "{prefix}{}|{}|{}",
        state(job),
        job.cost_nanos(),
        job.task_count
    );
    let found: Vec<&str> = rows
        .lines()
        .filter(|row| row.starts_with(&prefix))
        .collect();
    if found != [&expected] {
        let broken = if found.len() > 1 {
            &mut audit.doubled
        } else {
            &mut audit.lost
        };
        broken.push(format!(
            "accounting has the rows {found:?} instead of `{expected}`"
        ));
    }
    audit.count("jobs in accounting", found.len() as u64);
}

fn state(job: &Job) -> String {
    job.state()
        .as_str_name()
        .trim_start_matches("JOB_STATE_")
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use proto::v1::JobState;
    use serde_json::json;

    use super::*;

    /// The numbers of lost and doubled things that a check finds for job 7.
    fn findings(check: impl FnOnce(&Job, &mut Audit)) -> (usize, usize) {
        let labels = [(LABEL.to_owned(), REVISED.to_owned())].into();
        let mut audit = Audit::default();
        let state = JobState::Succeeded.into();
        check(
            &Job {
                id: 7,
                labels,
                state,
                cost_nanos: Some(5),
                task_count: 2,
                ..Job::default()
            },
            &mut audit,
        );
        (audit.lost.len(), audit.doubled.len())
    }

    #[test]
    fn a_message_must_arrive_and_may_repeat_only_under_its_key() {
        for (keys, expected) in [
            (&[][..], (1, 0)),
            (&["a", "a"], (0, 0)),
            (&["a", "b"], (0, 1)),
        ] {
            let mut events = vec![json!({"key": "first", "state": "failed"})];
            events.extend(
                keys.iter()
                    .map(|key| json!({"key": key, "state": "succeeded"})),
            );
            assert_eq!(
                findings(|job, audit| check_events(job, &events, audit)),
                expected,
                "{keys:?}"
            );
        }
    }

    #[test]
    fn a_job_must_have_one_current_row() {
        for (rows, expected) in [
            ("7|succeeded|5|2\n70|failed|0|1", (0, 0)),
            ("", (1, 0)),
            ("7|failed|3|2", (1, 0)),
            ("7|succeeded|5|2\n7|succeeded|5|2", (0, 1)),
        ] {
            assert_eq!(
                findings(|job, audit| check_rows(job, rows, audit)),
                expected,
                "{rows}"
            );
        }
    }
}
