//! Services of AWS that are asked a question or two, without an SDK of their own.

use std::{
    env,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use aws_config::SdkConfig;
use aws_sdk_s3::config::Credentials;

use crate::caller::{NotProven, credentials_of, host_of, signature};

/// Credentials are used again for so long, since the metadata service throttles frequent questions.
const REUSE: Duration = Duration::from_secs(30);

/// One of them, in one region.
#[derive(Debug, Clone)]
pub struct Service {
    shared: SdkConfig,
    name: &'static str,
    region: String,
    url: String,
    /// The credentials that were fetched last, and when.
    fetched: Arc<Mutex<Option<(Instant, Credentials)>>>,
}

/// What is to be sent, as a `POST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedRequest {
    /// To whom.
    pub url: String,
    /// Name and value.
    pub headers: Vec<(String, String)>,
    /// As it was signed.
    pub body: String,
}

impl Service {
    /// The service that signatures call `name`. The environment's `variable` names one other than AWS's.
    pub fn new(shared: SdkConfig, name: &'static str, variable: &str) -> Result<Self, NotProven> {
        if let Ok(url) = env::var(variable) {
            return Ok(Self::at(shared, name, url));
        }
        let region = shared.region().map(ToString::to_string).unwrap_or_default();
        let host = host_of(name, &region).ok_or(NotProven::Region { region })?;
        Ok(Self::at(shared, name, format!("https://{host}/")))
    }

    /// The same at this address.
    pub fn at(shared: SdkConfig, name: &'static str, url: String) -> Self {
        let region = shared.region().map(ToString::to_string).unwrap_or_default();
        Self { shared, name, region, url, fetched: Arc::default() }
    }

    /// Signs a request to it, as whoever this program is to AWS.
    pub async fn sign(&self, headers: &[(&str, &str)], body: String) -> Result<SignedRequest, NotProven> {
        let credentials = self.credentials().await?;
        let signed = signature(credentials, (self.name, &self.region), &self.url, headers, &body, SystemTime::now())?;
        let own = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Ok(SignedRequest { url: self.url.clone(), headers: own.chain(signed).collect(), body })
    }

    async fn credentials(&self) -> Result<Credentials, NotProven> {
        let fetched = || self.fetched.lock().unwrap_or_else(PoisonError::into_inner);
        let known = fetched().clone();
        if let Some((since, credentials)) = known
            && since.elapsed() < REUSE
            && credentials.expiry().is_none_or(|expiry| expiry > SystemTime::now() + REUSE)
        {
            return Ok(credentials);
        }
        let credentials = credentials_of(&self.shared).await?;
        *fetched() = Some((Instant::now(), credentials.clone()));
        Ok(credentials)
    }
}
