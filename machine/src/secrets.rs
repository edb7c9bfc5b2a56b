//! Secrets that a machine's own program needs: parameters of AWS Systems Manager, read by the machine's role.

use std::time::Duration;

use millgrid_aws::NotProven;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

/// The timeout of one request.
const PATIENCE: Duration = Duration::from_secs(10);
/// The time to retry in all; AWS throttles machines that start together.
const IN_ALL: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_secs(2);
/// A transient error, although AWS sends it with status 400.
const THROTTLED: &str = "ThrottlingException";

/// A failure to read a secret.
#[derive(Debug, thiserror::Error)]
#[error("the parameter `{name}` of AWS Systems Manager can't be read: {problem}")]
pub struct NoSecret {
    name: String,
    problem: String,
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

struct Problem {
    text: String,
    passes: bool,
}

/// The value of a parameter.
pub async fn read(region: &str, name: &str) -> Result<String, NoSecret> {
    let since = Instant::now();
    loop {
        match ask(region, name).await {
            Ok(value) => return Ok(value),
            Err(problem) if problem.passes && since.elapsed() < IN_ALL => {
                tracing::warn!("the parameter `{name}` isn't there yet: {}", problem.text);
                sleep(PAUSE).await;
            }
            Err(problem) => return Err(NoSecret { name: name.to_owned(), problem: problem.text }),
        }
    }
}

async fn ask(region: &str, name: &str) -> Result<String, Problem> {
    let asked = millgrid_aws::ask_parameter(Some(region.to_owned()), name).await;
    let asked = asked.map_err(|error| {
        let passes = matches!(error, NotProven::Credentials { .. });
        Problem { text: error.to_string(), passes }
    })?;
    let headers: Vec<(&str, &str)> = asked.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
    let answer = async {
        let service = millgrid_http::Service::at(&asked.url)?;
        let answer = service.send(&asked.url, &headers, asked.body.clone().into(), PATIENCE).await?;
        if answer.status.is_server_error() {
            Err(answer.succeeded().expect_err("the status is not 200"))
        } else {
            answer.json()
        }
    };
    let answer: Answer = answer.await.map_err(|failure| Problem { text: failure.to_string(), passes: true })?;
    if let Some(parameter) = answer.parameter {
        return Ok(parameter.value);
    }
    let refused = answer.refused.unwrap_or_default();
    // Some services put a name space in front.
    let word = refused.rsplit('#').next().unwrap_or_default();
    let text = format!("{word}; it has to exist, and the machine's role needs ssm:GetParameter and kms:Decrypt for it");
    Err(Problem { text, passes: word == THROTTLED })
}
