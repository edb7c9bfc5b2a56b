//! Sends the failures of `prepare` to CloudWatch Logs. The CloudWatch agent can't, because `prepare` writes its configuration.

use std::time::{Duration, SystemTime};

use aws_config::SdkConfig;
use aws_sdk_cloudwatchlogs::{Client, types::InputLogEvent};
use aws_smithy_types::DateTime;
use toml::Table;

use crate::aws::AwsError;

/// The longest that a message holds up the boot.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The log stream `INSTANCE/prepare`.
#[derive(Debug)]
pub struct BootLog {
    client: Client,
    group: String,
    stream: String,
}

impl BootLog {
    /// The stream in the user data's `log_group`, if there is one. The rest of the user data may be invalid.
    pub fn new(config: &SdkConfig, instance: &str, user_data: &str) -> Option<Self> {
        let group = user_data
            .parse::<Table>()
            .ok()?
            .get("log_group")?
            .as_str()?
            .to_owned();
        Some(Self {
            client: Client::new(config),
            group,
            stream: format!("{instance}/prepare"),
        })
    }

    /// Sends a message. A failure is only logged: the message is on the console too.
    pub async fn send(&self, message: &str) {
        match tokio::time::timeout(TIMEOUT, self.put(message)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!("can't log to {}: {error}", self.group),
            Err(_) => tracing::warn!("can't log to {}: CloudWatch Logs timed out", self.group),
        }
    }

    async fn put(&self, message: &str) -> Result<(), AwsError> {
        let Self {
            client,
            group,
            stream,
        } = self;
        let created = client
            .create_log_stream()
            .log_group_name(group)
            .log_stream_name(stream)
            .send()
            .await;
        match created.map_err(|error| AwsError::new("logs:CreateLogStream", &error)) {
            Err(error) if error.code() != "ResourceAlreadyExistsException" => return Err(error),
            _ => {}
        }
        let now_ms = DateTime::from(SystemTime::now())
            .to_millis()
            .unwrap_or_default();
        let event = InputLogEvent::builder()
            .timestamp(now_ms)
            .message(message)
            .build()
            .expect("both fields are set");
        let put = client
            .put_log_events()
            .log_group_name(group)
            .log_stream_name(stream)
            .log_events(event);
        put.send()
            .await
            .map(drop)
            .map_err(|error| AwsError::new("logs:PutLogEvents", &error))
    }
}
