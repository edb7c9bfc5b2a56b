//! The checks that precede every operation: the caller's key and rights, and the headers that AWS refuses on any request.

use std::sync::Arc;

use s3s::{
    S3Error, S3ErrorCode, S3Result,
    access::{S3Access, S3AccessContext},
    auth::{S3Auth, SecretKey},
    dto::CopySource,
    path::S3Path,
};

use crate::{
    habits::Identity,
    serve::Credentials,
    store::{Error, Store},
};

/// The account that owns every bucket.
const ACCOUNT: &str = "000000000000";
/// S3's bound on the names and values of an object's user metadata, together.
const MAX_METADATA_BYTES: usize = 2 << 10;
/// The version of every object in a bucket without versioning.
const ONLY_VERSION: &str = "null";

/// Authenticates and authorizes requests.
#[derive(Clone)]
pub struct AccessControl {
    pub credentials: Credentials,
    pub store: Arc<Store>,
}

impl AccessControl {
    /// The limited identity with this key.
    fn identity(&self, access_key: &str) -> S3Result<Identity> {
        let habits = self.store.habits().map_err(Error::from)?;
        let mut identities = habits.identities.into_iter();
        let found = identities.find(|identity| identity.access_key == access_key);

        found.ok_or_else(|| {
            S3Error::with_message(S3ErrorCode::InvalidAccessKeyId, "the access key is unknown")
        })
    }
}

#[async_trait::async_trait]
impl S3Auth for AccessControl {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        if access_key == self.credentials.access_key {
            return Ok(self.credentials.secret_key.as_str().into());
        }
        Ok(self.identity(access_key)?.secret_key.into())
    }
}

#[async_trait::async_trait]
impl S3Access for AccessControl {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        let Some(caller) = request.credentials() else {
            return Err(denied("the request has no signature"));
        };
        if caller.access_key != self.credentials.access_key {
            check_rights(&self.identity(&caller.access_key)?, request)?;
        }

        check_owner(request)?;
        check_version(request)?;
        check_metadata(request)
    }
}

fn check_rights(identity: &Identity, request: &S3AccessContext<'_>) -> S3Result<()> {
    let is_read = request.method().is_safe();
    let target = match request.s3_path() {
        S3Path::Object { bucket, key } => format!("{bucket}/{key}"),
        S3Path::Bucket { bucket } if !is_read => format!("{bucket}/"),
        S3Path::Bucket { .. } | S3Path::Root => return Ok(()),
    };

    let prefixes = if is_read {
        &identity.read
    } else {
        &identity.write
    };
    check_prefix(prefixes, &target)?;

    match copy_source(request) {
        Some(CopySource::Bucket { bucket, key, .. }) => {
            check_prefix(&identity.read, &format!("{bucket}/{key}"))
        }
        _ => Ok(()),
    }
}

fn check_prefix(prefixes: &[String], object: &str) -> S3Result<()> {
    if prefixes.iter().any(|prefix| object.starts_with(prefix)) {
        return Ok(());
    }
    Err(denied("the key is outside the caller's prefixes"))
}

fn check_owner(request: &S3AccessContext<'_>) -> S3Result<()> {
    let names = [
        "x-amz-expected-bucket-owner",
        "x-amz-source-expected-bucket-owner",
    ];
    let mut owners = names.into_iter().filter_map(|name| header(request, name));

    if owners.any(|owner| owner != ACCOUNT) {
        return Err(denied("another account owns the bucket"));
    }
    Ok(())
}

fn check_version(request: &S3AccessContext<'_>) -> S3Result<()> {
    let query = request.uri().query().unwrap_or_default();
    let of_target = query
        .split('&')
        .find_map(|pair| pair.strip_prefix("versionId="));
    let of_source = match copy_source(request) {
        Some(CopySource::Bucket { version_id, .. }) => version_id,
        _ => None,
    };

    let mut versions = of_target.into_iter().chain(of_source.as_deref());
    if versions.any(|version| version != ONLY_VERSION) {
        let message = "the version id is invalid, since the bucket has no versioning";
        return Err(S3Error::with_message(S3ErrorCode::InvalidArgument, message));
    }
    Ok(())
}

fn check_metadata(request: &S3AccessContext<'_>) -> S3Result<()> {
    let mut bytes = 0;
    for (name, value) in request.headers() {
        if let Some(name) = name.as_str().strip_prefix("x-amz-meta-") {
            bytes += name.len() + value.len();
        }
    }

    if bytes > MAX_METADATA_BYTES {
        let message = "the user metadata exceeds 2 KiB";
        return Err(S3Error::with_message(
            S3ErrorCode::MetadataTooLarge,
            message,
        ));
    }
    Ok(())
}

fn copy_source(request: &S3AccessContext<'_>) -> Option<CopySource> {
    CopySource::parse(header(request, "x-amz-copy-source")?).ok()
}

fn header<'a>(request: &'a S3AccessContext<'_>, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

fn denied(message: &'static str) -> S3Error {
    S3Error::with_message(S3ErrorCode::AccessDenied, message)
}
