//! Secrets that a machine's own program needs: parameters of AWS Systems Manager, read by the machine's role.

use std::collections::BTreeMap;

use aws_config::SdkConfig;

use crate::{
    aws::AwsError,
    files::{self, Account, PUBLIC, SECRET, WriteError},
    host::Host,
    user_data::parameter,
};

/// The file that records for which instance, and from which sources, a complete set of secrets was written.
const RECORD: &str = "secrets.sources";

/// A failure to install the secrets.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// A parameter can't be read.
    #[error(
        "can't read the parameter `{name}`: {error}; it must exist, and the machine's role must be able to decrypt it"
    )]
    Unreadable {
        /// The parameter's name.
        name: String,
        /// The failed call.
        error: AwsError,
    },
    /// A file can't be written.
    #[error(transparent)]
    NotWritten(#[from] WriteError),
}

/// Writes each secret to its file. If one can't be read, the files of an earlier boot stay in use: all of them, since a new
/// certificate doesn't match an old key.
pub async fn install(
    config: &SdkConfig,
    (host, instance): (&Host, &str),
    sources: &BTreeMap<String, String>,
    owner: Option<Account>,
) -> Result<(), SecretError> {
    if sources.is_empty() {
        return Ok(());
    }
    let record: String = sources
        .iter()
        .map(|(name, source)| [instance, " ", name, " ", source, "\n"].concat())
        .collect();
    let is_installed = files::read(host, RECORD).is_some_and(|text| text == record)
        && sources.keys().all(|name| files::read(host, name).is_some());
    let values = match read_all(config, sources).await {
        Ok(values) => values,
        Err(error) if is_installed => {
            tracing::warn!("using the secrets of the last boot: {error}");
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    if values
        .iter()
        .any(|(name, value)| files::read(host, name).as_ref() != Some(value))
    {
        files::remove(host, RECORD)?;
    }
    for (name, value) in values {
        files::put(host, name, &value, SECRET, owner)?;
    }
    files::put(host, RECORD, &record, PUBLIC, None)?;
    Ok(())
}

async fn read_all<'a>(
    config: &SdkConfig,
    sources: &'a BTreeMap<String, String>,
) -> Result<Vec<(&'a str, String)>, SecretError> {
    let client = aws_sdk_ssm::Client::new(config);
    let mut values = Vec::new();
    for (file, source) in sources {
        let name = parameter(source).expect("the user data was validated");
        let answer = client
            .get_parameter()
            .name(name)
            .with_decryption(true)
            .send()
            .await
            .map_err(|error| SecretError::Unreadable {
                name: name.to_owned(),
                error: AwsError::new("ssm:GetParameter", &error),
            })?;
        values.push((
            file.as_str(),
            answer
                .parameter
                .and_then(|parameter| parameter.value)
                .unwrap_or_default(),
        ));
    }
    Ok(values)
}
