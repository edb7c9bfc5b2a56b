//! Reads the secrets that the configuration and jobs name by reference. Callers decide who may use one.
//!
//! *Invariant*: no error contains a secret's value. Nothing is cached, so a changed secret applies from its next use.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use millgrid_aws::{Access, CallError, ParameterStore};
use proto::secrets::Source;
use tokio::{fs, time::timeout};

use crate::config::Config;

/// The size of a secret's file.
const MAX_FILE_BYTES: u64 = 64 << 10;
/// The timeout of a read, which includes loading the coordinator's AWS credentials.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The failure to read a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("can't read {}: {error}", .path.display())]
    File { path: PathBuf, error: io::Error },
    #[error("can't read {name} from Parameter Store: {error}")]
    Parameter { name: String, error: CallError },
    #[error("reading the secret took more than {} s", READ_TIMEOUT.as_secs())]
    Timeout,
}

impl SecretError {
    /// Whether a retry may help although nobody changes anything.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::File { .. } => false,
            Self::Parameter { error, .. } => error.is_transient,
            Self::Timeout => true,
        }
    }
}

/// The files in `secrets_dir`, and Parameter Store with the coordinator's own credentials.
pub struct Secrets {
    directory: PathBuf,
    parameters: ParameterStore,
}

impl Secrets {
    /// Without `aws_region`, the region is that of the environment or the machine.
    pub fn new(config: &Config) -> Self {
        let access = Access {
            region: config.aws.as_ref().map(|aws| aws.region.clone()),
            attempts: 2,
            ..Access::default()
        };

        Self {
            directory: config.secrets_dir.clone(),
            parameters: ParameterStore::new(access),
        }
    }

    /// A secret's value, without line breaks at its end.
    pub async fn read(&self, source: Source<'_>) -> Result<String, SecretError> {
        let read = async {
            match source {
                Source::File(name) => {
                    let path = self.directory.join(name);
                    read_file(&path)
                        .await
                        .map_err(|error| SecretError::File { path, error })
                }
                Source::Parameter(name) => {
                    let value = Box::pin(self.parameters.get(name)).await;
                    value
                        .map(Option::unwrap_or_default)
                        .map_err(|error| SecretError::Parameter {
                            name: name.to_owned(),
                            error,
                        })
                }
            }
        };
        let value = timeout(READ_TIMEOUT, read)
            .await
            .unwrap_or(Err(SecretError::Timeout))?;
        Ok(value.trim_end_matches(['\r', '\n']).to_owned())
    }
}

async fn read_file(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path).await?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "it isn't a regular file of at most {} KiB",
            MAX_FILE_BYTES >> 10
        )));
    }
    fs::read_to_string(path).await
}
