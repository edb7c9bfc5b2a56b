//! The checksums that AWS demands of a multipart upload's creation, parts and completion.

use super::{Completion, Error, Result, Upload};

const FULL_OBJECT: &str = "FULL_OBJECT";
const COMPOSITE: &str = "COMPOSITE";

impl Upload {
    /// Whether the object's checksum covers its bytes, as opposed to its parts' checksums.
    pub(super) fn has_full_checksum(&self) -> bool {
        self.effective_type() == Some(FULL_OBJECT)
    }

    /// The checksum type that was named at the creation, or else the algorithm's default.
    fn effective_type(&self) -> Option<&str> {
        let default = match self.checksum_algorithm.as_deref()? {
            "CRC64NVME" => FULL_OBJECT,
            _ => COMPOSITE,
        };
        Some(self.checksum_type.as_deref().unwrap_or(default))
    }

    pub(super) fn check_creation(&self) -> Result<()> {
        let algorithm = self.checksum_algorithm.as_deref();
        match (algorithm, self.checksum_type.as_deref()) {
            (None, Some(_)) => Err(Error::TypeWithoutAlgorithm),
            (Some("SHA1" | "SHA256"), Some(FULL_OBJECT)) | (Some("CRC64NVME"), Some(COMPOSITE)) => {
                Err(Error::UnsupportedType)
            }
            _ => Ok(()),
        }
    }

    /// Refuses a part unless the algorithm that it `declares` is the upload's. An upload without one takes any part.
    pub fn check_part(&self, declares: impl Fn(&str) -> bool) -> Result<()> {
        match &self.checksum_algorithm {
            Some(algorithm) if !declares(algorithm) => Err(Error::PartAlgorithm(algorithm.clone())),
            _ => Ok(()),
        }
    }

    pub(super) fn check_completion(&self, completion: &Completion) -> Result<()> {
        let named_type = completion.checksum_type.as_deref();
        if named_type.is_some() && named_type != self.effective_type() {
            return Err(Error::OtherType);
        }

        let is_composite = self.effective_type() == Some(COMPOSITE);
        for (number, _, checksums) in &completion.parts {
            if self.checksum_algorithm.is_none() && !checksums.is_empty() {
                return Err(Error::InvalidPart(*number));
            }
            if is_composite && checksums.is_empty() {
                return Err(Error::NoPartChecksum(*number));
            }
        }

        if self.has_full_checksum() && named_type.is_none() && !completion.expected.is_empty() {
            return Err(Error::ChecksumWithoutType);
        }
        Ok(())
    }
}
