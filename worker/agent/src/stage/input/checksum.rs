//! Verifies a download against S3's checksum of the whole object.

use std::{fs::File, sync::Arc};

use aws_sdk_s3::{
    config::http::HttpResponse,
    operation::{get_object::GetObjectOutput, head_object::HeadObjectOutput},
};
use aws_smithy_checksums::ChecksumAlgorithm::{self, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256};
use crc_fast::{CrcAlgorithm, Digest};

use super::download::digest;
use crate::stage::{StageFailure, on_disk};

/// The algorithms with their headers; the first that an object has is taken.
const ALGORITHMS: [(ChecksumAlgorithm, &str); 5] = [
    (Crc64Nvme, "x-amz-checksum-crc64nvme"),
    (Crc32c, "x-amz-checksum-crc32c"),
    (Crc32, "x-amz-checksum-crc32"),
    (Sha256, "x-amz-checksum-sha256"),
    (Sha1, "x-amz-checksum-sha1"),
];

#[derive(Clone)]
pub(in crate::stage) struct Checksum {
    algorithm: ChecksumAlgorithm,
    /// S3's checksum, in base64.
    expected: String,
}

impl Checksum {
    pub fn of_response(response: &HttpResponse) -> Option<Self> {
        Self::first(ALGORITHMS.map(|(_, header)| response.headers().get(header)))
    }

    pub fn of_head(head: &HeadObjectOutput) -> Option<Self> {
        let sha256 = head.checksum_sha256();
        let sha1 = head.checksum_sha1();
        Self::first([
            head.checksum_crc64_nvme(),
            head.checksum_crc32_c(),
            head.checksum_crc32(),
            sha256,
            sha1,
        ])
    }

    pub fn of_get(got: &GetObjectOutput) -> Option<Self> {
        let sha256 = got.checksum_sha256();
        let sha1 = got.checksum_sha1();
        Self::first([
            got.checksum_crc64_nvme(),
            got.checksum_crc32_c(),
            got.checksum_crc32(),
            sha256,
            sha1,
        ])
    }

    fn first(values: [Option<&str>; 5]) -> Option<Self> {
        // A value with `-N` behind it is a checksum of the checksums of N parts, whose borders aren't told.
        ALGORITHMS
            .into_iter()
            .zip(values)
            .find_map(|((algorithm, _), value)| {
                value
                    .filter(|value| !value.contains('-'))
                    .map(|value| Self {
                        algorithm,
                        expected: value.to_owned(),
                    })
            })
    }

    /// An empty CRC, if this is one. CRCs of parts can be combined, which saves reading the file again.
    pub fn crc(&self) -> Option<Digest> {
        match self.algorithm {
            Crc64Nvme => Some(Digest::new(CrcAlgorithm::Crc64Nvme)),
            Crc32c => Some(Digest::new(CrcAlgorithm::Crc32Iscsi)),
            Crc32 => Some(Digest::new(CrcAlgorithm::Crc32IsoHdlc)),
            _ => None,
        }
    }

    /// Compares with `crc`, which is of the whole file; without one the file is read.
    pub async fn verify(
        self,
        url: &str,
        file: Arc<File>,
        crc: Option<Digest>,
    ) -> Result<(), StageFailure> {
        let Self {
            algorithm,
            expected,
        } = self;
        let found = match crc.map(|crc| crc.finalize()) {
            Some(crc) if algorithm == Crc64Nvme => Ok(crc.to_be_bytes().to_vec()),
            Some(crc) => Ok((crc as u32).to_be_bytes().to_vec()),
            None => on_disk(u64::MAX, move || digest(&file, algorithm)).await,
        };
        let found = aws_smithy_types::base64::encode(
            found.map_err(|error| StageFailure::of_disk(url, &error))?,
        );
        if found == expected {
            return Ok(());
        }
        let name = algorithm.as_str();
        Err(StageFailure::transient(
            url,
            format!("its {name} is {expected}, but the download's is {found}"),
        ))
    }
}
