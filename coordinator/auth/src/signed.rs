//! A signed request to AWS STS, parsed so that the coordinator builds the outgoing request itself.

use std::time::{Duration, SystemTime};

use proto::v1::issue_certificate_request::AwsProof;

use crate::proven::{ProofError, refused};

/// The allowed skew between the caller's clock and ours, in either direction: as much as AWS allows.
const MAX_AGE: Duration = Duration::from_secs(5 * 60);
/// Bytes of a session token, at most. AWS names no limit; today's tokens have about 1,500 bytes.
const MAX_TOKEN_BYTES: usize = 8 << 10;
/// Longest access key id (docs.aws.amazon.com/STS/latest/APIReference/API_Credentials.html).
const MAX_KEY_BYTES: usize = 128;
const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// A signature and the values needed to check it. The values are validated, so none can inject a header.
pub struct Signed {
    /// The signing time, e.g. `20261220T120000Z`.
    pub date: String,
    /// The session token; empty if there is none.
    pub token: String,
    /// The signature: 64 hexadecimal digits.
    pub signature: String,
    /// The value of the `Authorization` header.
    pub authorization: String,
}

impl Signed {
    /// Takes `proof` apart if it was signed for AWS STS in `region`, with every header that the request will have, and
    /// not long before `now`.
    pub fn read(proof: &AwsProof, region: &str, now: SystemTime) -> Result<Self, ProofError> {
        let time = time(&proof.date)
            .ok_or_else(|| unusable("its date isn't one like 20261220T120000Z"))?;
        let apart = now
            .duration_since(time)
            .unwrap_or_else(|ahead| ahead.duration());
        if apart > MAX_AGE {
            return Err(refused(
                format!(
                    "the AWS proof is dated {}, but the coordinator's time is {}",
                    said(time),
                    said(now)
                ),
                "sign a new one, and set the clocks if it happens again",
            ));
        }
        let token = &proof.session_token;
        if token.len() > MAX_TOKEN_BYTES || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(unusable("its session token isn't one"));
        }
        let (algorithm, fields) = proof.authorization.split_once(' ').unwrap_or_default();
        if algorithm != ALGORITHM {
            return Err(unusable(&format!("its algorithm isn't {ALGORITHM}")));
        }
        let (credential, fields) = field(fields, "Credential=")?;
        let (headers, fields) = field(fields, "SignedHeaders=")?;
        let (signature, rest) = field(fields, "Signature=")?;
        let (key, scope) = credential.split_once('/').unwrap_or_default();
        if !(1..=MAX_KEY_BYTES).contains(&key.len())
            || !key.bytes().all(|byte| byte.is_ascii_alphanumeric())
        {
            return Err(unusable("the id of its key isn't one"));
        }
        let expected = format!("{}/{region}/sts/aws4_request", &proof.date[..8]);
        if scope != expected {
            return Err(unusable(&format!("it isn't signed for `{expected}`")));
        }
        let expected = headers_of(token);
        if headers != expected {
            return Err(unusable(&format!("the headers signed aren't `{expected}`")));
        }
        let digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if signature.len() != 64 || !signature.bytes().all(digit) || !rest.is_empty() {
            return Err(unusable("its signature isn't 64 hexadecimal digits"));
        }
        Ok(Self {
            date: proof.date.clone(),
            token: token.clone(),
            signature: signature.to_owned(),
            authorization: format!(
                "{ALGORITHM} Credential={key}/{scope}, SignedHeaders={headers}, Signature={signature}"
            ),
        })
    }
}

/// Every header of the request but `Authorization` itself, and the length, which follows from the body.
fn headers_of(token: &str) -> &'static str {
    if token.is_empty() {
        "content-type;host;x-amz-date;x-millgrid-binding"
    } else {
        "content-type;host;x-amz-date;x-amz-security-token;x-millgrid-binding"
    }
}

/// The value of the field that comes next, and the fields after it.
fn field<'a>(fields: &'a str, name: &str) -> Result<(&'a str, &'a str), ProofError> {
    let rest = fields
        .strip_prefix(name)
        .ok_or_else(|| unusable(&format!("`{name}` is missing where it belongs")))?;
    Ok(rest.split_once(", ").unwrap_or((rest, "")))
}

fn time(date: &str) -> Option<SystemTime> {
    let right = |(index, byte): (usize, u8)| match index {
        8 => byte == b'T',
        15 => byte == b'Z',
        _ => byte.is_ascii_digit(),
    };
    if date.len() != 16 || !date.bytes().enumerate().all(right) {
        return None;
    }
    let year = &date[..4];
    let month = &date[4..6];
    let day = &date[6..8];
    let hour = &date[9..11];
    let minute = &date[11..13];
    let second = &date[13..15];
    humantime::parse_rfc3339(&format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z")).ok()
}

fn said(time: SystemTime) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(time)
}

fn unusable(problem: &str) -> ProofError {
    refused(
        format!("the AWS proof can't be used: {problem}"),
        "sign a `GetCallerIdentity` request as this grid's clients do",
    )
}
