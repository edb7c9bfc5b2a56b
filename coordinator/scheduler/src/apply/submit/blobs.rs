//! Blobs: the data that a client stores before a submit, and that jobs refer to by its hash.

use std::borrow::Cow;

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{JobSubmission, JobSubmissions, PutBlob, SubmitJobs},
};

use super::admission::admit_owner_name;
use crate::{
    Event, Feature, Outcome, Rejection, State,
    apply::Transition,
    limits,
    retention::owners::Holdings,
    submission::blobs::{Blob, Hash},
};

impl State {
    /// Refuses a job that refers to a blob that isn't stored.
    pub(in crate::apply) fn admit_stored(&self, hashes: &[Bytes]) -> Result<(), Rejection> {
        if self.stores_all_blobs(hashes) {
            return Ok(());
        }

        let message = "the job refers to a blob that isn't stored, or isn't any more";
        let hint = "upload it again: a blob that no job refers to is kept for an hour";
        Err(Rejection::conflict(ErrorReason::BlobNotFound, message).hint(hint))
    }

    pub(in crate::apply) fn stores_all_blobs(&self, hashes: &[Bytes]) -> bool {
        hashes.iter().all(|hash| self.stored_blob(hash).is_some())
    }

    /// The blob with this hash. A hash of the wrong length names none.
    fn stored_blob(&self, hash: &[u8]) -> Option<&Blob> {
        let hash = Hash::try_from(hash).ok()?;
        self.blobs.stored.get(&hash)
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
            jobs.extend(self.read_submit_part(hash)?.jobs);

            // The submit will be refused for its size, so the other parts needn't be read.
            if jobs.len() > limits::JOBS_IN_A_SUBMIT {
                break;
            }
        }

        Ok(Cow::Owned(jobs))
    }

    fn read_submit_part(&self, hash: &[u8]) -> Result<JobSubmissions, Rejection> {
        let Some(blob) = self.stored_blob(hash) else {
            let message = "a part of the request isn't stored, or isn't any more";
            let hint = "submit it again";
            return Err(Rejection::conflict(ErrorReason::PartNotFound, message).hint(hint));
        };

        JobSubmissions::decode(blob.data.clone())
            .map_err(|_| Rejection::invalid("parts", "a part of the request can't be read"))
    }

    pub(crate) fn admit_blob(&self, put: &PutBlob) -> Result<(), Rejection> {
        let length = put.data.len();
        let most = limits::BLOB_BYTES;
        if !(1..=most).contains(&length) {
            let message = format!("the blob has {length} bytes, not 1 to {most}");
            return Err(Rejection::invalid("data", message).hint("cut it into chunks"));
        }
        admit_owner_name(&put.owner)?;

        let space = if self.has(Feature::OwnerShares) {
            self.admit_share(&put.owner, holdings_of(put))
        } else {
            self.admit_blob_without_shares(length as u64)
        };
        let Err(no_space) = space else {
            return Ok(());
        };

        // A blob that is stored already needs no space. This is checked last, because hashing takes time.
        let hash = blake3::hash(&put.data);
        if self.blobs.stored.contains_key(hash.as_bytes()) {
            Ok(())
        } else {
            Err(no_space)
        }
    }

    /// Checks the grid-wide size of blobs, under rules that have no shares per owner.
    fn admit_blob_without_shares(&self, length: u64) -> Result<(), Rejection> {
        let stored = self.blobs.bytes;
        let most = limits::BLOBS_BYTES;
        if stored + length <= most {
            return Ok(());
        }

        let message = format!("all blobs together take {stored} bytes of {most}");
        let hint = "put the data on S3 instead";
        Err(Rejection::exhausted(ErrorReason::BlobsFull, "data", message).hint(hint))
    }
}

impl Transition<'_> {
    /// Stores a blob, or extends its lifetime. It counts against the share of the owner who stored it first.
    pub fn put_blob(&mut self, put: &PutBlob) -> Outcome {
        let hash = *blake3::hash(&put.data).as_bytes();
        let owner = self.state.indexes.owner(&put.owner);

        let is_new = !self.state.blobs.stored.contains_key(&hash);
        if is_new {
            self.events.push(Event::BlobStored { hash });
            self.state.indexes.owners.add(&owner, holdings_of(put));
        }

        let now_ms = self.state.time_ms;
        self.state.blobs.put(hash, &put.data, &owner, now_ms);
        Outcome::Blob(hash)
    }
}

/// The amounts that a new blob adds to its owner's holdings.
fn holdings_of(put: &PutBlob) -> Holdings {
    Holdings {
        blob_bytes: put.data.len() as u64,
        ..Holdings::default()
    }
}

/// The hashes of a command that have the right length.
pub(in crate::apply) fn valid_hashes(hashes: &[Bytes]) -> impl Iterator<Item = Hash> {
    hashes
        .iter()
        .filter_map(|hash| Hash::try_from(&hash[..]).ok())
}
