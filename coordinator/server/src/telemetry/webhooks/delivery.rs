//! The tries of one message.
//!
//! *Invariant*: a secret's value is only ever used as a URL, and is in no error. A job that names another secret which the
//! coordinator can read, such as its key, therefore learns nothing about it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use millgrid_http::download::{Downloader, PostError};
use proto::secrets::Source;
use tokio::{
    sync::{Mutex, oneshot},
    time::{Instant, Interval, sleep, timeout},
};
use tracing::info;

use crate::{
    secrets::{SecretError, Secrets},
    telemetry::outbox::Receipt,
};

/// The time after which a leader gives up a message. It starts again whenever an earlier one of its lane arrives.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// Timeout of one request, from the name lookup to the response's status.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The pause doubles with each try, up to this. Only `Retry-After` makes it longer.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Paces one owner's reads of Systems Manager.
pub type ReadLimit = Arc<Mutex<Interval>>;

/// The clients that all messages share.
pub struct Services {
    pub secrets: Secrets,
    pub http: Downloader,
}

/// A message that has not arrived yet.
pub struct Delivery {
    pub services: Arc<Services>,
    pub read_limit: ReadLimit,
    /// The reference to the secret.
    pub source: String,
    pub body: Bytes,
    pub job: u64,
    pub receipt: Receipt,
}

/// The results of a lane so far, which each message passes on to the next.
#[derive(Default)]
pub struct Lane {
    last_success: Option<Instant>,
    last_failure: String,
}

/// The reason why a message has not arrived. The job's owner sees it.
#[derive(Debug, thiserror::Error)]
enum WebhookError {
    #[error(
        "the owner no longer has a grant for the secret; an admin can run `millgrid secret grant`"
    )]
    NotGranted,
    #[error("this coordinator doesn't support the secret's source; upgrade it")]
    UnknownSource,
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("{0}{hint}", hint = hint(.0))]
    Post(#[from] PostError),
    #[error("gave up after {minutes} minutes: {last_failure}", minutes = MAX_AGE.as_secs() / 60)]
    Expired { last_failure: String },
}

impl Delivery {
    /// Waits for the previous message of the lane, and then tries until this one is delivered or given up.
    pub async fn run_after(self, previous: Option<oneshot::Receiver<Lane>>) -> Lane {
        let queued = Instant::now();
        let mut lane = self.wait_for(previous).await.unwrap_or_default();
        // Boxed, so that thousands of waiting messages don't each reserve the memory of a request.
        let try_once = || Box::pin(self.try_once());
        match lane
            .retry_until(queued + MAX_AGE, try_once, |reason| {
                self.receipt.retrying(reason)
            })
            .await
        {
            Ok(()) => self.receipt.confirm(),
            Err(error) => {
                info!(job = self.job, %error, "a webhook was not delivered");
                self.receipt.abandon(&error.to_string());
            }
        }
        lane
    }

    async fn wait_for(&self, previous: Option<oneshot::Receiver<Lane>>) -> Option<Lane> {
        let mut previous = previous?;
        if let Ok(lane) = timeout(FIRST_PAUSE, &mut previous).await {
            return lane.ok();
        }
        self.receipt
            .waiting("earlier messages to this webhook come first");
        previous.await.ok()
    }

    /// Each try checks the grant and reads the secret again, so that a revocation or a corrected URL applies at once.
    async fn try_once(&self) -> Result<(), WebhookError> {
        if !self.receipt.is_granted().await {
            return Err(WebhookError::NotGranted);
        }
        let source = Source::parse(&self.source).ok_or(WebhookError::UnknownSource)?;
        if matches!(source, Source::Parameter(_)) {
            self.read_limit.lock().await.tick().await;
        }
        let url = self.services.secrets.read(source).await?;
        Ok(self
            .services
            .http
            .post_json(&url, self.body.clone(), REQUEST_TIMEOUT)
            .await?)
    }
}

impl Lane {
    /// Repeats a try with backoff, and reports each transient failure. No try starts after the deadline, which only the
    /// success of an earlier message extends.
    async fn retry_until<F: Future<Output = Result<(), WebhookError>>>(
        &mut self,
        deadline: Instant,
        try_once: impl Fn() -> F,
        report: impl Fn(&str),
    ) -> Result<(), WebhookError> {
        let deadline = self
            .last_success
            .map_or(deadline, |success| deadline.max(success + MAX_AGE));
        let mut pause = FIRST_PAUSE;
        while Instant::now() < deadline {
            let Err(error) = try_once().await else {
                self.last_success = Some(Instant::now());
                return Ok(());
            };
            self.last_failure = error.to_string();
            if !error.is_transient() {
                return Err(error);
            }
            report(&self.last_failure);
            sleep(
                pause
                    .max(error.retry_after())
                    .min(deadline.saturating_duration_since(Instant::now())),
            )
            .await;
            pause = (pause * 2).min(MAX_PAUSE);
        }
        Err(WebhookError::Expired {
            last_failure: self.last_failure.clone(),
        })
    }
}

impl WebhookError {
    fn is_transient(&self) -> bool {
        match self {
            Self::Secret(error) => error.is_transient(),
            Self::Post(error) => error.is_transient(),
            Self::NotGranted | Self::UnknownSource | Self::Expired { .. } => false,
        }
    }

    fn retry_after(&self) -> Duration {
        match self {
            Self::Post(PostError::Status {
                retry_after: Some(pause),
                ..
            }) => *pause,
            _ => Duration::ZERO,
        }
    }
}

fn hint(error: &PostError) -> &'static str {
    match error {
        PostError::NotPublic => "; an operator can list it in the coordinators' `webhook_servers`",
        PostError::Status { status, .. } if status.is_redirection() => {
            "; store the URL that it redirects to"
        }
        _ if error.is_transient() => "",
        _ => "; check the URL in the secret",
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use millgrid_http::StatusCode;

    use super::*;

    #[tokio::test]
    async fn retry_after_is_respected_until_the_deadline() {
        let limited = || PostError::Status {
            status: StatusCode::TOO_MANY_REQUESTS,
            retry_after: Some(Duration::MAX),
        };
        let failures = Cell::new(0);
        let deadline = Instant::now() + 3 * FIRST_PAUSE;
        let mut lane = Lane::default();
        let result = lane
            .retry_until(
                deadline,
                || ready(Err(limited().into())),
                |_| failures.set(failures.get() + 1),
            )
            .await;
        let error = result.expect_err("no try succeeds").to_string();
        assert_eq!(
            error,
            "gave up after 60 minutes: the server answered with status 429 Too Many Requests"
        );
        assert_eq!(failures.get(), 1);
        let follower = lane.retry_until(deadline, || ready(Ok(())), |_| {}).await;
        assert_eq!(
            follower.expect_err("it has waited too long").to_string(),
            error
        );
    }

    #[tokio::test]
    async fn a_message_outlives_its_deadline_behind_others_that_arrive() {
        let mut lane = Lane::default();
        let now = Instant::now();
        for deadline in [now + MAX_AGE, now] {
            assert!(
                lane.retry_until(deadline, || ready(Ok(())), |_| {})
                    .await
                    .is_ok()
            );
        }
    }
}
