//! The habits of AWS that tests switch on.

use dev_s3::{Habits, Identity};

use crate::{
    aws_refusals::check_refused,
    harness::{BUCKET, Endpoint},
    objects::{get, put},
    uploads::{begin, list, part},
};

async fn start(habits: Habits) -> Endpoint {
    let endpoint = Endpoint::start().await;
    habits.apply(endpoint.root()).unwrap();
    endpoint
}

/// Completes an upload with one part, and returns the object's ETag.
async fn finish(endpoint: &Endpoint, key: &str, id: &str) -> String {
    let etag = part(endpoint, key, id, 1, b"upload".to_vec()).await;
    let complete = endpoint
        .client
        .complete_multipart_upload()
        .bucket(BUCKET)
        .key(key)
        .upload_id(id)
        .multipart_upload(list(&[(1, &etag)]));
    complete.send().await.unwrap().e_tag.unwrap()
}

#[tokio::test]
async fn opaque_etags_differ_for_the_same_content() {
    let endpoint = start(Habits {
        opaque_etags: true,
        ..Habits::default()
    })
    .await;
    let upload = async || finish(&endpoint, "key", &begin(&endpoint, "key").await).await;
    assert_ne!(upload().await, upload().await);

    let first = put(&endpoint, "key", b"same").await;
    let second = put(&endpoint, "key", b"same").await;
    assert_ne!(first, second);

    // A new link makes the endpoint compare the content with its record.
    std::fs::hard_link(endpoint.file("key"), endpoint.file("link")).unwrap();
    let head = endpoint.client.head_object().bucket(BUCKET).key("key");
    assert_eq!(head.send().await.unwrap().e_tag, Some(second));
}

#[tokio::test]
async fn a_change_after_the_start_of_an_upload_wins_over_its_completion() {
    let endpoint = start(Habits {
        ranks_by_start: true,
        ..Habits::default()
    })
    .await;

    let overwritten = begin(&endpoint, "written").await;
    put(&endpoint, "written", b"put").await;
    finish(&endpoint, "written", &overwritten).await;
    assert_eq!(get(&endpoint, "written").await, b"put");

    let deleted = begin(&endpoint, "deleted").await;
    let delete = endpoint.client.delete_object().bucket(BUCKET);
    delete.key("deleted").send().await.unwrap();
    finish(&endpoint, "deleted", &deleted).await;
    assert!(!endpoint.file("deleted").exists());

    let later = begin(&endpoint, "written").await;
    finish(&endpoint, "written", &later).await;
    assert_eq!(get(&endpoint, "written").await, b"upload");
}

#[tokio::test]
async fn another_identity_reaches_only_its_prefixes() {
    let identity = Identity {
        access_key: "WORKER".into(),
        secret_key: "its secret".into(),
        read: vec!["dev/in/".into()],
        write: vec!["dev/out/".into()],
    };
    let endpoint = start(Habits {
        identities: vec![identity.clone()],
        ..Habits::default()
    })
    .await;
    put(&endpoint, "in/a", b"a").await;
    put(&endpoint, "private/a", b"a").await;

    let client = endpoint.client_of(&identity);
    let read = |key: &str| client.get_object().bucket(BUCKET).key(key).send();
    read("in/a").await.unwrap();
    check_refused(read("private/a").await, 403, "AccessDenied");

    let copy = |source: &str, key: &str| {
        let request = client.copy_object().bucket(BUCKET).key(key);
        request.copy_source(source).send()
    };
    copy("dev/in/a", "out/a").await.unwrap();
    check_refused(copy("dev/in/a", "in/b").await, 403, "AccessDenied");
    check_refused(copy("dev/private/a", "out/b").await, 403, "AccessDenied");
}
