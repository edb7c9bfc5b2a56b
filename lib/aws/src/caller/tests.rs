//! Tests of a proof's signed parts and host. The signature itself is tested in the coordinator, which verifies it.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, UNIX_EPOCH};

use super::*;

/// 2026-12-20, noon.
const NOON: u64 = 1_797_768_000;

fn signed(token: Option<&str>, region: &str) -> Result<CallerProof, CallerProofError> {
    let credentials = Credentials::new(
        "AKIDEXAMPLE",
        "secret",
        token.map(str::to_owned),
        None,
        "test",
    );
    sign_caller(
        credentials,
        region,
        "",
        "00ff",
        UNIX_EPOCH + Duration::from_secs(NOON),
    )
}

#[test]
fn every_header_is_signed() {
    let scope = "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20261220/eu-central-1/sts/aws4_request";
    let check = |token: Option<&str>, headers: &str| {
        let proof = signed(token, "eu-central-1").unwrap();
        assert_eq!(
            (proof.date.as_str(), proof.session_token.as_str()),
            ("20261220T120000Z", token.unwrap_or_default())
        );
        let (head, signature) = proof.authorization.rsplit_once(", Signature=").unwrap();
        assert_eq!(head, format!("{scope}, SignedHeaders={headers}"));
        assert_eq!(signature.len(), 64);
    };
    check(None, "content-type;host;x-amz-date;x-millgrid-binding");
    check(
        Some("session"),
        "content-type;host;x-amz-date;x-amz-security-token;x-millgrid-binding",
    );
}

#[test]
fn a_region_has_one_host() {
    let check = |region: &str, host: Option<&str>| {
        assert_eq!(sts_host(region).as_deref(), host, "{region}")
    };
    check("eu-central-1", Some("sts.eu-central-1.amazonaws.com"));
    check("us-gov-west-1", Some("sts.us-gov-west-1.amazonaws.com"));
    check("cn-north-1", Some("sts.cn-north-1.amazonaws.com.cn"));
    check("eusc-de-east-1", Some("sts.eusc-de-east-1.amazonaws.eu"));
    for region in [
        "",
        "-",
        "eu-central-1.evil.example/",
        "eu-central-1@evil",
        "EU",
        "eu\r\n",
        &"a".repeat(33),
    ] {
        check(region, None);
    }
}

#[test]
fn what_is_missing_is_named() {
    let region = signed(None, "evil.example/").unwrap_err();
    assert!(
        region
            .to_string()
            .starts_with("`evil.example/` isn't an AWS region"),
        "{region}"
    );
    // A header of two lines would be a second header.
    assert!(matches!(
        signed(Some("a\r\nb: c"), "eu-central-1"),
        Err(CallerProofError::Unsigned(_))
    ));
}
