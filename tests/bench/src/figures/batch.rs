//! The gateway for the AWS Batch API: submits a second, and the time of one short job.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use e2e::{CommandLine, Options};
use millgrid_http::Service;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use test_needs::Need;
use tokio::time::sleep;

use super::{milliseconds, shrunk, submits};
use crate::{
    figure::{Bar, Figure},
    load::{Jobs, Loaded, carry, check, clients},
};

const SUBMITS: Bar = Bar::at_least("batch_submits", "1/s", 1_000.0, 5_000.0);
const DIRECT: Bar = Bar::at_least("batch_submits_grpc", "1/s", 1_000.0, 5_000.0);
/// Submits through the gateway, and by as many clients over gRPC.
pub const RATES: [Bar; 2] = [SUBMITS, DIRECT];
/// The time from `SubmitJob` until `DescribeJobs` shows `SUCCEEDED`.
pub const END: Bar = Bar::at_most("batch_end_ms", "ms", 100.0, 30.0);

const CLIENTS: usize = 16;
const WINDOWS: usize = 3;
const WINDOW: Duration = Duration::from_secs(2);
const ROUNDS: u64 = 100;
/// The pause between two jobs, so that the grid is idle.
const PAUSE: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Measures on a grid without workers, so accepted jobs stay queued.
pub async fn rates(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    let gateway = Arc::new(Gateway::start(grid, "oci:/unused").await?);
    let clients = clients::connect(grid, CLIENTS).await?;
    let status = |error: anyhow::Error| tonic::Status::unknown(format!("{error:#}"));
    let by_gateway = move |_: Jobs, number: u64| {
        let gateway = Arc::clone(&gateway);
        async move { gateway.submit(number).await.map_err(status) }
    };
    let by_grpc = move |client: Jobs, number: u64| async move {
        submits::submit(client, format!("grpc-{number}"))
            .await
            .map_err(status)
    };
    let (rates, mut acknowledged) =
        clients::rates(grid, &clients, WINDOWS, WINDOW, by_gateway).await?;
    let (direct, more) = clients::rates(grid, &clients, WINDOWS, WINDOW, by_grpc).await?;
    acknowledged.extend(more);
    check::submits(grid, clients[0].clone(), &acknowledged).await?;
    Ok(vec![SUBMITS.measured(&rates), DIRECT.measured(&direct)])
}

/// Runs one job after the other on a sandboxed worker. The first pulls the image, and doesn't count.
pub fn latency() -> anyhow::Result<Vec<Figure>> {
    Need::Sandbox.probe()?;
    let grid = Loaded::start_with(Options {
        workers: 1,
        cpus: 2,
        sandbox: true,
        ..Options::default()
    })?;
    write_image(grid.grid.folder(), &grid.grid.object("true"))?;
    carry(async {
        let gateway = Gateway::start(&grid, "s3://dev/true").await?;
        let mut times = Vec::new();
        for round in 0..=shrunk(ROUNDS) {
            sleep(PAUSE).await;
            let start = Instant::now();
            gateway.wait(gateway.submit(round).await?.0).await?;
            times.push(milliseconds(start.elapsed()));
        }
        Ok(vec![END.measured(&times[1..])])
    })
}

/// Writes an OCI layout whose only file is `/true`, which is compiled in `directory`.
fn write_image(directory: &Path, layout: &Path) -> anyhow::Result<()> {
    super::compile(
        &directory.join("true"),
        "int main(void) { return 0; }",
        "-static",
    )?;
    let archive = Command::new("tar")
        .args(["-c", "true"])
        .current_dir(directory)
        .output()
        .context("can't run tar")?;
    ensure!(archive.status.success(), "tar failed");
    fs::create_dir_all(layout.join("blobs/sha256"))?;
    let blob = |kind: &str, content: &[u8]| {
        let kind = format!("application/vnd.oci.image.{kind}");
        let digest = hex::encode(Sha256::digest(content));
        fs::write(layout.join("blobs/sha256").join(&digest), content)?;
        anyhow::Ok(
            json!({"mediaType": kind, "digest": format!("sha256:{digest}"), "size": content.len()}),
        )
    };
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let config = json!({"os": "linux", "architecture": architecture, "config": {}}).to_string();
    let config = blob("config.v1+json", config.as_bytes())?;
    let layer = blob("layer.v1.tar", &archive.stdout)?;
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]}).to_string();
    let index =
        json!({"schemaVersion": 2, "manifests": [blob("manifest.v1+json", manifest.as_bytes())?]});
    Ok(fs::write(layout.join("index.json"), index.to_string())?)
}

/// `millgrid batch serve`, with the job definition `true`.
struct Gateway {
    process: Child,
    service: Service,
    url: String,
}

impl Gateway {
    async fn start(grid: &Loaded, image: &str) -> anyhow::Result<Self> {
        let mut process = grid
            .grid
            .command(["batch", "serve", "-o", "json"])
            .stderr(Stdio::inherit())
            .spawn()?;
        let mut line = String::new();
        BufReader::new(
            process
                .stdout
                .as_mut()
                .context("the gateway has no output")?,
        )
        .read_line(&mut line)?;
        let variables: Value = serde_json::from_str(&line).context("the gateway didn't start")?;
        let url = e2e::text(&variables, "AWS_ENDPOINT_URL_BATCH").to_owned();
        let gateway = Self {
            process,
            service: Service::at(&url)?,
            url,
        };
        let container = json!({"image": image, "command": ["/true"], "vcpus": 1, "memory": 64});
        let definition = json!({"jobDefinitionName": "true", "type": "container", "containerProperties": container});
        gateway.call("registerjobdefinition", 0, definition).await?;
        Ok(gateway)
    }

    /// Returns the job's id and name.
    async fn submit(&self, number: u64) -> anyhow::Result<(u64, String)> {
        let name = format!("batch-{number}");
        let job = json!({"jobName": name, "jobQueue": "default", "jobDefinition": "true"});
        Ok((
            e2e::text(&self.call("submitjob", number + 1, job).await?, "jobId").parse()?,
            name,
        ))
    }

    async fn wait(&self, id: u64) -> anyhow::Result<()> {
        loop {
            let answer = self
                .call("describejobs", 0, json!({"jobs": [id.to_string()]}))
                .await?;
            match e2e::text(&answer["jobs"][0], "status") {
                "SUCCEEDED" => return Ok(()),
                "FAILED" => anyhow::bail!("job {id} failed: {answer}"),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn call(&self, operation: &str, invocation: u64, body: Value) -> anyhow::Result<Value> {
        let request = http::Request::post(format!("{}/v1/{operation}", self.url))
            .header("content-type", "application/json")
            .header(
                "amz-sdk-invocation-id",
                format!("00000000-0000-4000-8000-{invocation:012}"),
            )
            .body(body.to_string().into_bytes())?;
        let response = self.service.call(request).await?;
        ensure!(
            response.status().is_success(),
            "{operation}: {}",
            String::from_utf8_lossy(response.body())
        );
        Ok(serde_json::from_slice(response.body())?)
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
