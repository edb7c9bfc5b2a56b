//! The client that sends a signed request to AWS STS to learn its signer.

use std::{fmt::Display, time::Duration};

use aws_smithy_xml::decode::{Document, try_data};
use bytes::Bytes;
use hyper::{StatusCode, Uri};
use millgrid_aws::caller;
use tokio::{
    sync::{OnceCell, Semaphore},
    time::timeout,
};

use super::{ProofError, Signed, refused};

/// Concurrent requests to STS. They need a limit because callers without a certificate can cause them.
const MAX_QUESTIONS: usize = 64;

/// A client for one STS endpoint.
pub struct Service {
    /// The `Host` header that callers sign, which may differ from the host of `url`.
    host: String,
    /// The FIPS or dual-stack host that callers may sign instead; empty if there is none.
    variant_host: String,
    url: String,
    http: OnceCell<millgrid_http::Service>,
    patience: Duration,
    places: Semaphore,
}

/// The identity that `GetCallerIdentity` returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The caller's account id.
    pub account: String,
    /// The ARN of an assumed role's session, or of a user.
    pub arn: String,
}

impl Service {
    /// A client for the endpoint at `uri`, addressed as `host`. Nothing is sent yet.
    pub fn new(host: String, uri: Uri, patience: Duration) -> Self {
        let url = uri.to_string();
        let places = Semaphore::new(MAX_QUESTIONS);
        Self {
            host,
            variant_host: String::new(),
            url,
            http: OnceCell::new(),
            patience,
            places,
        }
    }

    /// Also accepts proofs that are signed for this host. Older clients know only the standard one.
    pub fn with_variant(self, variant_host: String) -> Self {
        Self {
            variant_host,
            ..self
        }
    }

    /// The host that was given to [`Self::with_variant`], or an empty text.
    pub fn variant_host(&self) -> &str {
        &self.variant_host
    }

    /// The AWS identity that made this signature for `binding` and `host`. An empty host is the standard one.
    pub async fn who_signed(
        &self,
        signed: &Signed,
        host: &str,
        binding: &str,
    ) -> Result<Caller, ProofError> {
        let host = match host {
            "" => &self.host,
            host if host == self.variant_host => &self.variant_host,
            _ => {
                let hint =
                    "give all coordinators the same FIPS and dual-stack settings, and try again";
                return Err(ProofError {
                    passing: true,
                    ..refused("the AWS proof is signed for another STS host", hint)
                });
            }
        };
        let mut headers = vec![
            ("host", host.as_str()),
            ("content-type", caller::CONTENT_TYPE),
            ("x-amz-date", &signed.date),
            (caller::BINDING, binding),
            ("authorization", &signed.authorization),
        ];
        if !signed.token.is_empty() {
            headers.push(("x-amz-security-token", &signed.token));
        }
        let answer = async {
            let _place = self.places.acquire().await.expect("it is never closed");
            let service = self
                .http
                .get_or_try_init(|| async { millgrid_http::Service::at(&self.url) })
                .await?;
            service
                .send(
                    &self.url,
                    &headers,
                    Bytes::from_static(caller::BODY.as_bytes()),
                    self.patience,
                )
                .await
        };
        let slow = |_| {
            self.unreachable(&format!(
                "no answer within {} s",
                self.patience.as_secs_f32()
            ))
        };
        let answer = timeout(self.patience, answer).await.map_err(slow)?;
        let millgrid_http::Answer { status, body, .. } =
            answer.map_err(|failure| self.unreachable(&failure))?;
        if status == StatusCode::OK {
            let named = texts(
                &body,
                ["GetCallerIdentityResponse", "GetCallerIdentityResult"],
                ["Account", "Arn"],
            );
            let [account, arn] = named.ok_or_else(|| {
                self.unreachable(&"it answers with something other than a caller's identity")
            })?;
            return Ok(Caller { account, arn });
        }
        let code = texts(&body, ["ErrorResponse", "Error"], ["Code"])
            .map(|[code]| code)
            .unwrap_or_default();
        let is_word =
            (1..=64).contains(&code.len()) && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if !status.is_client_error()
            || status == StatusCode::TOO_MANY_REQUESTS
            || !is_word
            || code == "Throttling"
        {
            return Err(self.unreachable(&format!("it answers with {status}")));
        }
        Err(refused(
            format!("AWS STS doesn't accept the signature ({code})"),
            "sign a new one for this key and this grid, with AWS credentials that haven't expired",
        ))
    }

    fn unreachable(&self, trouble: &dyn Display) -> ProofError {
        ProofError {
            passing: true,
            message: format!("AWS STS can't be reached: {trouble}"),
            hint: format!(
                "try again; if it persists, check the coordinators' network path to {}",
                self.url
            ),
        }
    }
}

/// The texts of these elements in the first element of this path, each of which has to stand there once.
fn texts<const N: usize>(body: &[u8], path: [&str; 2], names: [&str; N]) -> Option<[String; N]> {
    let mut document = Document::try_from(body).ok()?;
    let mut root = document.root_element().ok()?;
    if !root.start_el().matches(path[0]) {
        return None;
    }
    while let Some(mut part) = root.next_tag() {
        if !part.start_el().matches(path[1]) {
            continue;
        }
        let mut found = [const { None }; N];
        while let Some(mut element) = part.next_tag() {
            let Some(index) = names
                .iter()
                .position(|name| element.start_el().matches(name))
            else {
                continue;
            };
            let text = try_data(&mut element).ok()?.into_owned();
            if found[index].replace(text).is_some() {
                return None;
            }
        }
        let found: Option<Vec<String>> = found.into_iter().collect();
        return found?.try_into().ok();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &str) -> Option<[String; 2]> {
        texts(body.as_bytes(), ["Response", "Result"], ["Account", "Arn"])
    }

    #[test]
    fn a_text_is_read_where_it_belongs_alone() {
        let found = read(
            "<?xml version=\"1.0\"?>\n<Response xmlns=\"https://sts\">\n <Meta><Arn>x</Arn></Meta>\n <Result>\n  \
             <Arn>a&amp;b</Arn>\n  <UserId>u</UserId><Account>1</Account></Result></Response>",
        );
        assert_eq!(found, Some(["1".to_owned(), "a&b".to_owned()]));
        for body in [
            "",
            "<",
            "</Response>",
            "{\"Response\":{}}",
            "<Response><Account>1</Account><Arn>a</Arn></Response>",
            "<Other><Result><Account>1</Account><Arn>a</Arn></Result></Other>",
            "<Response><Result><Account>1</Account></Result></Response>",
            "<Response><Result><Account>1</Account><Arn>a</Arn><Arn>b</Arn></Result></Response>",
            "<Response><Result><Account>1</Account><Arn><Arn>a</Arn></Arn></Result></Response>",
        ] {
            assert_eq!(read(body), None, "{body}");
        }
    }
}
