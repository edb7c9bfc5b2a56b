//! Many objects at once: listing and deleting them, and signing URLs with which users download them.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime},
};

use aws_sdk_s3::{
    Client,
    config::{Credentials, IdentityCache},
    presigning::PresigningConfig,
};
use futures::{StreamExt, TryStreamExt, stream};
use millgrid_aws::{buckets::Buckets, connect};
use proto::v1::folders;

use super::{Bucket, BucketError, time_of};

/// The most keys that S3 lists at once.
const MAX_KEYS: usize = 1_000;
const MAX_CONCURRENT_DELETES: usize = 16;

/// An entry of a listing.
#[derive(Debug, Clone)]
pub struct ListedObject {
    /// The key, relative to the listed folder.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The ETag.
    pub tag: String,
    /// The time of the last write.
    pub written: SystemTime,
}

impl Bucket {
    /// Another prefix of the same service, in whichever region it is, and with these credentials or else the
    /// coordinator's. Fails unless they may list it.
    pub async fn open_other(
        &self,
        url: &str,
        keys: Option<folders::Credentials>,
    ) -> Result<Self, BucketError> {
        let (name, prefix) = url
            .strip_prefix("s3://")
            .and_then(|rest| rest.split_once('/'))
            .unwrap_or_default();
        let mut client = self
            .client
            .get_or_init(|| connect(self.access.clone()))
            .await
            .clone();
        if let Some(keys) = keys {
            let keys = Credentials::new(
                keys.access_key_id,
                keys.secret_access_key,
                Some(keys.session_token),
                None,
                "data_role",
            );
            // The shared cache would keep an entry for each of these clients.
            let config = client
                .config()
                .to_builder()
                .identity_cache(IdentityCache::no_cache());
            client = Client::from_conf(config.credentials_provider(keys).build());
        }
        let probe = |client: Client| async move {
            client
                .list_objects_v2()
                .bucket(name)
                .prefix(prefix)
                .max_keys(1)
                .send()
                .await
                .map(|_| client)
        };
        let access = self.access.clone();
        let errors = Arc::default();
        let other = Self {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
            access,
            client: Default::default(),
            errors,
        };
        let routed = Buckets::new(client, BTreeSet::new())
            .send(name, probe)
            .await
            .map_err(|error| other.trouble(&error))?;
        Ok(Self {
            client: routed.into(),
            ..other
        })
    }

    /// One page of all objects below a folder, at any depth, and the token of the next page.
    pub async fn page_below(
        &self,
        folder: &str,
        token: Option<String>,
    ) -> Result<(Vec<ListedObject>, Option<String>), BucketError> {
        self.short_page_below(folder, token, MAX_KEYS).await
    }

    /// Like [`Self::page_below`], with at most `most` objects.
    pub async fn short_page_below(
        &self,
        folder: &str,
        token: Option<String>,
        most: usize,
    ) -> Result<(Vec<ListedObject>, Option<String>), BucketError> {
        let folder = self.key(folder);
        let request = self
            .client()
            .await?
            .list_objects_v2()
            .bucket(&self.name)
            .prefix(&folder)
            .max_keys(most as i32);
        let page = request
            .set_continuation_token(token)
            .send()
            .await
            .map_err(|error| self.trouble(&error))?;
        let objects = page.contents().iter().filter_map(|object| {
            Some(ListedObject {
                name: object.key()?.strip_prefix(&folder)?.to_owned(),
                size: object.size().unwrap_or_default().max(0) as u64,
                tag: object.e_tag().unwrap_or_default().to_owned(),
                written: time_of(object.last_modified()),
            })
        });
        Ok((objects.collect(), page.next_continuation_token))
    }

    /// Removes objects that [`Self::page_below`] has listed.
    pub async fn delete_below(
        &self,
        folder: &str,
        objects: Vec<ListedObject>,
    ) -> Result<(), BucketError> {
        let delete = |object: ListedObject| async move {
            self.delete(&format!("{folder}{}", object.name)).await
        };
        stream::iter(objects)
            .map(delete)
            .buffer_unordered(MAX_CONCURRENT_DELETES)
            .try_collect()
            .await
    }

    /// A URL with which anybody can read an object. A browser saves the object instead of showing it.
    pub async fn presign_download(
        &self,
        key: &str,
        lifetime: Duration,
    ) -> Result<String, BucketError> {
        let config = PresigningConfig::expires_in(lifetime)
            .map_err(|error| self.failed(error.to_string()))?;
        let request = self
            .client()
            .await?
            .get_object()
            .bucket(&self.name)
            .key(self.key(key));
        let signed = request
            .response_content_disposition("attachment")
            .presigned(config)
            .await;
        Ok(signed
            .map_err(|error| self.trouble(&error))?
            .uri()
            .to_owned())
    }
}
