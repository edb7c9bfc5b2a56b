//! A client's settings: the grid's endpoints and the caller's identity.

use std::{path::PathBuf, time::Duration};

use crate::{CertificateFiles, Proxy};

/// The default timeout of a call, retries included.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The coordinators' endpoints, and the certificate to show them.
///
/// A release may add fields. Name those that you change, and take the others from a constructor:
///
/// ```
/// use std::time::Duration;
///
/// use client::Settings;
///
/// # let ca_pem = Vec::new();
/// # let cert_pem = Vec::new();
/// # let key_pem = Vec::new();
/// let endpoints = vec!["https://127.0.0.1:7070".to_owned()];
/// let settings = Settings {
///     timeout: Duration::from_secs(5),
///     ..Settings::new(endpoints, ca_pem, cert_pem, key_pem)
/// };
/// ```
#[derive(Clone)]
pub struct Settings {
    /// URLs of coordinators, `https://host:port`; any of them will do. At least one.
    pub endpoints: Vec<String>,
    /// The grid's certificate authority, PEM.
    pub ca_pem: Vec<u8>,
    /// The caller's certificate, PEM; its common name is the owner of the jobs it submits. Empty: the caller is
    /// anonymous, and can only ask for one.
    pub cert_pem: Vec<u8>,
    /// The certificate's private key, PEM.
    pub key_pem: Vec<u8>,
    /// The files of the three PEM fields, none by default. When they change, later calls use the new content, unless
    /// its certificate is another user's.
    pub files: Option<CertificateFiles>,
    /// The secret of the task that calls, for which its worker is the only endpoint, `unix:PATH`; then there are no
    /// certificates. Empty for everyone else.
    pub task_token: String,
    /// The timeout of one call, retries included; [`DEFAULT_TIMEOUT`] by default. The time in which its connection carries
    /// bulk data doesn't count.
    pub timeout: Duration,
    /// The file in which it is remembered which cluster is behind an endpoint, so that another one is refused also in
    /// the next process; none by default: within one client all endpoints are of one cluster anyway.
    pub known_clusters: Option<PathBuf>,
    /// Called at most once, with the release of the first coordinator whose release differs from this client's.
    pub on_other_release: Option<fn(&str)>,
    /// A proxy that is tried beside each direct connection, such as [`Proxy::from_env`]; none by default.
    pub proxy: Option<Proxy>,
}

impl Settings {
    /// Settings with the default timeout.
    pub fn new(
        endpoints: Vec<String>,
        ca_pem: Vec<u8>,
        cert_pem: Vec<u8>,
        key_pem: Vec<u8>,
    ) -> Self {
        Self {
            endpoints,
            ca_pem,
            cert_pem,
            key_pem,
            files: None,
            task_token: String::new(),
            timeout: DEFAULT_TIMEOUT,
            known_clusters: None,
            on_other_release: None,
            proxy: None,
        }
    }

    /// Settings for a caller that has no certificate yet.
    pub fn of_nobody(endpoints: Vec<String>, ca_pem: Vec<u8>) -> Self {
        Self::new(endpoints, ca_pem, Vec::new(), Vec::new())
    }

    /// Settings of a task, as it finds them in its environment: its worker's socket, and its secret.
    pub fn of_task(endpoint: String, task_token: String) -> Self {
        Self {
            task_token,
            ..Self::new(vec![endpoint], Vec::new(), Vec::new(), Vec::new())
        }
    }
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key stays out of every log.
        f.debug_struct("Settings")
            .field("endpoints", &self.endpoints)
            .field("timeout", &self.timeout)
            .finish()
    }
}
