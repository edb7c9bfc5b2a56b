//! Requests that a lenient server would take, and that AWS refuses.

use std::fmt::Debug;

use aws_sdk_s3::{
    Client,
    config::{RequestChecksumCalculation, http::HttpResponse},
    error::{ProvideErrorMetadata, SdkError},
    operation::{
        complete_multipart_upload::builders::CompleteMultipartUploadFluentBuilder,
        create_multipart_upload::builders::CreateMultipartUploadFluentBuilder,
        upload_part::builders::UploadPartFluentBuilder,
    },
    primitives::ByteStream,
    types::{
        ChecksumAlgorithm::{self, Crc32, Crc32C, Sha256},
        ChecksumType::{self, Composite, FullObject},
        CompletedMultipartUpload, CompletedPart,
    },
};

use crate::{
    harness::{BUCKET, Endpoint},
    objects::put,
};

const KEY: &str = "key";
const BODY: &[u8] = b"123456789";
/// The CRC32C of [`BODY`].
const CRC: &str = "4waSgw==";

/// An open upload, with a client that adds no checksum of its own.
struct Upload {
    endpoint: Endpoint,
    client: Client,
    id: String,
}

impl Upload {
    async fn begin(algorithm: Option<ChecksumAlgorithm>, kind: Option<ChecksumType>) -> Self {
        let endpoint = Endpoint::start().await;
        let config = endpoint.client.config().to_builder();
        let config = config.request_checksum_calculation(RequestChecksumCalculation::WhenRequired);

        let create = creation(&endpoint)
            .set_checksum_algorithm(algorithm)
            .set_checksum_type(kind);
        Self {
            id: create.send().await.unwrap().upload_id.unwrap(),
            client: Client::from_conf(config.build()),
            endpoint,
        }
    }

    fn part(&self) -> UploadPartFluentBuilder {
        self.client
            .upload_part()
            .bucket(BUCKET)
            .key(KEY)
            .upload_id(&self.id)
            .part_number(1)
            .body(ByteStream::from_static(BODY))
    }

    /// Sends one part, and prepares a completion that names it with `checksum`.
    async fn completion(&self, checksum: Option<&str>) -> CompleteMultipartUploadFluentBuilder {
        let sent = self.part().checksum_crc32_c(CRC).send().await.unwrap();
        let part = CompletedPart::builder()
            .part_number(1)
            .set_e_tag(sent.e_tag)
            .set_checksum_crc32_c(checksum.map(str::to_owned));
        let parts = CompletedMultipartUpload::builder().parts(part.build());

        self.client
            .complete_multipart_upload()
            .bucket(BUCKET)
            .key(KEY)
            .upload_id(&self.id)
            .multipart_upload(parts.build())
    }
}

fn creation(endpoint: &Endpoint) -> CreateMultipartUploadFluentBuilder {
    let create = endpoint.client.create_multipart_upload();
    create.bucket(BUCKET).key(KEY)
}

#[track_caller]
pub fn check_refused<T: Debug, E: ProvideErrorMetadata + Debug>(
    answer: Result<T, SdkError<E, HttpResponse>>,
    status: u16,
    code: &str,
) {
    let error = answer.unwrap_err();
    assert_eq!(error.code(), Some(code), "{error:?}");
    assert_eq!(error.raw_response().unwrap().status().as_u16(), status);
}

#[tokio::test]
async fn a_whole_checksum_needs_its_type() {
    let upload = Upload::begin(Some(Crc32C), Some(FullObject)).await;
    let complete = upload.completion(Some(CRC)).await.checksum_crc32_c(CRC);

    check_refused(complete.clone().send().await, 400, "BadDigest");
    complete.checksum_type(FullObject).send().await.unwrap();
}

#[tokio::test]
async fn an_upload_without_an_algorithm_is_completed_with_etags_alone() {
    let upload = Upload::begin(None, None).await;

    let with_checksum = upload.completion(Some(CRC)).await;
    check_refused(with_checksum.send().await, 400, "InvalidPart");
    upload.completion(None).await.send().await.unwrap();
}

#[tokio::test]
async fn a_completion_has_the_type_of_the_creation() {
    for (algorithm, created, completed) in [
        (Some(Crc32C), Some(FullObject), Composite),
        (Some(Crc32C), Some(Composite), FullObject),
        (Some(Crc32C), None, FullObject),
        (None, None, FullObject),
    ] {
        let checksum = algorithm.is_some().then_some(CRC);
        let upload = Upload::begin(algorithm, created).await;
        let complete = upload.completion(checksum).await.checksum_type(completed);

        check_refused(complete.send().await, 400, "InvalidRequest");
    }
}

#[tokio::test]
async fn a_composite_checksum_needs_the_checksums_of_the_parts() {
    let upload = Upload::begin(Some(Crc32C), None).await;

    let without_checksum = upload.completion(None).await;
    check_refused(without_checksum.send().await, 400, "InvalidRequest");
    upload.completion(Some(CRC)).await.send().await.unwrap();
}

#[tokio::test]
async fn a_part_has_no_other_algorithm_than_its_upload() {
    let upload = Upload::begin(Some(Crc32C), Some(FullObject)).await;
    let part = upload.part().checksum_algorithm(Crc32);

    check_refused(part.send().await, 400, "InvalidRequest");
}

#[tokio::test]
async fn a_part_of_an_upload_with_an_algorithm_needs_a_checksum() {
    let upload = Upload::begin(Some(Crc32C), Some(FullObject)).await;

    check_refused(upload.part().send().await, 400, "InvalidRequest");
}

#[tokio::test]
async fn a_type_needs_an_algorithm() {
    let endpoint = Endpoint::start().await;
    let create = creation(&endpoint).checksum_type(FullObject);

    check_refused(create.send().await, 400, "InvalidRequest");
}

#[tokio::test]
async fn a_sha256_cannot_cover_a_whole_multipart_object() {
    let endpoint = Endpoint::start().await;
    let create = creation(&endpoint)
        .checksum_algorithm(Sha256)
        .checksum_type(FullObject);

    check_refused(create.send().await, 400, "InvalidRequest");
}

#[tokio::test]
async fn a_copy_range_names_both_ends_inside_its_source() {
    let upload = Upload::begin(Some(Crc32C), Some(FullObject)).await;
    put(&upload.endpoint, "source", BODY).await;
    let copy = |range: &str| {
        upload
            .client
            .upload_part_copy()
            .bucket(BUCKET)
            .key(KEY)
            .upload_id(&upload.id)
            .part_number(1)
            .copy_source("dev/source")
            .copy_source_range(range)
            .send()
    };

    for range in ["bytes=0-9", "bytes=1-", "bytes=-2"] {
        check_refused(copy(range).await, 400, "InvalidArgument");
    }
    let copied = copy("bytes=0-8").await.unwrap().copy_part_result.unwrap();
    assert_eq!(copied.checksum_crc32_c(), Some(CRC));
}

#[tokio::test]
async fn a_write_cannot_match_any_etag() {
    let endpoint = Endpoint::start().await;
    put(&endpoint, KEY, BODY).await;
    let write = endpoint.client.put_object().bucket(BUCKET).key(KEY);

    check_refused(write.if_match("*").send().await, 501, "NotImplemented");
}

#[tokio::test]
async fn an_object_has_only_the_null_version() {
    let endpoint = Endpoint::start().await;
    put(&endpoint, KEY, BODY).await;
    let read = endpoint.client.get_object().bucket(BUCKET).key(KEY);

    let of_version = read.clone().version_id("3HL4kqtJlcpXroDTDmJ");
    check_refused(of_version.send().await, 400, "InvalidArgument");
    read.version_id("null").send().await.unwrap();
}

#[tokio::test]
async fn metadata_has_at_most_two_kibibytes() {
    let endpoint = Endpoint::start().await;
    let create = |bytes: usize| creation(&endpoint).metadata("a", "x".repeat(bytes)).send();

    check_refused(create(3_000).await, 400, "MetadataTooLarge");
    create(2_047).await.unwrap();
}

#[tokio::test]
async fn an_expected_owner_must_be_the_buckets() {
    let endpoint = Endpoint::start().await;
    let create = |owner: &str| creation(&endpoint).expected_bucket_owner(owner).send();

    check_refused(create("111122223333").await, 403, "AccessDenied");
    create("000000000000").await.unwrap();
}
