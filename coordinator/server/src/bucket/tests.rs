//! The answers of real stores, as they were recorded.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::{
    cluster::prefix_lock::{self, Claim},
    fake_service,
};

impl Bucket {
    /// The prefix `grid/` of a [`fake_service`].
    pub(crate) fn fake(
        answer: impl FnMut(&str) -> (&'static str, String) + Send + 'static,
    ) -> Self {
        Self {
            name: "bucket".to_owned(),
            prefix: "grid/".to_owned(),
            access: fake_service::serve(answer),
            client: OnceCell::new(),
            errors: Arc::default(),
        }
    }
}

fn ok(root: &str, content: &str) -> (&'static str, String) {
    ("200 OK", format!("<{root}>{content}</{root}>"))
}

fn error(status: &'static str, code: &str) -> (&'static str, String) {
    (status, format!("<Error><Code>{code}</Code></Error>"))
}

#[tokio::test]
async fn a_claim_that_is_deleted_while_it_is_replaced_is_written_anew() {
    let mut old_claim = Some(serde_json::to_string(&Claim::new("old", &[])).unwrap());
    let bucket = Bucket::fake(move |head| {
        if let Some(claim) = old_claim.take() {
            ("200 OK\r\netag: \"1\"", claim)
        } else if head.contains("if-none-match: *") {
            ("200 OK", String::new())
        } else {
            error("404 Not Found", "NoSuchKey")
        }
    });

    Claim::new("new", &[]).take(&bucket).await.unwrap();
}

#[tokio::test]
async fn a_store_that_ignores_conditions_is_recognized() {
    let garage = Bucket::fake(|_| ("200 OK", String::new()));
    assert!(!prefix_lock::is_enforced(&garage, "id").await.unwrap());

    let aws = Bucket::fake(|_| error("412 Precondition Failed", "PreconditionFailed"));
    assert!(prefix_lock::is_enforced(&aws, "id").await.unwrap());
}

#[tokio::test]
async fn a_part_that_was_sent_twice_counts_once() {
    let part = |number| {
        format!("<Part><PartNumber>{number}</PartNumber><Size>4</Size><ETag>e</ETag></Part>")
    };
    let listed = [1, 1, 2].map(part).concat();
    let seaweedfs = Bucket::fake(move |_| ok("ListPartsResult", &listed));

    let parts = seaweedfs.parts("key", "id").await.unwrap();
    let numbers: Vec<i32> = parts.iter().map(|part| part.number).collect();
    assert_eq!(numbers, [1, 2]);
}

#[tokio::test]
async fn an_upload_without_parts_is_told_from_one_that_is_gone() {
    let seaweedfs = Bucket::fake(|head| {
        if head.contains("uploadId=") {
            return ok("ListPartsResult", "");
        }
        let upload = "<Upload><Key>grid/key</Key><UploadId>open</UploadId></Upload>";
        ok("ListMultipartUploadsResult", upload)
    });

    assert!(seaweedfs.parts("key", "open").await.unwrap().is_empty());
    let gone = seaweedfs.parts("key", "gone").await;
    assert!(matches!(gone, Err(BucketError::Absent)), "{gone:?}");
}

#[tokio::test]
async fn uploads_are_found_on_a_store_that_lists_none_below_a_prefix() {
    let minio = Bucket::fake(|head| {
        if head.contains("prefix=grid") {
            return ok("ListMultipartUploadsResult", "");
        }
        let upload = |key| format!("<Upload><Key>{key}</Key><UploadId>{key}</UploadId></Upload>");
        let uploads = ["grid/ann/1", "grid/bob/1", "other/ann/1"].map(upload);
        ok("ListMultipartUploadsResult", &uploads.concat())
    });

    let uploads = minio.uploads_beside("grid/ann/1", "ann/").await.unwrap();
    let keys: Vec<&str> = uploads.iter().map(|upload| upload.key.as_str()).collect();
    assert_eq!(keys, ["ann/1"]);
}

#[tokio::test]
async fn a_request_that_the_store_lacks_is_named() {
    let rclone = Bucket::fake(|_| ok("InitiateMultipartUpload", "<UploadId>1</UploadId>"));

    let begun = rclone.begin_upload("key").await;
    assert!(
        matches!(
            begun,
            Err(BucketError::Unsupported("CreateMultipartUpload"))
        ),
        "{begun:?}"
    );
}
