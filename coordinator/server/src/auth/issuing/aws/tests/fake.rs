//! An AWS STS that verifies signatures, which the emulators of AWS don't. It does so by the published algorithm
//! (docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html), with nothing of the AWS SDK.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::{BodyExt, Full};
use hyper::{Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;

use hex::encode as hex;

/// The region of the fake STS.
pub const REGION: &str = "eu-central-1";

/// Temporary credentials, and whose they are.
#[derive(Debug, Clone)]
pub struct Key {
    pub id: &'static str,
    pub secret: &'static str,
    pub token: &'static str,
    pub account: String,
    pub arn: String,
}

/// An HTTP request, as it is signed and sent.
#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub query: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers
            .iter()
            .find(|(header, _)| header == name)
            .map_or("", |(_, value)| value)
    }

    /// The signature of the headers that `signed` names, in the scope `DAY/REGION/SERVICE/aws4_request`.
    pub fn signature(&self, signed: &str, scope: &str, secret: &str) -> String {
        let headers: String = signed
            .split(';')
            .map(|name| format!("{name}:{}\n", self.header(name)))
            .collect();
        let body = hex(Sha256::digest(&self.body));
        let canonical = format!(
            "{}\n{}\n{}\n{headers}\n{signed}\n{body}",
            self.method, self.path, self.query
        );
        let hash = hex(Sha256::digest(canonical));
        let text = format!(
            "AWS4-HMAC-SHA256\n{}\n{scope}\n{hash}",
            self.header("x-amz-date")
        );
        let key = scope
            .split('/')
            .fold(format!("AWS4{secret}").into_bytes(), |key, part| {
                mac(&key, part)
            });
        hex(mac(&key, &text))
    }
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).unwrap();
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().to_vec()
}

/// A moment as AWS writes it.
pub fn date(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time)
        .to_string()
        .replace(['-', ':'], "")
}

/// Starts a fake STS that knows only this key, and returns its URL.
pub async fn start(key: Key) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let key = Arc::new(key);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let key = Arc::clone(&key);
            tokio::spawn(async move {
                let key = &*key;
                let service =
                    service_fn(async |request| Ok::<_, Infallible>(answer(key, request).await));
                let _ = http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    url
}

async fn answer(key: &Key, request: hyper::Request<Incoming>) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let text = |value: &hyper::header::HeaderValue| value.to_str().unwrap().to_owned();
    let request = Request {
        method: head.method.to_string(),
        path: head.uri.path().to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: head
            .headers
            .iter()
            .map(|(name, value)| (name.to_string(), text(value)))
            .collect(),
        body: body.collect().await.unwrap().to_bytes().to_vec(),
    };
    let (status, body) = match judge(key, &request) {
        Ok(()) => (200, identity(&key.account, &key.arn)),
        Err(code) => (403, failure(code)),
    };
    Response::builder()
        .status(status)
        .header("content-type", "text/xml")
        .body(Full::new(Bytes::from(body)))
        .unwrap()
}

/// Verifies a request as AWS does, which ignores unknown headers and doesn't require them to be signed.
fn judge(key: &Key, request: &Request) -> Result<(), &'static str> {
    let fields = request
        .header("authorization")
        .strip_prefix("AWS4-HMAC-SHA256 ")
        .ok_or("IncompleteSignature")?;
    let field = |name: &str| {
        fields
            .split(", ")
            .find_map(|field| field.strip_prefix(name))
            .ok_or("IncompleteSignature")
    };
    let (id, scope) = field("Credential=")?
        .split_once('/')
        .ok_or("IncompleteSignature")?;
    let signed = field("SignedHeaders=")?;
    if id != key.id || request.header("x-amz-security-token") != key.token {
        return Err("InvalidClientTokenId");
    }
    let date = request.header("x-amz-date");
    let minutes = |count: u64| Duration::from_secs(count * 60);
    let from = self::date(SystemTime::now() - minutes(15));
    let until = self::date(SystemTime::now() + minutes(15));
    let known = |name: &str| name == "host" || name.starts_with("x-amz-");
    let all_signed = request
        .headers
        .iter()
        .all(|(name, _)| !known(name) || signed.split(';').any(|one| one == name));
    let expected = format!(
        "{}/{REGION}/sts/aws4_request",
        date.get(..8).unwrap_or_default()
    );
    if !(from.as_str()..=until.as_str()).contains(&date)
        || !all_signed
        || scope != expected
        || field("Signature=")? != request.signature(signed, scope, key.secret)
    {
        return Err("SignatureDoesNotMatch");
    }
    if request.body != b"Action=GetCallerIdentity&Version=2011-06-15" {
        return Err("InvalidAction");
    }
    Ok(())
}

/// A successful response, as in docs.aws.amazon.com/STS/latest/APIReference/API_GetCallerIdentity.html.
pub fn identity(account: &str, arn: &str) -> String {
    format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\n  \
         <GetCallerIdentityResult>\n    <Arn>{arn}</Arn>\n    <UserId>AROAEXAMPLE:session</UserId>\n    \
         <Account>{account}</Account>\n  </GetCallerIdentityResult>\n  <ResponseMetadata>\n    \
         <RequestId>01234567-89ab-cdef-0123-456789abcdef</RequestId>\n  </ResponseMetadata>\n\
         </GetCallerIdentityResponse>\n"
    )
}

/// The body of an error response of AWS.
pub fn failure(code: &str) -> String {
    format!(
        "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\n  <Error>\n    <Type>Sender</Type>\n    \
         <Code>{code}</Code>\n    <Message>No.</Message>\n  </Error>\n  <RequestId>01234567</RequestId>\n\
         </ErrorResponse>\n"
    )
}

#[test]
fn it_signs_as_the_published_example_does() {
    let headers = [
        (
            "content-type",
            "application/x-www-form-urlencoded; charset=utf-8",
        ),
        ("host", "iam.amazonaws.com"),
        ("x-amz-date", "20150830T123600Z"),
    ];
    let request = Request {
        method: "GET".to_owned(),
        path: "/".to_owned(),
        query: "Action=ListUsers&Version=2010-05-08".to_owned(),
        headers: headers
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .to_vec(),
        body: Vec::new(),
    };
    let scope = "20150830/us-east-1/iam/aws4_request";
    let signature = request.signature(
        "content-type;host;x-amz-date",
        scope,
        "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY",
    );
    assert_eq!(
        signature,
        "5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7"
    );
}
