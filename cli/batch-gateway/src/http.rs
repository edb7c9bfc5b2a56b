//! HTTP: authentication by the secret in the path, and the routing of operations.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use cli_base::loopback::{self, Connection, Handler, Request, Response, Secret};
use futures::FutureExt;
use http_body_util::{BodyExt, Limited};
use hyper::{Method, StatusCode, body::Incoming, header::HeaderValue, http::request::Parts};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::{
    Address, Call,
    cancel::{self, Scope},
    definitions, describe,
    error::{ApiError, ApiResult, ErrorKind, Service, ensure, unsupported},
    json::{decode, encode},
    list, logs, queues, submit,
};

/// The path of placeholder credentials, in the format of the SDKs' container provider.
pub const CREDENTIALS_PATH: &str = "credentials";
pub const DEFAULT_REGION: &str = "us-east-1";

/// The header that names an operation of CloudWatch Logs.
const TARGET: &str = "x-amz-target";
/// The largest request to the gateway.
const MAX_BODY_BYTES: usize = 1 << 20;
/// Longer than a failover, and shorter than the 30 s for which the Java SDK waits.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// The handler of the gateway's requests.
pub struct Gateway {
    grid: client::Grid,
    secret: Secret,
}

impl Gateway {
    pub fn new(grid: client::Grid, address: &Address) -> Self {
        Self {
            grid,
            secret: address.secret.clone(),
        }
    }

    async fn answer(
        &self,
        service: Service,
        request: Request,
        connection: &Connection,
    ) -> ApiResult<Value> {
        let (head, body) = request.into_parts();
        let path = self.sign_in(head.uri.path(), connection)?;
        let body = read_body(body).await?;
        let grid = self.grid.until(Instant::now() + CALL_TIMEOUT);
        let call = Call {
            grid,
            region: region(&head).to_owned(),
            request_id: request_id(&head, &body),
        };
        if path == CREDENTIALS_PATH {
            let key = "millgrid-placeholder";
            let expiry = "2100-01-01T00:00:00Z";
            return Ok(
                json!({ "AccessKeyId": key, "SecretAccessKey": key, "Token": key, "Expiration": expiry }),
            );
        }
        if let Some(arn) = path.strip_prefix("v1/tags/") {
            ensure(
                head.method == Method::GET,
                "tags",
                "can't be changed; set them when you submit or register",
            )?;
            return describe::tags(&call, &percent_decode_str(arn).decode_utf8_lossy())
                .boxed()
                .await;
        }
        ensure(
            head.method == Method::POST,
            head.method.as_str(),
            "is the wrong method; use POST",
        )?;
        match service {
            Service::Batch => route_batch(&call, path.trim_start_matches("v1/"), &body).await,
            Service::Logs => {
                route_logs(
                    &call,
                    header(&head, TARGET).trim_start_matches("Logs_20140328."),
                    &body,
                )
                .await
            }
        }
    }

    /// Checks the `/k/SECRET/` at the start of a path, and returns the rest.
    fn sign_in<'a>(&self, path: &'a str, connection: &Connection) -> ApiResult<&'a str> {
        let path = path.strip_prefix("/k/").unwrap_or_default();
        let (secret, rest) = path.split_once('/').unwrap_or((path, ""));
        if !self.secret.matches(secret) {
            let message = "the URL lacks this gateway's secret; use the whole URL that `millgrid batch` gave you";
            return Err(ApiError::new(ErrorKind::WrongSecret, message));
        }
        if !connection.sign_in() {
            let message = format!(
                "the gateway has {} open connections; close some",
                Self::MAX_SIGNED_IN
            );
            return Err(ApiError::new(ErrorKind::Throttled, message));
        }
        Ok(rest)
    }
}

impl Handler for Gateway {
    /// Metaflow and Airflow have a process, and so a connection, for each running job.
    const MAX_SIGNED_IN: usize = 4_096;

    async fn respond(self: Arc<Self>, request: Request, connection: Arc<Connection>) -> Response {
        let (service, media_type) = if request.headers().contains_key(TARGET) {
            (Service::Logs, "application/x-amz-json-1.1")
        } else {
            (Service::Batch, "application/json")
        };
        let mut response = match self.answer(service, request, &connection).await {
            Ok(answer) => loopback::response(StatusCode::OK, media_type, encode(answer)),
            Err(error) => {
                let (status, name) = error.code(service);
                tracing::warn!("{name}: {}", error.message);
                let body = encode(json!({ "__type": name, "message": error.message }));
                let mut response = loopback::response(status, media_type, body);
                response
                    .headers_mut()
                    .insert("x-amzn-errortype", HeaderValue::from_static(name));
                response
            }
        };
        let id = HeaderValue::try_from(client::request_id()).expect("it is hexadecimal");
        response.headers_mut().insert("x-amzn-requestid", id);
        response
    }
}

async fn route_batch(call: &Call, operation: &str, body: &[u8]) -> ApiResult<Value> {
    // Boxing keeps a call's future from having the size of the largest operation.
    let answer = match operation {
        "submitjob" => submit::submit(call, decode(body)?).boxed(),
        "describejobs" => describe::jobs(call, decode(body)?).boxed(),
        "listjobs" => list::jobs(call, decode(body)?).boxed(),
        "canceljob" => cancel::one(call, Scope::Unstarted, decode(body)?).boxed(),
        "canceljobs" => cancel::many(call, Scope::Unstarted, decode(body)?).boxed(),
        "terminatejob" => cancel::one(call, Scope::All, decode(body)?).boxed(),
        "terminatejobs" => cancel::many(call, Scope::All, decode(body)?).boxed(),
        "registerjobdefinition" => definitions::register(call, decode(body)?).boxed(),
        "describejobdefinitions" => definitions::describe(call, decode(body)?).boxed(),
        "deregisterjobdefinition" => definitions::deregister(call, decode(body)?).boxed(),
        "describejobqueues" => queues::describe_queues(call, decode(body)?).boxed(),
        "describecomputeenvironments" => queues::describe_environments(call, decode(body)?).boxed(),
        _ => return Err(unsupported(operation, alternative(operation))),
    };
    answer.await
}

fn alternative(operation: &str) -> &'static str {
    match operation {
        "createjobqueue" => "use `millgrid queue create`",
        "updatejobqueue" => "use `millgrid queue set`",
        "getjobqueuesnapshot" => "use `millgrid ls` and `millgrid explain`",
        _ if operation.contains("computeenvironment") => "use `millgrid pool`",
        _ if operation.contains("consumableresource") => "use `millgrid license`",
        _ if ["jobqueue", "schedulingpolic", "quotashare"]
            .iter()
            .any(|noun| operation.contains(noun)) =>
        {
            "use `millgrid queue`"
        }
        _ => "the gateway runs only container jobs",
    }
}

async fn route_logs(call: &Call, operation: &str, body: &[u8]) -> ApiResult<Value> {
    let answer = match operation {
        "GetLogEvents" => logs::get_events(call, decode(body)?).boxed(),
        "FilterLogEvents" => logs::filter_events(call, decode(body)?).boxed(),
        "DescribeLogStreams" => logs::describe_streams(call, decode(body)?).boxed(),
        _ => {
            return Err(unsupported(
                operation,
                "unset AWS_ENDPOINT_URL_CLOUDWATCH_LOGS to reach CloudWatch Logs",
            ));
        }
    };
    answer.await
}

async fn read_body(body: Incoming) -> ApiResult<Bytes> {
    let Ok(Ok(body)) = timeout(CALL_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await
    else {
        return Err(ApiError::new(
            ErrorKind::Invalid,
            "the request's body is incomplete, or larger than 1 MiB",
        ));
    };
    Ok(body.to_bytes())
}

/// The region in the signature's `Credential=KEY/DATE/REGION/SERVICE/aws4_request`.
fn region(head: &Parts) -> &str {
    let region = header(head, "authorization").rsplit('/').nth(2);
    region
        .filter(|region| millgrid_aws::caller::is_region(region))
        .unwrap_or(DEFAULT_REGION)
}

/// The grid's request id. It covers the body, so a client that reuses an invocation ID loses no job.
fn request_id(head: &Parts, body: &[u8]) -> String {
    match header(head, "amz-sdk-invocation-id") {
        "" => String::new(),
        id => format!(
            "batch-{:.32}",
            blake3::Hasher::new()
                .update(id.as_bytes())
                .update(body)
                .finalize()
                .to_hex()
        ),
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> &'a str {
    head.headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}
