//! Manifests, too long for an entry of the log, as objects of the grid's own.

use bytes::Bytes;
use proto::v1;

use crate::stage::{Stage, StageFailure};

/// Longest manifest that travels inline, encoded bytes.
const MAX_INLINE: usize = 4 << 10;
/// Longest stored manifest that is read; 100,000 files with the longest names fit.
const MAX_STORED: usize = 1 << 30;

impl Stage {
    /// Returns a short manifest inline; stores a long one on S3 and returns a reference by hash.
    pub(in crate::stage) async fn store_manifest(
        &self,
        manifest: v1::Manifest,
        grid_prefix: &str,
    ) -> Result<v1::Manifest, StageFailure> {
        let entries = manifest.entries.iter();
        let unchanged_input_count = entries.filter(|entry| entry.unchanged_input).count() as u32;

        if manifest.encoded_len() <= MAX_INLINE {
            return Ok(v1::Manifest {
                unchanged_input_count,
                entry_count: manifest.entries.len() as u32,
                ..manifest
            });
        }
        let encoded = manifest.encode_to_vec();
        let hash = blake3::hash(&encoded);
        self.put_object(
            &format!("{grid_prefix}manifests/{}", hash.to_hex()),
            encoded.into(),
        )
        .await?;
        Ok(v1::Manifest {
            entries: Vec::new(),
            hash: hash.as_bytes().to_vec().into(),
            entry_count: manifest.entries.len() as u32,
            unchanged_input_count,
            key_fingerprints: proto::outputs::sample_fingerprints(&manifest.entries),
            ..v1::Manifest::default()
        })
    }

    /// The entries of a manifest, wherever they are.
    pub(in crate::stage) async fn load_manifest(
        &self,
        manifest: &v1::Manifest,
        grid_prefix: &str,
    ) -> Result<Vec<v1::ManifestEntry>, StageFailure> {
        if manifest.hash.is_empty() {
            return Ok(manifest.entries.clone());
        }
        let hash = blake3::Hash::from_slice(&manifest.hash)
            .map_err(|_| StageFailure::permanent("manifest", "its hash is not a BLAKE3 hash"))?;
        let url = format!("{grid_prefix}manifests/{}", hash.to_hex());
        let body = self.get_by_hash(&url, &manifest.hash).await?;
        let stored =
            v1::Manifest::decode(body).map_err(|error| StageFailure::permanent(&url, error))?;
        Ok(stored.entries)
    }

    /// Stores the ETags of completed objects whose manifest isn't inline; returns the hash that names them.
    pub(in crate::stage) async fn store_etags(
        &self,
        etags: Vec<String>,
        grid_prefix: &str,
    ) -> Result<String, StageFailure> {
        let encoded = v1::Published { etags }.encode_to_vec();
        let hash = blake3::hash(&encoded).to_hex();
        self.put_object(&format!("{grid_prefix}manifests/{hash}"), encoded.into())
            .await?;
        Ok(hash.to_string())
    }

    /// The objects of another task whose manifest isn't inline, pinned to the versions that were published.
    pub async fn stored_outputs(
        &self,
        stored: &v1::StoredManifest,
    ) -> Result<Vec<v1::OutputObject>, StageFailure> {
        let manifest = self.get_by_hash(&stored.url, &stored.hash).await?;
        let etags = match stored.etags_url.is_empty() {
            true => None,
            false => Some(
                self.get_by_hash(&stored.etags_url, &stored.etags_hash)
                    .await?,
            ),
        };
        proto::outputs::objects(stored, &manifest, etags.as_deref())
            .map_err(|error| StageFailure::permanent(&stored.url, error))
    }

    pub(in crate::stage) async fn get_by_hash(
        &self,
        url: &str,
        hash: &[u8],
    ) -> Result<Bytes, StageFailure> {
        let body = self.get_object(url, MAX_STORED).await?;
        if blake3::hash(&body).as_bytes() != hash {
            return Err(StageFailure::transient(
                url,
                "its content doesn't match its hash",
            ));
        }
        Ok(body)
    }
}
