//! The attacker, and the victim who must not be affected.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{Channel, Settings};
use e2e::{CommandLine, Test};
use proto::v1::{
    ExplainJobRequest, GetJobRequest, Job, JobSpec, JobState, ListTasksRequest, SubmitJobRequest,
    TaskState,
};
use tokio::time::{Instant, sleep, timeout};

/// The time within which a submit must be answered, even during an attack.
const MAX_SUBMIT_LATENCY: Duration = Duration::from_secs(1);
/// The text that the victim's task prints before it waits.
const WORDS: &str = "for ada alone";

/// A user with a task that runs all the time.
pub struct Victim {
    grid: client::Grid,
    /// The job of that task.
    pub job: u64,
    door: PathBuf,
    endpoint: String,
}

/// A client's certificate and a worker's, and a connection with each.
pub struct Attacker {
    /// The connection as a client.
    pub client: Channel,
    /// The connection as a worker that nobody has ever started.
    pub worker: Channel,
    /// The job of somebody else.
    pub target: u64,
}

/// Reaches the grid with a certificate made for `name`.
fn grid_of(grid: &Test, role: &str, name: &str) -> client::Grid {
    let authority = grid.state().join("ca");
    let issued = grid.work().join("issued");
    let ca = authority.display().to_string();
    let out = issued.display().to_string();
    grid.millgrid([
        "cluster",
        "issue-cert",
        "--ca",
        &ca,
        "--role",
        role,
        "--name",
        name,
        "--out",
        &out,
    ])
    .ok();
    let read = |folder: &Path, file: String| fs::read(folder.join(file)).unwrap();
    let endpoints = grid
        .variable("MILLGRID_ENDPOINT")
        .split(',')
        .map(str::to_owned)
        .collect();
    let ca = read(&authority, "ca.pem".to_owned());
    let cert = read(&issued, format!("{name}.pem"));
    client::Grid::connect(Settings::new(
        endpoints,
        ca,
        cert,
        read(&issued, format!("{name}.key")),
    ))
    .unwrap()
}

impl Victim {
    pub async fn new(grid: &Test) -> Self {
        let door = grid.file("door");
        let words = format!(
            "echo {WORDS}; until test -e '{}'; do sleep 0.1; done",
            door.display()
        );
        let client = grid_of(grid, "client", "ada");
        let job = submit(&client, &words).await.id;
        let endpoint = grid
            .variable("MILLGRID_ENDPOINT")
            .split(',')
            .next()
            .unwrap()
            .replace("https://", "");
        let victim = Self {
            grid: client,
            job,
            door,
            endpoint,
        };
        let until = Instant::now() + super::ANSWERED;
        while !victim.runs().await {
            assert!(Instant::now() < until, "her task doesn't start");
            sleep(Duration::from_millis(50)).await;
        }
        victim
    }

    /// Host and port of a coordinator.
    pub fn address(&self) -> &str {
        &self.endpoint
    }

    /// Whether the first attempt of the victim's task is still the one that runs.
    async fn runs(&self) -> bool {
        let request = ListTasksRequest {
            job_id: self.job,
            ..ListTasksRequest::default()
        };
        let tasks = self.grid.jobs().list_tasks(request).await.unwrap().tasks;
        tasks
            .iter()
            .all(|task| task.state() == TaskState::Running && task.attempt == 1)
            && tasks.len() == 1
    }

    /// Fails if the attack has affected the victim.
    pub async fn check(&self, attack: &str) {
        let begun = Instant::now();
        let job = timeout(10 * MAX_SUBMIT_LATENCY, submit(&self.grid, "true")).await;
        let took = begun.elapsed();
        assert!(job.is_ok(), "after `{attack}` a submit took {took:?}");
        assert!(
            took < MAX_SUBMIT_LATENCY,
            "after `{attack}` a submit took {took:?}"
        );
        assert!(
            self.runs().await,
            "after `{attack}` her task doesn't run any more"
        );
        let explain = ExplainJobRequest {
            job_id: self.job,
            ..ExplainJobRequest::default()
        };
        self.grid.jobs().explain(explain).await.unwrap();
        println!("{attack}: {took:?}");
    }

    /// Lets the victim's task end, and checks that its log is intact.
    pub async fn ends_well(self) {
        fs::write(&self.door, "").unwrap();
        let until = Instant::now() + super::ANSWERED;
        let request = GetJobRequest {
            job_id: self.job,
            last: false,
        };
        while self.grid.jobs().get(request).await.unwrap().state() != JobState::Succeeded {
            assert!(Instant::now() < until, "her task doesn't end");
            sleep(Duration::from_millis(50)).await;
        }
        let read = proto::v1::ReadLogsRequest {
            job_id: self.job,
            ..Default::default()
        };
        let mut logs = self.grid.jobs().logs(read);
        let mut text = Vec::new();
        while let Some(piece) = logs.next().await.unwrap() {
            text.extend_from_slice(&piece.data);
        }
        assert_eq!(String::from_utf8(text).unwrap(), format!("{WORDS}\n"));
    }
}

impl Attacker {
    pub async fn new(grid: &Test, victim: &Victim) -> Self {
        let client = grid_of(grid, "client", "mallory")
            .connection()
            .await
            .unwrap()
            .channel;
        let worker = grid_of(grid, "worker", "worker-of-mallory")
            .connection()
            .await
            .unwrap()
            .channel;
        Self {
            client,
            worker,
            target: victim.job,
        }
    }
}

async fn submit(grid: &client::Grid, script: &str) -> Job {
    let spec = JobSpec {
        command: ["sh", "-c", script].map(str::to_owned).into(),
        ..JobSpec::default()
    };
    let request = SubmitJobRequest {
        spec: Some(spec.into()),
        ..SubmitJobRequest::default()
    };
    grid.jobs().submit(request).await.unwrap()
}
