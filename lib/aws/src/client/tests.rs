//! Region and credentials, each found in a process of its own: the environment decides.
#![allow(clippy::unwrap_used)]

use std::{
    env, fs,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    process::Command,
    thread,
};

use aws_sdk_s3::config::ProvideCredentials;

use super::*;

const TOKEN: &str = "a-token";

/// A metadata service that obeys version 2 alone
/// (docs.aws.amazon.com/AWSEC2/latest/UserGuide/instance-metadata-v2-how-it-works.html); its URL.
fn metadata_service() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        listener
            .incoming()
            .for_each(|stream| answer(stream.unwrap()))
    });
    url
}

fn answer(mut stream: TcpStream) {
    let mut lines = BufReader::new(stream.try_clone().unwrap())
        .lines()
        .map_while(Result::ok);
    let request = lines.next().unwrap_or_default();
    let headers: Vec<String> = lines
        .take_while(|line| !line.is_empty())
        .map(|line| line.to_lowercase())
        .collect();
    let header = |name: &str| {
        headers
            .iter()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    };
    let ttl =
        header("x-aws-ec2-metadata-token-ttl-seconds").and_then(|text| text.parse::<u32>().ok());
    let (status, body) = match request.strip_suffix(" HTTP/1.1").unwrap_or_default() {
        _ if header("x-forwarded-for").is_some() => ("403 Forbidden", String::new()),
        "PUT /latest/api/token" if ttl.is_some_and(|ttl| (1..=21_600).contains(&ttl)) => ("200 OK", TOKEN.to_owned()),
        "PUT /latest/api/token" => ("400 Bad Request", String::new()),
        _ if header("x-aws-ec2-metadata-token") != Some(TOKEN) => ("401 Unauthorized", String::new()),
        "GET /latest/meta-data/placement/region" => ("200 OK", "eu-central-1".to_owned()),
        "GET /latest/meta-data/iam/security-credentials/" => ("200 OK", "grid-worker".to_owned()),
        "GET /latest/meta-data/iam/security-credentials/grid-worker" => (
            "200 OK",
            r#"{"Code": "Success", "LastUpdated": "2026-12-17T18:00:00Z", "Type": "AWS-HMAC", "AccessKeyId": "of-the-role",
                "SecretAccessKey": "secret", "Token": "session", "Expiration": "2099-01-01T00:00:00Z"}"#
                .to_owned(),
        ),
        _ => ("404 Not Found", String::new()),
    };
    let length = body.len();
    let ttl = ttl
        .map(|ttl| format!("x-aws-ec2-metadata-token-ttl-seconds: {ttl}\r\n"))
        .unwrap_or_default();
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n{ttl}\r\n");
    let _ = stream.write_all((head + &body).as_bytes());
}

/// Region and key that a program finds with these variables.
fn found(variables: &[(&str, &str)]) -> String {
    let output = Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "client::tests::what_is_configured_goes_first",
            "--nocapture",
        ])
        .env_clear()
        .envs([("HOME", "/nowhere"), ("ASKED", "yes")])
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let said = text.lines().find_map(|line| line.strip_prefix("found: "));
    said.unwrap_or_else(|| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)))
        .to_owned()
}

/// Explicit configuration takes precedence. When `found` runs this test as a child process, it prints the region and
/// key that it resolves instead.
#[tokio::test]
async fn what_is_configured_goes_first() {
    let asked = env::var_os("ASKED").is_some();
    let configured = || Some(("key".to_owned(), "secret".to_owned()));
    let region = if asked {
        env::var("OWN_REGION").ok()
    } else {
        Some("eu-north-1".to_owned())
    };
    let credentials = if asked { None } else { configured() };
    let shared = load(Access {
        region,
        credentials,
        ..Access::default()
    })
    .await;
    let key = match shared.credentials_provider() {
        Some(provider) => provider
            .provide_credentials()
            .await
            .ok()
            .map(|found| found.access_key_id().to_owned()),
        None => None,
    };
    let found = format!(
        "{} {}",
        shared.region().unwrap(),
        key.unwrap_or("nobody".to_owned())
    );
    println!("\nfound: {found}");
    assert!(asked || found == "eu-north-1 key", "{found}");
}

#[test]
fn on_ec2_region_and_role_are_the_machines() {
    let url = metadata_service();
    let machine = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str());
    assert_eq!(found(&[machine]), "eu-central-1 of-the-role");
    // Configuration, environment and profile take precedence over the metadata service.
    let keys = [
        ("AWS_ACCESS_KEY_ID", "own"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    assert_eq!(found(&[machine, keys[0], keys[1]]), "eu-central-1 own");
    assert_eq!(
        found(&[machine, ("AWS_REGION", "eu-west-1")]),
        "eu-west-1 of-the-role"
    );
    assert_eq!(
        found(&[
            machine,
            ("AWS_REGION", "eu-west-1"),
            ("OWN_REGION", "eu-north-1")
        ]),
        "eu-north-1 of-the-role"
    );
    let profile = env::temp_dir().join(format!("millgrid-profile-{}", std::process::id()));
    fs::write(&profile, "[default]\nregion = eu-south-1\n").unwrap();
    assert_eq!(
        found(&[machine, ("AWS_CONFIG_FILE", profile.to_str().unwrap())]),
        "eu-south-1 of-the-role"
    );
    fs::remove_file(profile).unwrap();
}

#[test]
fn elsewhere_the_metadata_service_is_not_asked() {
    let nobody = [("AWS_EC2_METADATA_DISABLED", "true")];
    assert_eq!(found(&nobody), "us-east-1 nobody");
    let url = metadata_service();
    let variables = [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", url.as_str()),
        ("AWS_ENDPOINT_URL_S3", "http://minio:9000"),
    ];
    assert_eq!(
        found(&variables),
        "us-east-1 of-the-role",
        "only for its credentials"
    );
}
