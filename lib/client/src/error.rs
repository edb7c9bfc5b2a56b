//! The client's errors: failures to reach a grid, and the grid's refusals.

use std::time::Duration;

use proto::ErrorReason;
use rustls::{AlertDescription as Alert, CertificateError, Error as Tls};
use tonic::{Code, Status};
use tonic_types::StatusExt;

/// The error of a failed call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The grid answered, and said no.
    #[error("{}", .0.message)]
    Refused(Box<Answer>),
    /// No coordinator could be reached in the time given.
    #[error("no coordinator could be reached within {}: {last}", seconds(.waited))]
    Unreachable {
        /// The time spent on all tries.
        waited: Duration,
        /// The last failure, with the endpoint's name.
        last: String,
        /// The id under which a write was sent, so that its caller may go on with it.
        request_id: String,
    },
    /// Coordinators were reached, but none had a leader, or none would take the call.
    #[error("the grid is unavailable: {} (tried for {})", .answer.message, seconds(.waited))]
    Unavailable {
        /// The time spent on all tries.
        waited: Duration,
        /// The last coordinator's refusal.
        answer: Box<Answer>,
    },
    /// A coordinator was reached, but had no answer in the time given.
    #[error("no answer within {}", seconds(.waited))]
    TimedOut {
        /// The time spent on all tries.
        waited: Duration,
        /// The id under which a write was sent, so that its caller may go on with it.
        request_id: String,
    },
    /// The certificates of the two sides don't go together.
    #[error("{endpoint}: {problem}")]
    Identity {
        /// The coordinator's URL.
        endpoint: String,
        /// A description of which certificate was refused, and why.
        problem: String,
    },
    /// A coordinator is of another cluster than the one that this client talked to before.
    #[error(
        "{endpoint} belongs to another grid: found cluster {found}, expected cluster {expected}"
    )]
    OtherCluster {
        /// The coordinator's URL.
        endpoint: String,
        /// The id of its cluster.
        found: String,
        /// The id of the cluster that this client belongs to.
        expected: String,
    },
    /// The settings can't be used.
    #[error("{field}: {problem}")]
    Settings {
        /// `endpoints`, `ca`, `cert` or `key`.
        field: &'static str,
        /// The problem with the setting.
        problem: String,
    },
}

/// A coordinator's refusal of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The canonical code.
    pub code: Code,
    /// The machine-readable reason, from `google.rpc.ErrorInfo`; empty when the answer has none.
    pub reason: String,
    /// One sentence for people.
    pub message: String,
    /// Advice on what to do; may be empty.
    pub hint: String,
    /// The field of the request that is at fault; may be empty.
    pub field: String,
    /// The id of the request, for writes.
    pub request_id: String,
    /// The delay before a retry, if the grid named one.
    pub retry_after: Option<Duration>,
}

impl Answer {
    /// Reads an answer out of a status.
    pub fn from_status(status: &Status, request_id: &str) -> Self {
        let details = status.get_error_details();
        let metadata = |key: &str| {
            let value = details.error_info().and_then(|info| info.metadata.get(key));
            value.cloned().unwrap_or_default()
        };
        let given_id = metadata("request_id");
        Self {
            code: status.code(),
            reason: details
                .error_info()
                .map(|info| info.reason.clone())
                .unwrap_or_default(),
            message: if status.message().is_empty() {
                status.code().description()
            } else {
                status.message()
            }
            .to_owned(),
            hint: metadata("hint"),
            field: metadata("field"),
            request_id: if given_id.is_empty() {
                request_id.to_owned()
            } else {
                given_id
            },
            retry_after: details.retry_info().and_then(|info| info.retry_delay),
        }
    }
}

impl Error {
    /// The canonical code, e.g. `NOT_FOUND`.
    pub fn code(&self) -> Code {
        match self {
            Self::Refused(answer) => answer.code,
            Self::Unreachable { .. } | Self::Unavailable { .. } => Code::Unavailable,
            Self::TimedOut { .. } => Code::DeadlineExceeded,
            Self::Identity { .. } => Code::Unauthenticated,
            Self::OtherCluster { .. } => Code::FailedPrecondition,
            Self::Settings { .. } => Code::InvalidArgument,
        }
    }

    /// The machine-readable reason; never empty for errors that this crate detects itself.
    pub fn reason(&self) -> &str {
        match self {
            Self::Refused(answer) | Self::Unavailable { answer, .. } => &answer.reason,
            Self::Unreachable { .. } => ErrorReason::Unreachable.as_str(),
            Self::TimedOut { .. } => ErrorReason::Timeout.as_str(),
            Self::Identity { .. } => ErrorReason::Identity.as_str(),
            Self::OtherCluster { .. } => ErrorReason::OtherCluster.as_str(),
            Self::Settings { .. } => ErrorReason::Settings.as_str(),
        }
    }

    /// Whether a coordinator's certificate was refused for its dates, which ends when a wrong clock is corrected.
    pub fn is_about_certificate_dates(&self) -> bool {
        let Self::Identity { problem, .. } = self else {
            return false;
        };
        [COORDINATOR_EXPIRED, COORDINATOR_NOT_YET_VALID].contains(&problem.as_str())
    }

    /// Whether the error has this reason.
    pub fn has_reason(&self, reason: ErrorReason) -> bool {
        self.reason() == reason.as_str()
    }

    /// Advice on what to do; may be empty.
    pub fn hint(&self) -> &str {
        match self {
            Self::Refused(answer) | Self::Unavailable { answer, .. } => &answer.hint,
            Self::Unreachable { .. } => "check the endpoint, and that a coordinator runs there",
            Self::TimedOut { .. } => {
                "raise `--timeout`; a write is safe to repeat with the same request id"
            }
            Self::Identity { .. } => "use an unexpired certificate issued by this grid's CA",
            Self::OtherCluster { .. } => {
                "ask the grid's operator: this coordinator may have lost its disk. If the grid was recreated or restored on purpose, \
                 run `millgrid cluster accept`"
            }
            Self::Settings { .. } => "",
        }
    }

    /// The field at fault; may be empty.
    pub fn field(&self) -> &str {
        match self {
            Self::Refused(answer) => &answer.field,
            Self::Settings { field, .. } => field,
            _ => "",
        }
    }

    /// The id of the request that failed; empty for reads.
    pub fn request_id(&self) -> &str {
        match self {
            Self::Refused(answer) | Self::Unavailable { answer, .. } => &answer.request_id,
            Self::Unreachable { request_id, .. } | Self::TimedOut { request_id, .. } => request_id,
            Self::Identity { .. } | Self::OtherCluster { .. } | Self::Settings { .. } => "",
        }
    }
}

const COORDINATOR_EXPIRED: &str =
    "the coordinator's certificate has expired: the grid's operator must issue a new one";
const COORDINATOR_NOT_YET_VALID: &str =
    "the coordinator's certificate isn't valid yet: check the clocks of both machines";

/// Formats a duration for messages.
fn seconds(duration: &Duration) -> String {
    let seconds = duration.as_secs_f64();
    if seconds < 10.0 && duration.subsec_millis() != 0 {
        format!("{seconds:.1} s")
    } else {
        format!("{seconds:.0} s")
    }
}

/// The failure of one try of a call.
#[derive(Debug, Clone)]
pub(crate) enum TryError {
    /// The connection failed before any answer arrived.
    Transport(String),
    /// The direct route has never worked, and the proxy refuses its login.
    NoRoute(String),
    /// The certificates don't go together.
    Identity(String),
    /// The coordinator is of another cluster.
    OtherCluster { found: String, expected: String },
    /// A coordinator was connected, and said nothing in time.
    Silence,
    /// A transient refusal: a later try, or another coordinator, may succeed.
    Passing(Box<Answer>),
    /// A coordinator answered, and asking again would change nothing.
    Final(Box<Answer>),
}

/// The longest retry delay of `RESOURCE_EXHAUSTED` that is retried; a longer delay fails the call.
const MAX_EXHAUSTED_RETRY_DELAY: Duration = Duration::from_secs(1);

impl TryError {
    /// Sorts a status by who made it: the transport on this side, or a coordinator.
    pub(crate) fn from_status(status: &Status, request_id: &str) -> Self {
        // A status of a coordinator came as a trailer and has no source. The generated code makes one without a
        // source, too, when its channel can't be used.
        let not_ready =
            status.code() == Code::Unknown && status.message().starts_with("Service was not ready");
        if let Some(source) = std::error::Error::source(status) {
            return Self::from_transport(source);
        }
        if not_ready {
            return Self::Transport("the connection was lost".to_owned());
        }
        let answer = Box::new(Answer::from_status(status, request_id));
        let briefly_full = answer
            .retry_after
            .is_some_and(|after| after <= MAX_EXHAUSTED_RETRY_DELAY);
        match status.code() {
            Code::Unavailable | Code::Aborted | Code::DeadlineExceeded => Self::Passing(answer),
            Code::ResourceExhausted if briefly_full => Self::Passing(answer),
            _ => Self::Final(answer),
        }
    }

    /// Sorts a failure of the transport: certificates don't get better by waiting.
    pub(crate) fn from_transport(error: &(dyn std::error::Error + 'static)) -> Self {
        let mut deepest = error;
        let mut next = Some(error);
        while let Some(current) = next {
            let inner = current
                .downcast_ref::<std::io::Error>()
                .and_then(|io| io.get_ref());
            let tls = inner
                .and_then(|inner| inner.downcast_ref::<Tls>())
                .or(current.downcast_ref::<Tls>());
            // The HTTP/2 library keeps an alert as text alone.
            let told = || alert_in(&current.to_string()).map(Tls::AlertReceived);
            if let Some(problem) = tls
                .cloned()
                .or_else(told)
                .as_ref()
                .and_then(identity_problem)
            {
                return Self::Identity(problem);
            }
            deepest = current;
            next = current.source();
        }
        Self::Transport(deepest.to_string())
    }
}

/// The alert that a message tells of, in the words of rustls.
fn alert_in(text: &str) -> Option<Alert> {
    let (_, name) = text.rsplit_once("received fatal alert: ")?;
    [
        Alert::CertificateExpired,
        Alert::UnknownCA,
        Alert::DecryptError,
        Alert::CertificateRequired,
        Alert::NoCertificate,
        Alert::BadCertificate,
        Alert::UnsupportedCertificate,
        Alert::CertificateRevoked,
        Alert::CertificateUnknown,
        Alert::AccessDenied,
    ]
    .into_iter()
    .find(|alert| format!("{alert:?}") == name)
}

/// The certificate problem behind a TLS failure, if there is one.
fn identity_problem(error: &Tls) -> Option<String> {
    match error {
        Tls::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            Some(COORDINATOR_EXPIRED.to_owned())
        }
        Tls::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            Some(COORDINATOR_NOT_YET_VALID.to_owned())
        }
        Tls::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => Some(
            "the coordinator's certificate is not for this name or address: `issue-cert --hosts` sets them".to_owned(),
        ),
        Tls::InvalidCertificate(why) => {
            Some(format!("the coordinator's certificate is not accepted by this CA: {why:?}"))
        }
        Tls::AlertReceived(Alert::CertificateExpired) => {
            Some("the client certificate has expired, or isn't valid yet by the coordinator's clock".to_owned())
        }
        Tls::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            Some("the client certificate was not signed by this grid's CA".to_owned())
        }
        Tls::AlertReceived(Alert::CertificateRequired | Alert::NoCertificate) => {
            Some("the coordinator requires a client certificate".to_owned())
        }
        Tls::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::AccessDenied),
        ) => Some(format!("the coordinator refused the client certificate: {alert:?}")),
        _ => None,
    }
}
