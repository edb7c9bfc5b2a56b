//! An owner's folders hold on every way to S3, although the worker's credentials reach everything.

use std::{future::ready, time::Instant};

use proto::v1::Folders;
use tokio::runtime::Handle;

use super::*;
use crate::stage::output::streaming::{Source, Streamer};

/// The stage of an owner who writes below their name, and reads `ref/` too.
pub fn stage_of(grid: &Grid, owner: &str) -> Stage {
    let read = vec!["s3://dev/ref/".to_owned()];
    let write = vec![format!("s3://dev/{owner}/")];
    grid.stage.within(Folders {
        limited: true,
        read,
        write,
        ..Folders::default()
    })
}

/// The keys of the uploads that were begun and not completed.
pub async fn uploading(grid: &Grid) -> Vec<String> {
    let listed = grid
        .client()
        .await
        .list_multipart_uploads()
        .bucket("dev")
        .send()
        .await
        .unwrap();
    listed
        .uploads()
        .iter()
        .map(|upload| upload.key().unwrap().to_owned())
        .collect()
}

#[track_caller]
fn denied<T: std::fmt::Debug>(result: Result<T, StageFailure>) {
    let failure = result.unwrap_err();
    assert!(
        failure.detail.contains("access denied: jobs of"),
        "{failure}"
    );
}

#[tokio::test]
async fn outputs_are_streamed_into_the_folders_of_their_owner_alone() {
    let grid = Grid::start().await;
    let outputs = Vec::from(["bob", "ref", "zoe"].map(|name| {
        grid.leave(name, "result");
        ResolvedOutput {
            glob: name.into(),
            prefix: format!("s3://dev/{name}/"),
            optional: true,
            current_staging: true,
            to_grid: false,
        }
    }));
    let source = Source {
        directory: grid.directory(),
        user: TaskIds::default(),
        outputs,
        labels: labels(1),
        grid_prefix: PREFIX.into(),
    };
    let streamer = Streamer::start(
        &Handle::current(),
        ready(Ok(stage_of(&grid, "zoe"))),
        source,
    );
    // One look at the directory takes up all three files.
    let began = Instant::now();
    while uploading(&grid).await.is_empty() {
        assert!(
            began.elapsed() < Duration::from_secs(60),
            "nothing is streamed"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let _streamed = streamer.finish().await;
    assert_eq!(uploading(&grid).await, ["zoe/zoe"]);
}

#[tokio::test]
async fn reuse_learns_no_versions_of_foreign_objects() {
    let grid = Grid::start().await;
    grid.put("ann/diary", "hers");
    for source in ["s3://dev/ann/diary", "s3://dev/ann/"] {
        let inputs = vec![ResolvedInput {
            source: source.into(),
            path: "in".into(),
            etag: None,
            job: None,
        }];
        assert_eq!(
            stage_of(&grid, "ann")
                .versions(inputs.clone(), PREFIX)
                .await
                .unwrap()
                .len(),
            1
        );
        denied(stage_of(&grid, "bob").versions(inputs, PREFIX).await);
    }
}

#[tokio::test]
async fn reuse_copies_neither_from_nor_to_a_foreign_folder() {
    let grid = Grid::start().await;
    let key = [7_u8; 32];
    grid.leave("result", "hers");
    let made = Manifest {
        reuse_key: key.to_vec().into(),
        ..grid.take("result", "s3://dev/ann/1/").await.unwrap()
    };
    denied(
        stage_of(&grid, "bob")
            .publish(&made, &labels(1), PREFIX)
            .await,
    );
    stage_of(&grid, "ann")
        .publish(&made, &labels(1), PREFIX)
        .await
        .unwrap();
    let recall = async |owner: &str, folder: &str| {
        let output = ResolvedOutput {
            glob: "result".into(),
            prefix: format!("s3://dev/{folder}/"),
            optional: false,
            current_staging: true,
            to_grid: false,
        };
        stage_of(&grid, owner)
            .recall(
                &key,
                &[output],
                &UploadLabels {
                    job: 8,
                    ..labels(1)
                },
                PREFIX,
            )
            .await
    };
    for (owner, folder) in [
        ("bob", "bob"),
        ("bob", "ann/1"),
        ("ann", "bob"),
        ("ann", "ref"),
    ] {
        denied(recall(owner, folder).await);
    }
    recall("ann", "ann/2").await.unwrap().unwrap();
    assert_eq!(uploading(&grid).await, ["ann/2/result"]);
}

#[tokio::test]
async fn the_files_of_an_image_are_read_from_the_folders_of_its_owner_alone() {
    let grid = Grid::start().await;
    let bob = stage_of(&grid, "bob");
    let read = async |folder: &str| {
        bob.read_object(&format!("s3://dev/{folder}/index.json"), PREFIX)
            .await
            .map(drop)
    };
    for folder in ["ann", "bob", "ref"] {
        grid.put(&format!("{folder}/index.json"), "{}");
    }
    read("bob").await.unwrap();
    read("ref").await.unwrap();
    denied(read("ann").await);
    denied(read("bob/../ann").await);
}
