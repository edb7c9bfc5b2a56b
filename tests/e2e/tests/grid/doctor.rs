//! `millgrid doctor`: what lies between a machine and a working grid.

use std::{net::TcpListener, thread};

use e2e::{CommandLine, Grid, Running, text};
use serde_json::Value;

#[test]
fn it_names_what_is_wrong_and_what_to_do() {
    let grid = Grid::shared();
    let findings = grid.json(&["doctor"]);
    let endpoints = grid.variable("MILLGRID_ENDPOINT");
    for name in ["your certificate", "you", "workers"]
        .into_iter()
        .chain(endpoints.split(','))
    {
        check(&findings, name, "good", "");
    }
    // The first endpoint has no listener.
    let endpoints = format!("https://127.0.0.1:1,{endpoints}");
    let mut command = grid.command(["doctor"]);
    let output = Running::start(command.env("MILLGRID_ENDPOINT", endpoints))
        .output()
        .exits(1);
    assert!(output.stdout.contains("127.0.0.1:1"), "{}", output.stdout);
    assert!(
        output.stdout.contains("is it running?"),
        "{}",
        output.stdout
    );
    let mut command = grid.command(["doctor"]);
    command.env("MILLGRID_CERT", "/nowhere.pem");
    Running::start(&mut command).output().exits(1);
}

#[track_caller]
fn check(findings: &Value, name: &str, judgement: &str, words: &str) {
    let found = findings
        .as_array()
        .unwrap()
        .iter()
        .find(|finding| text(finding, "name") == name);
    let fits =
        |found: &Value| text(found, "judgement") == judgement && found.to_string().contains(words);
    assert!(found.is_some_and(fits), "{name}: {findings:#}");
}

#[test]
fn it_tries_s3_and_notices_an_endpoint_that_leads_to_one_coordinator() {
    let grid = Grid::shared();
    let mut command = grid.command(["doctor", "-o", "json", "--s3", "s3://dev/doctor/"]);
    command.env(
        "MILLGRID_ENDPOINT",
        grid.variable("MILLGRID_ENDPOINT")
            .replace("127.0.0.1", "localhost"),
    );
    let findings = Running::start(&mut command).output().ok().json();
    check(&findings, "S3", "good", "written, read and deleted");
    check(&findings, "IAM", "good", "not asked");
    check(&findings, "load balancer", "doubtful", "1 of 3");
    grid.millgrid(["doctor", "--s3", "bucket"]).exits(2);
}

#[test]
fn it_names_dropped_connections_and_what_fails_of_aws() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let hangs_up = listener.local_addr().unwrap();
    thread::spawn(move || listener.incoming().for_each(drop));
    let grid = Grid::shared();
    let mut command = grid.command(["doctor", "-o", "json", "--s3", "s3://dev/doctor/"]);
    command
        .env("MILLGRID_ENDPOINT", format!("https://{hangs_up}"))
        .env_remove("AWS_EC2_METADATA_DISABLED");
    for service in [
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_ENDPOINT_URL_STS",
        "AWS_ENDPOINT_URL_S3",
    ] {
        command.env(service, format!("http://{hangs_up}"));
    }
    let findings = Running::start(&mut command).output().exits(1).json();
    check(&findings, "keep-alive", "doubtful", "idle timeout");
    check(&findings, "IMDS", "doubtful", "launch template");
    check(&findings, "IAM", "doubtful", "NAT gateway");
    check(&findings, "S3", "wrong", "can't write");
}
