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
