//! Checkpoints, saved and restored.

use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::*;
use crate::{
    session::session_record::SessionRecord,
    stage::checkpoint::{Checkpoints, Folder},
};

impl Grid {
    fn checkpoints(&self, attempt: u32) -> Checkpoints {
        let session_record = SessionRecord {
            session: 1,
            cluster_id: "c".into(),
            grid_prefix: PREFIX.into(),
            ..SessionRecord::default()
        };
        self.stage.checkpoints(
            &session_record,
            worker_core::Key {
                job: 7,
                ordinal: 3,
                attempt,
            },
        )
    }

    async fn save(&self, attempt: u32) -> Result<Option<u64>, StageFailure> {
        self.checkpoints(attempt)
            .save(
                &Folder {
                    path: self.directory().join("ckpt"),
                    user: TaskIds::default(),
                },
                None,
            )
            .await
    }

    /// The folder that an attempt begins with.
    async fn restore(&self, attempt: u32) -> PathBuf {
        let work = self.root.path().join(format!("work-{attempt}"));
        fs::create_dir(&work).unwrap();
        self.checkpoints(attempt)
            .restore(&work, "ckpt")
            .await
            .unwrap();
        work.join("ckpt")
    }
}

#[tokio::test]
async fn a_checkpoint_comes_back_whole_and_its_links_and_pipes_lead_nowhere() {
    let grid = Grid::start().await;
    let content = long();
    let deep = format!("{0}/{0}", "n".repeat(200));
    grid.leave("ckpt/model", &content);
    grid.leave(&format!("ckpt/{deep}"), "deep");
    grid.leave("ckpt/empty", "");
    grid.leave("secret", "secret");
    symlink("../secret", grid.directory().join("ckpt/link")).unwrap();
    mknodat(
        CWD,
        grid.directory().join("ckpt/pipe"),
        FileType::Fifo,
        Mode::RWXU,
        0,
    )
    .unwrap();
    grid.save(1).await.unwrap();
    let folder = grid.restore(2).await;
    assert!(fs::read(folder.join("model")).unwrap() == content);
    assert_eq!(
        [deep.as_str(), "empty"].map(|path| fs::read_to_string(folder.join(path)).unwrap()),
        ["deep", ""]
    );
    assert_eq!(
        fs::read_link(folder.join("link")).unwrap(),
        Path::new("../secret")
    );
    assert!(!folder.join("link").exists());
    assert!(!folder.join("pipe").exists());

    fs::remove_dir_all(grid.directory().join("ckpt")).unwrap();
    symlink(".", grid.directory().join("ckpt")).unwrap();
    assert!(grid.save(2).await.unwrap_err().detail.contains("a link"));
}

#[tokio::test]
async fn a_zombie_neither_replaces_nor_deletes_the_checkpoint_of_its_successor() {
    let grid = Grid::start().await;
    for (attempt, step) in [(9, "first"), (10, "successor"), (9, "zombie")] {
        grid.leave("ckpt/step", step);
        grid.save(attempt).await.unwrap();
    }
    assert_eq!(
        fs::read_dir(grid.object(".grid/checkpoints/c/7/3"))
            .unwrap()
            .count(),
        2
    );
    assert_eq!(
        fs::read_to_string(grid.restore(11).await.join("step")).unwrap(),
        "successor"
    );
    grid.checkpoints(9).delete().await;
    assert_eq!(
        fs::read_to_string(grid.restore(12).await.join("step")).unwrap(),
        "successor"
    );
    grid.checkpoints(12).delete().await;
    assert_eq!(fs::read_dir(grid.restore(13).await).unwrap().count(), 0);
}

#[tokio::test]
async fn holes_are_neither_uploaded_nor_filled() {
    use std::os::unix::fs::FileExt;

    const SIZE: u64 = (1 << 40) + 3;
    let grid = Grid::start().await;
    grid.leave("ckpt/plain", "plain");
    let layouts = [
        ("hollow", vec![]),
        ("ends", vec![0, SIZE - 8]),
        ("many", (1..60).map(|at| at << 33).collect()),
    ];
    for (name, offsets) in &layouts {
        let file = File::create(grid.directory().join("ckpt").join(name)).unwrap();
        file.set_len(SIZE).unwrap();
        offsets.iter().for_each(|offset| {
            file.write_all_at(&(!offset).to_le_bytes(), *offset)
                .unwrap()
        });
    }
    grid.save(1).await.unwrap();
    let folder = grid.restore(2).await;
    for (name, offsets) in layouts {
        let file = File::open(folder.join(name)).unwrap();
        assert!(
            file.metadata()
                .is_ok_and(|found| found.len() == SIZE && found.blocks() < 1 << 20),
            "{name}"
        );
        for offset in offsets {
            let mut word = [0; 8];
            file.read_exact_at(&mut word, offset).unwrap();
            assert_eq!(word, (!offset).to_le_bytes(), "{name}");
        }
    }
}

#[tokio::test]
async fn a_last_save_gives_up_on_a_silent_endpoint() {
    let mut grid = Grid::start().await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    grid.stage = stage(
        &format!("http://{}", silent.local_addr().unwrap()),
        grid.root.path().join("cache"),
    );
    grid.leave("ckpt/step", "1");
    let folder = Folder {
        path: grid.directory().join("ckpt"),
        user: TaskIds::default(),
    };
    let failure = grid
        .checkpoints(1)
        .save_last(&folder, None, Duration::ZERO)
        .await
        .unwrap_err();
    assert!(failure.retryable, "{failure}");
    assert!(failure.detail.contains("timed out"), "{failure}");
}

#[tokio::test]
async fn half_uploaded_checkpoints_are_aborted_but_not_those_of_successors_or_other_tasks() {
    let grid = Grid::start().await;
    let client = grid.client().await;
    let keys = [(3, 1), (3, 2), (3, 3), (3, 4), (30, 1)].map(|(ordinal, attempt)| {
        format!(".grid/checkpoints/c/7/{ordinal}/{attempt:010}-000000000000005.tar")
    });
    for key in &keys {
        client
            .create_multipart_upload()
            .bucket("dev")
            .key(key)
            .send()
            .await
            .unwrap();
    }
    let open = async || {
        let listed = client
            .list_multipart_uploads()
            .bucket("dev")
            .send()
            .await
            .unwrap();
        let mut found: Vec<String> = listed
            .uploads()
            .iter()
            .map(|upload| upload.key().unwrap().to_owned())
            .collect();
        found.sort();
        found
    };
    grid.restore(3).await;
    assert_eq!(open().await, keys[2..]);
    grid.checkpoints(3).delete().await;
    assert_eq!(open().await, keys[3..]);
}
