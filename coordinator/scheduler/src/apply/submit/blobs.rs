//! Blobs: the data that a client stores before a submit, and that jobs refer to by its hash.

use std::borrow::Cow;

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{JobSubmission, JobSubmissions, PutBlob, SubmitJobs},
};

use crate::{
    Event, Feature, Outcome, Rejection, State, apply::Transition, limits,
    retention::owners::Holdings, submission::blobs::Hash,
};

impl State {
    pub(in crate::apply) fn admit_stored(&self, blobs: &[Bytes]) -> Result<(), Rejection> {
        for hash in blobs {
            let known =
                Hash::try_from(&hash[..]).is_ok_and(|hash| self.blobs.stored.contains_key(&hash));
            if !known {
                let message = "the job refers to a blob that isn't stored, or isn't any more";
                return Err(Rejection::conflict(ErrorReason::BlobNotFound, message)
                    .hint("upload it again: a blob that no job refers to is kept for an hour"));
            }
        }
        Ok(())
    }

    /// The jobs of a submit; those of one that was too large for an entry are read from the blobs that hold its parts.
    pub(super) fn jobs_in<'a>(
        &self,
        submit: &'a SubmitJobs,
    ) -> Result<Cow<'a, [JobSubmission]>, Rejection> {
        if submit.parts.is_empty() {
            return Ok(Cow::Borrowed(submit.jobs.as_slice()));
        }
        let mut jobs = Vec::new();
        for hash in &submit.parts {
            let blob = Hash::try_from(&hash[..])
                .ok()
                .and_then(|hash| self.blobs.stored.get(&hash));
            let Some(blob) = blob else {
                let message = "a part of the request isn't stored, or isn't any more";
                return Err(
                    Rejection::conflict(ErrorReason::PartNotFound, message).hint("submit it again")
                );
            };
            let part = JobSubmissions::decode(blob.data.clone())
                .map_err(|_| Rejection::invalid("parts", "a part of the request can't be read"))?;
            jobs.extend(part.jobs);
            if jobs.len() > limits::JOBS_IN_A_SUBMIT {
                break;
            }
        }
        Ok(Cow::Owned(jobs))
    }

    pub(crate) fn admit_blob(&self, put: &PutBlob) -> Result<(), Rejection> {
        let length = put.data.len();
        if length == 0 || length > limits::BLOB_BYTES {
            let message = format!(
                "the blob has {length} bytes, not 1 to {}",
                limits::BLOB_BYTES
            );
            return Err(Rejection::invalid("data", message).hint("cut it into chunks"));
        }
        if put.owner.len() > limits::NAME_BYTES {
            return Err(Rejection::invalid(
                "owner",
                format!("the owner's name has {} bytes", put.owner.len()),
            ));
        }
        let is_stored = || {
            self.blobs
                .stored
                .contains_key(blake3::hash(&put.data).as_bytes())
        };
        if self.has(Feature::OwnerShares) {
            let admitted = self.admit_share(
                &put.owner,
                Holdings {
                    blob_bytes: length as u64,
                    ..Holdings::default()
                },
            );
            return if admitted.is_err() && is_stored() {
                Ok(())
            } else {
                admitted
            };
        }
        if self.blobs.bytes + length as u64 > limits::BLOBS_BYTES && !is_stored() {
            let message = format!(
                "all blobs together take {} bytes of {}",
                self.blobs.bytes,
                limits::BLOBS_BYTES
            );
            return Err(
                Rejection::exhausted(ErrorReason::BlobsFull, "data", message)
                    .hint("put the data on S3 instead"),
            );
        }
        Ok(())
    }
}

impl Transition<'_> {
    pub fn put_blob(&mut self, put: &PutBlob) -> Outcome {
        let hash = *blake3::hash(&put.data).as_bytes();
        let State {
            blobs,
            indexes,
            time_ms,
            ..
        } = &mut *self.state;
        let owner = indexes.owner(&put.owner);
        if !blobs.stored.contains_key(&hash) {
            self.events.push(Event::BlobStored { hash });
            indexes.owners.add(
                &owner,
                Holdings {
                    blob_bytes: put.data.len() as u64,
                    ..Holdings::default()
                },
            );
        }
        blobs.put(hash, &put.data, &owner, *time_ms);
        Outcome::Blob(hash)
    }
}
