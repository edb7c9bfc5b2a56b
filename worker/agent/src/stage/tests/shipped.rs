//! Archives, and inputs that are downloaded while archives are unpacked.

use super::*;

#[tokio::test]
async fn an_input_is_downloaded_early_and_placed_last_without_blocking_other_tasks() {
    let grid = Grid::start().await;
    grid.put("in/data", "input");
    let directory = grid.directory();
    let inputs = [ResolvedInput {
        source: "s3://dev/in/data".into(),
        path: "data".into(),
        etag: None,
        job: None,
    }];

    for is_evicted in [false, true] {
        let objects = grid.root.path().join("cache/objects");
        let evict = || {
            for object in fs::read_dir(&objects).unwrap() {
                fs::remove_file(object.unwrap().path()).unwrap();
            }
        };
        evict();

        let gate = Gate::closed();
        let staging = grid
            .stage
            .stage_in_after(&gate, &directory, &inputs, PREFIX, "ann");
        let unpacking = async {
            while grid.cached() == 0 {
                tokio::task::yield_now().await;
            }
            grid.bring("s3://dev/in/data", "other").await.unwrap();
            assert!(!directory.join("data").exists());

            if is_evicted {
                evict();
            }
            grid.leave("data", "shipped");
            gate.open();
        };
        let (staged, ()) = tokio::join!(Box::pin(staging), Box::pin(unpacking));

        staged.unwrap();
        assert_eq!(fs::read(directory.join("data")).unwrap(), b"input");
        fs::remove_file(directory.join("data")).unwrap();
    }
}

#[tokio::test]
async fn a_file_of_a_pack_is_read_by_its_range_and_verified_by_its_hash() {
    let grid = Grid::start().await;
    let archive = |path: &str, content: &[u8]| proto::v1::Archive {
        hash: blake3::hash(content).as_bytes().to_vec().into(),
        size: content.len() as u64,
        path: path.into(),
        format: proto::v1::ArchiveFormat::File.into(),
        ..Default::default()
    };
    let pack = archive("", b"onetwo");
    let key = proto::archives::key("ann", &pack.hash, pack.size);
    grid.put(&format!(".grid/{key}"), "onetwo");

    let directory = grid.directory();
    let unpack = async |content: &[u8], offset: u64, owner: &str| {
        let file = archive("file", content);
        let stage = &grid.stage;
        Box::pin(stage.unpack_part(&directory, &file, &pack, offset, PREFIX, owner)).await
    };

    for (content, offset) in [("one", 0), ("two", 3), ("onetwo", 0)] {
        unpack(content.as_bytes(), offset, "ann").await.unwrap();
        assert_eq!(fs::read_to_string(directory.join("file")).unwrap(), content);
    }

    let altered = unpack(b"six", 3, "ann").await.unwrap_err();
    assert!(
        altered.detail.contains("doesn't match its hash"),
        "{altered}"
    );
    let missing = unpack(b"one", 0, "bob").await.unwrap_err();
    assert!(!missing.retryable, "{missing}");
}
