//! Secrets that jobs name and tasks get: looked up when a task starts, and kept nowhere.
//!
//! *Invariant*: a value goes into the environment of its task, or to the registry of its image; no message, log or
//! file of the grid has it.

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use millgrid_aws::NotProven;
use millgrid_http::StatusCode;
use proto::{
    secrets::Source,
    v1::{Cause, CheckSecretsRequest, JobSpec, worker_session_service_client::WorkerSessionServiceClient},
};
use serde::Deserialize;
use worker_core::{Failure, Key};

use crate::{config::Config, files, outage, session::connection::Coordinators};

/// The most bytes of a value; the kernel limits the size of a process's environment.
const MOST_BYTES: usize = 64 << 10;
/// Transient errors, although AWS sends them with a status of 4xx.
const TRANSIENT: [&str; 4] = ["ThrottlingException", "ExpiredTokenException", "RequestExpired", "InternalServerError"];
/// The timeout of a request to AWS.
const PATIENCE: Duration = Duration::from_secs(10);
/// The timeout for loading the worker's credentials.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(30);

/// The sources of this worker's secrets.
#[derive(Debug, Clone)]
pub struct Vault {
    directory: PathBuf,
    region: Option<String>,
}

/// The secrets of one task.
#[derive(Default)]
pub struct Opened {
    /// `NAME=value`.
    pub variables: Vec<Bytes>,
    /// The credentials for its image, which the task itself doesn't get.
    pub registry: Option<String>,
}

/// The response of `GetParameter`: either the parameter or an error type.
#[derive(Deserialize)]
struct Answer {
    #[serde(rename = "Parameter")]
    parameter: Option<Parameter>,
    #[serde(rename = "__type")]
    refused: Option<String>,
}

#[derive(Deserialize)]
struct Parameter {
    #[serde(rename = "Value")]
    value: String,
}

impl Vault {
    /// A vault with the configured directory and region.
    pub fn new(config: &Config) -> Self {
        Self { directory: config.secrets_dir.clone(), region: config.s3_region.clone() }
    }

    /// The secrets of a task, if the grid says that it may have them.
    pub async fn open(&self, grid: &Coordinators, task: Key, spec: &JobSpec) -> Result<Opened, Failure> {
        let mut opened = Opened::default();
        let of_image = spec.image.as_ref().map(|image| &image.secret).filter(|source| !source.is_empty());
        if spec.secrets.is_empty() && of_image.is_none() {
            return Ok(opened);
        }
        let request = CheckSecretsRequest { attempt: Some(task.into()) };
        let allowed =
            grid.call(|channel| async move { WorkerSessionServiceClient::new(channel).check_secrets(request).await });
        allowed.await.map_err(|status| status.failure("its secrets"))?;
        for (name, source) in &spec.secrets {
            opened.variables.push(format!("{name}={}", self.value(source).await?).into());
        }
        if let Some(source) = of_image {
            opened.registry = Some(self.value(source).await?);
        }
        Ok(opened)
    }

    async fn value(&self, source: &str) -> Result<String, Failure> {
        let problem = |(why, retryable): (String, bool)| Failure {
            cause: Cause::StageIn,
            detail: format!("the secret `{source}`: {why}"),
            retryable,
        };
        let value = match Source::parse(source) {
            Some(Source::File(name)) => self.read(name).map_err(|why| (why, false)),
            Some(Source::Parameter(name)) => {
                let is_outage =
                    |(why, passes): &(String, bool)| passes.then(|| format!("the secret `{source}`: {why}"));
                outage::retry(|| self.ask(name), is_outage).await
            }
            None => Err(("this worker doesn't support the source; upgrade the worker".to_owned(), false)),
        };
        value.and_then(|value| checked(value).map_err(|why| (why, false))).map_err(problem)
    }

    fn read(&self, name: &str) -> Result<String, String> {
        let path = self.directory.join(name);
        let read = files::read_named(&path).and_then(files::text);
        // Editors and `echo` add a final newline that is no part of the value.
        let value = read.map(|text| text.strip_suffix('\n').map(str::to_owned).unwrap_or(text));
        value.map_err(|error| format!("can't read `{}` on this worker: {error}", path.display()))
    }

    /// Reads a parameter from AWS Systems Manager. The error is a message and whether a retry may help.
    async fn ask(&self, name: &str) -> Result<String, (String, bool)> {
        let asked =
            tokio::time::timeout(CREDENTIALS_TIMEOUT, millgrid_aws::ask_parameter(self.region.clone(), name)).await;
        let asked = asked.map_err(|_| ("timed out loading the worker's AWS credentials".to_owned(), true))?;
        // Credentials may be late when the instance metadata is slow; an invalid region stays invalid.
        let asked = asked.map_err(|error| (error.to_string(), matches!(error, NotProven::Credentials { .. })))?;
        let headers: Vec<(&str, &str)> = asked.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        let failed = |failure: millgrid_http::Failure, passes| (format!("AWS Systems Manager: {failure}"), passes);
        let service = millgrid_http::Service::at(&asked.url).map_err(|failure| failed(failure, false))?;
        let answer = service.send(&asked.url, &headers, asked.body.clone().into(), PATIENCE).await;
        let answer = answer.map_err(|failure| failed(failure, true))?;
        let status = answer.status;
        if status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS) {
            return Err((format!("AWS Systems Manager answers with status {status}"), true));
        }
        let answer = answer.json::<Answer>().map_err(|failure| failed(failure, !status.is_client_error()))?;
        match (answer.parameter, answer.refused) {
            (Some(parameter), _) => Ok(parameter.value),
            (None, refused) => {
                let refused = refused.unwrap_or_default();
                // Some services put a name space in front.
                let word = refused.rsplit('#').next().unwrap_or_default();
                Err((format!("AWS Systems Manager answers with {word}"), TRANSIENT.contains(&word)))
            }
        }
    }
}

fn checked(value: String) -> Result<String, String> {
    if value.len() > MOST_BYTES {
        return Err(format!("the value has {} bytes, and the limit is {MOST_BYTES}", value.len()));
    }
    if value.contains('\0') {
        return Err("the value contains a zero byte, which an environment variable can't hold".to_owned());
    }
    Ok(value)
}
