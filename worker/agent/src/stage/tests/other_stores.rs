//! Staging against mocks that answer as MinIO, Garage, SeaweedFS and rclone do.

use std::future::ready;

use proto::v1::ManifestEntry;

use super::{
    mock_aws::{self, MockAws, bucket, denied},
    *,
};
use crate::stage::results::superseded::LaterAttempt;

const NOT_FOUND: &str = "404|server: mock|";

fn error(status: u16, code: &str, message: &str) -> String {
    mock_aws::error(status, code, message).replace("AmazonS3", "mock")
}

fn first_line(request: &str) -> &str {
    request.lines().next().unwrap()
}

fn is_completion(request: &str) -> bool {
    request.starts_with("POST") && first_line(request).contains("uploadId=")
}

fn is_part(request: &str) -> bool {
    request.starts_with("PUT") && first_line(request).contains("partNumber=")
}

fn is_plain_put(request: &str) -> bool {
    request.starts_with("PUT") && !is_part(request)
}

/// The head of an object that this attempt of the tests' task has published.
fn head_of(attempt: u32) -> String {
    let mut answer = "200|etag: e|".to_owned();
    for (name, value) in labels(attempt).metadata() {
        answer.push_str(&format!("x-amz-meta-{name}: {value}|"));
    }
    answer + "data"
}

fn manifest_of(key: &str, parts: usize) -> Manifest {
    let entry = ManifestEntry {
        bucket: "dev".into(),
        key: key.into(),
        size: 4,
        upload_id: "old".into(),
        part_etags: vec!["e".into(); parts],
        ..ManifestEntry::default()
    };
    Manifest {
        entries: vec![entry],
        ..Manifest::default()
    }
}

/// Uploads an executable file as the second attempt.
async fn upload(store: &MockAws, content: &str) -> Result<Manifest, StageFailure> {
    let task = store.root.path().join("task");
    write(task.join("x"), content);
    fs::set_permissions(task.join("x"), fs::Permissions::from_mode(0o755)).unwrap();

    let outputs = [ResolvedOutput {
        glob: "x".into(),
        prefix: "s3://dev/".into(),
        optional: false,
        current_staging: true,
        to_grid: false,
    }];
    let earlier = EarlierUploads::default();
    store
        .stage
        .stage_out(
            &task,
            &TaskIds::default(),
            &outputs,
            earlier,
            &labels(2),
            PREFIX,
        )
        .await
}

/// Keeps a result of the first attempt before the second overwrites it.
async fn keep_result(store: &MockAws) -> Result<(), StageFailure> {
    let attempt = LaterAttempt {
        labels: labels(2),
        results_prefix: Some(format!("{PREFIX}results/ann/c/7/")),
        failed_prefix: format!("{PREFIX}failed/ann/c/7/"),
        grid_prefix: PREFIX.into(),
    };
    let manifest = manifest_of(".grid/results/ann/c/7/3/x", 1);
    store
        .stage
        .keep_superseded(&attempt, &manifest, ready(Ok(None)))
        .await
}

/// A store that needs the checksum of each part, and lists one part on a page.
fn minio(request: &str) -> String {
    let lacks_checksums =
        request.matches("<Part>").count() > request.matches("<ChecksumCRC32C>").count();
    if is_completion(request) && lacks_checksums {
        return error(400, "InvalidPart", "");
    }
    if !request.starts_with("GET") {
        return bucket(request);
    }

    let number = 1 + u32::from(request.contains("part-number-marker=1"));
    format!(
        "200|server: mock|<ListPartsResult><Part><PartNumber>{number}</PartNumber><ETag>e</ETag>\
         <ChecksumCRC32C>AAAAAA==</ChecksumCRC32C></Part></ListPartsResult>"
    )
}

#[tokio::test]
async fn a_store_that_needs_the_checksums_of_parts_gets_them() {
    for (parts, lists) in [(1, 0), (2, 2)] {
        let store = MockAws::start(minio).await;
        let manifest = manifest_of("x", parts);

        let published = store.stage.publish(&manifest, &labels(1), PREFIX).await;

        assert_eq!(published.unwrap(), ["e"]);
        let requests = store.take_requests();
        let reads = requests.iter().filter(|request| request.starts_with("GET"));
        assert_eq!(reads.count(), lists);
    }
}

#[tokio::test]
async fn a_worker_that_may_not_list_parts_names_the_permission() {
    let store = MockAws::start(|request| {
        if request.starts_with("GET") {
            return denied();
        }
        minio(request)
    })
    .await;
    let manifest = manifest_of("x", 2);

    let published = store.stage.publish(&manifest, &labels(2), PREFIX).await;

    let failure = published.unwrap_err();
    assert!(!failure.retryable, "{failure}");
    assert!(
        failure.detail.contains("s3:ListMultipartUploadParts"),
        "{failure}"
    );
}

#[tokio::test]
async fn an_empty_output_is_completed_without_a_whole_checksum_where_that_is_refused() {
    let store = MockAws::start(|request| {
        if is_completion(request) && request.contains("\nx-amz-checksum-crc32c: ") {
            return error(400, "XAmzContentChecksumMismatch", "");
        }
        bucket(request)
    })
    .await;

    let manifest = upload(&store, "").await.unwrap();
    let published = store.stage.publish(&manifest, &labels(2), PREFIX).await;

    assert_eq!(published.unwrap(), ["e"]);
}

#[tokio::test]
async fn an_empty_output_without_a_part_is_put_unless_a_later_attempt_has_published() {
    for (current, condition) in [
        (NOT_FOUND.to_owned(), Some("\nif-none-match: *")),
        (head_of(1), Some("\nif-match: e")),
        (head_of(2), None),
        (head_of(3), None),
    ] {
        let store = MockAws::start(move |request| match request {
            _ if is_part(request) || is_completion(request) => error(400, "InvalidRequest", ""),
            _ if request.starts_with("HEAD") => current.clone(),
            _ => bucket(request),
        })
        .await;

        let manifest = upload(&store, "").await.unwrap();
        let requests = store.take_requests();
        assert!(!requests.iter().any(|request| is_plain_put(request)));

        let published = store.stage.publish(&manifest, &labels(2), PREFIX).await;
        assert_eq!(published.unwrap(), ["e"]);

        let requests = store.take_requests();
        let put = requests.iter().find(|request| is_plain_put(request));
        assert_eq!(put.is_some(), condition.is_some(), "{requests:?}");
        if let (Some(put), Some(condition)) = (put, condition) {
            assert!(put.contains(condition), "{put}");
            assert!(put.contains("millgrid-executable: true"), "{put}");
        }
        assert!(requests.last().unwrap().starts_with("DELETE"));
    }
}

#[tokio::test]
async fn a_copy_that_is_refused_or_has_no_checksum_passes_through_the_worker() {
    for answer in [
        error(400, "InvalidArgument", ""),
        error(412, "PreconditionFailed", ""),
        bucket("PUT"),
    ] {
        let store = MockAws::start(move |request| match request {
            _ if request.contains("\nx-amz-copy-source: ") => answer.clone(),
            _ if request.starts_with("HEAD") => head_of(1),
            _ => bucket(request),
        })
        .await;

        keep_result(&store).await.unwrap();

        let requests = store.take_requests();
        let read = requests.iter().find(|request| request.starts_with("GET"));
        assert!(read.unwrap().contains("\nif-match: e"), "{requests:?}");

        let checksum = upload::base64(crc32c::crc32c(b"data"));
        let completion = requests.last().unwrap();
        assert!(is_completion(completion), "{completion}");
        assert!(completion.contains(&format!("x-amz-checksum-crc32c: {checksum}")));
    }
}

#[tokio::test]
async fn a_copy_whose_completion_is_refused_is_aborted_and_fails_the_retry() {
    let store = MockAws::start(|request| match request {
        _ if is_completion(request) => error(400, "InvalidRequest", ""),
        _ if request.starts_with("HEAD") => head_of(1),
        _ => bucket(request),
    })
    .await;

    let failure = keep_result(&store).await.unwrap_err();

    assert!(!failure.retryable, "{failure}");
    let requests = store.take_requests();
    for upload_id in ["uploadId=new", "uploadId=old"] {
        let is_abort =
            |request: &String| request.starts_with("DELETE") && request.contains(upload_id);
        assert!(requests.iter().any(is_abort), "{upload_id}");
    }
}

#[tokio::test]
async fn an_answer_that_is_not_s3s_fails_a_task_at_once() {
    for (body, expected) in [
        ("<InitiateMultipartUpload/>", "another XML root element"),
        ("<InitiateMultipartUploadResult/>", "lacks the upload's id"),
    ] {
        let store = MockAws::start(move |_| format!("200|server: mock|{body}")).await;

        let failure = upload(&store, "data").await.unwrap_err();

        assert!(!failure.retryable, "{failure}");
        assert!(failure.detail.contains(expected), "{failure}");
    }
}

#[tokio::test]
async fn parts_that_aws_refuses_are_damaged_and_get_another_attempt() {
    let store = MockAws::start(|request| {
        if is_completion(request) {
            return mock_aws::error(400, "InvalidPart", "");
        }
        denied()
    })
    .await;
    let manifest = manifest_of("x", 2);

    let published = store.stage.publish(&manifest, &labels(2), PREFIX).await;

    let failure = published.unwrap_err();
    assert!(failure.retryable, "{failure}");
}
