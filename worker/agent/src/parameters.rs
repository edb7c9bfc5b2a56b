//! AWS Systems Manager Parameter Store, read with the worker's credentials. Callers decide who may have a value.

use std::{fmt, time::Duration};

use millgrid_aws::{Access, CallError, ParameterStore};

use crate::recent::Recent;

/// The timeout of one try of a request, which includes loading the worker's credentials.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// A worker reuses the value of a parameter for this long. By default, Parameter Store allows 40 calls a second.
const PARAMETER_LIFE: Duration = Duration::from_secs(60);

/// A client that connects on first use, and the values that it has read lately.
pub struct Parameters {
    region: Option<String>,
    store: ParameterStore,
    /// Cached by parameter and not by owner, because the worker's role reads it either way.
    recent: Recent<Option<String>, CallError>,
}

impl Parameters {
    /// Without a region it is that of the environment, the profile or the machine.
    pub fn new(region: Option<String>) -> Self {
        let access = Access {
            region: region.clone(),
            attempts: 2,
            attempt_timeout: Some(ATTEMPT_TIMEOUT),
            ..Access::default()
        };

        Self {
            region,
            store: ParameterStore::new(access),
            recent: Recent::new(PARAMETER_LIFE),
        }
    }

    /// A parameter's decrypted value. The error is a message and whether a retry may help.
    pub async fn get(&self, name: &str) -> Result<String, (String, bool)> {
        match self.recent.get(name, Box::pin(self.store.get(name))).await {
            Ok(Some(value)) => Ok(value),
            Ok(None) => Err((
                "AWS Systems Manager answers without a value".to_owned(),
                true,
            )),
            Err(error) => Err((format!("AWS Systems Manager: {error}"), error.is_transient)),
        }
    }
}

/// The values are secrets.
impl fmt::Debug for Parameters {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Parameters")
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}
