//! Signs requests to AWS services that are used too little to warrant an SDK crate.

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

/// One AWS service in one region.
#[derive(Debug, Clone)]
pub struct Service {
    shared: SdkConfig,
    name: &'static str,
    region: String,
    url: String,
    /// The credentials that were fetched last, and when.
    fetched: Arc<Mutex<Option<(Instant, Credentials)>>>,
}

/// A signed request, to be sent as a `POST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedRequest {
    /// The request's URL.
    pub url: String,
    /// The headers, as names and values.
    pub headers: Vec<(String, String)>,
    /// The body, exactly as it was signed.
    pub body: String,
}

impl Service {
    /// The service with the signing name `name`. The environment variable `variable` overrides its endpoint.
    pub fn new(shared: SdkConfig, name: &'static str, variable: &str) -> Result<Self, NotProven> {
        if let Ok(url) = env::var(variable) {
            return Ok(Self::at(shared, name, url));
        }
        let region = shared.region().map(ToString::to_string).unwrap_or_default();
        let host = host_of(name, &region).ok_or(NotProven::Region { region })?;
        Ok(Self::at(shared, name, format!("https://{host}/")))
    }

    /// The service with the signing name `name`, at this URL.
    pub fn at(shared: SdkConfig, name: &'static str, url: String) -> Self {
        let region = shared.region().map(ToString::to_string).unwrap_or_default();
        Self { shared, name, region, url, fetched: Arc::default() }
    }

    /// Signs a request to the service with this program's credentials.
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
