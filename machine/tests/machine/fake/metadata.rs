//! The instance metadata service, which obeys version 2 alone
//! (docs.aws.amazon.com/AWSEC2/latest/UserGuide/instance-metadata-v2-how-it-works.html).

use std::collections::BTreeMap;

use super::{Answer, ME, Request, State, ZONE};

const TOKEN: &str = "a-token";

pub fn usual() -> BTreeMap<String, String> {
    let credentials = r#"{"Code": "Success", "LastUpdated": "2026-12-17T18:00:00Z", "Type": "AWS-HMAC", "AccessKeyId":
        "of-the-role", "SecretAccessKey": "secret", "Token": "session", "Expiration": "2099-01-01T00:00:00Z"}"#;
    [
        ("meta-data/instance-id", ME),
        ("meta-data/instance-type", "c7g.4xlarge"),
        ("meta-data/instance-life-cycle", "spot"),
        ("meta-data/local-ipv4", "10.0.1.5"),
        ("meta-data/placement/availability-zone", ZONE),
        ("meta-data/placement/region", "eu-central-1"),
        ("meta-data/iam/security-credentials/", "grid"),
        ("meta-data/iam/security-credentials/grid", credentials),
    ]
    .map(|(path, text)| (path.to_owned(), text.to_owned()))
    .into()
}

pub fn answer(request: &Request, state: &State) -> Answer {
    let ttl = request
        .header("x-aws-ec2-metadata-token-ttl-seconds")
        .and_then(|text| text.parse::<u32>().ok());
    let path = request.line.strip_prefix("GET /latest/");
    match path.and_then(|path| state.metadata.get(path)) {
        // The service refuses requests that came through a proxy.
        _ if request.header("x-forwarded-for").is_some() => (403, String::new()),
        _ if request.line == "PUT /latest/api/token" => match ttl {
            Some(1..=21_600) => (200, TOKEN.to_owned()),
            _ => (400, String::new()),
        },
        _ if request.header("x-aws-ec2-metadata-token") != Some(TOKEN) => (401, String::new()),
        Some(text) => (200, text.clone()),
        None => (404, String::new()),
    }
}
