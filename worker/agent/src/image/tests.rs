//! Hostile and ordinary layers, the store's bound, and a registry that hands out tokens.
#![allow(clippy::unwrap_used)]

use millgrid_http::download::Origin;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    os::unix::fs::MetadataExt,
};
use tar::{EntryType, Header};

use millgrid_http::download::Downloader;

use super::*;
use crate::config::images::Settings;
use crate::config::images::audience::Requester;

/// Entries are `FOLDER/`, `FILE=CONTENT`, `SYMBOLIC>TARGET`, `HARD~TARGET` and `DEVICE!`, all setuid and open to all.
fn archive(entries: &str) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for entry in entries.split(' ') {
        let (path, rest) = entry
            .split_once(['=', '>', '~', '!'])
            .unwrap_or((entry, ""));
        let (kind, content, link) = match entry.as_bytes().get(path.len()) {
            None => (EntryType::Directory, "", ""),
            Some(b'=') => (EntryType::Regular, rest, ""),
            Some(b'>') => (EntryType::Symlink, "", rest),
            Some(b'~') => (EntryType::Link, "", rest),
            Some(_) => (EntryType::Block, "", ""),
        };
        // Unlike a header, extensions take any path.
        builder
            .append_pax_extensions([("path", path.as_bytes()), ("linkpath", link.as_bytes())])
            .unwrap();
        builder
            .append(&header(kind, content.len() as u64), content.as_bytes())
            .unwrap();
    }
    builder.into_inner().unwrap()
}

fn header(kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_path("name").unwrap();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0o6777);
    header.set_mtime(1_000);
    header.set_cksum();
    header
}

fn image(store: &Arc<Store>, name: &str, archives: &[Vec<u8>]) -> Result<Arc<Entry>, ImageError> {
    let bytes = Arc::default();
    let mut layers = Vec::new();
    for archive in archives {
        let mut draft = store.begin(format!("layer-{name}{}", layers.len()), &bytes)?;
        let mut frames = Vec::<u8>::new();
        archive::parse(&archive[..], archive.len() as u64, &mut frames)?;
        layer::store(&frames[..], &mut draft)?;
        layers.push(draft.finish(Vec::new())?);
    }
    let mut draft = store.begin(format!("root-{name}"), &bytes)?;
    let recipe = root::Recipe {
        modes: modes::Modes::Exact,
        working_directory: String::new(),
        other_directories: Vec::new(),
        mount_points: vec![("/z/z".into(), true)],
    };
    root::assemble(&mut draft, &layers, &recipe)?;
    draft.finish(layers)
}

/// The files and links of the root that these layers make, or why they are refused.
fn outcome(archives: &[Vec<u8>]) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let made = image(
        &Store::open(folder.path().into(), Some(1)).unwrap(),
        "a",
        archives,
    );
    let made = made.inspect_err(|failure| assert!(!failure.may_pass(), "{failure}"));
    let tree = made
        .map_err(|failure| failure.to_string())?
        .folder
        .join(root::TREE);
    let mut found = Vec::new();
    for entry in walkdir::WalkDir::new(&tree)
        .sort_by_file_name()
        .into_iter()
        .map(Result::unwrap)
    {
        let name = entry.path().strip_prefix(&tree).unwrap().display();
        let facts = entry.metadata().unwrap();
        if facts.is_symlink() {
            found.push(format!("{name}>"));
        } else if !facts.is_dir() {
            assert_eq!((facts.mode(), facts.mtime()), (0o100_777, 1_000), "{name}");
            found.push(format!(
                "{name}={}",
                fs::read_to_string(entry.path()).unwrap()
            ));
        }
    }
    Ok(found.join(" "))
}

#[track_caller]
fn check(layers: &str, expected: Result<&str, &str>) {
    match (
        outcome(&layers.split(" | ").map(archive).collect::<Vec<_>>()),
        expected,
    ) {
        (Err(found), Err(words)) if found.contains(words) => {}
        (found, _) => assert_eq!(found.as_deref().map_err(String::as_str), expected),
    }
}

#[test]
fn higher_layers_add_replace_and_remove() {
    check(
        "./ ./a/ ./a/b=1 /c/d/e=2 | a/ a/f=3",
        Ok("a/b=1 a/f=3 c/d/e=2"),
    );
    check("a/b=1 c=2 | a=3 c/ c/d=4", Ok("a=3 c/d=4"));
    check("a=1 | b~a | a=2", Ok("a=2 b=1"));
    check("a/b=1 c=2 d=3 | .wh.a= c=4 .wh.c= e/.wh.f=", Ok("c=4 d=3"));
    check("a/b/c=1 d=2 | a/e=3 a/.wh..wh..opq=", Ok("a/e=3 d=2"));
    check("usr/lib/ lib>/usr/lib | lib/a=1", Ok("lib> usr/lib/a=1"));
    check("usr/a=1 lib>usr | lib/ lib/.wh..wh..opq=", Ok("usr/a=1"));
}

#[test]
fn a_layer_reaches_nothing_outside_its_root() {
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("key"), "secret").unwrap();
    for (layers, expected) in [
        ("../../../../../..OUT/key=x", Err("`..`")),
        ("a~../../../../../..OUT/key", Err("`..`")),
        ("a~OUT/key", Err("refused")),
        ("a>OUT a/key=x", Err("dangling link")),
        ("a>../../../../../..OUT | a/new/key=x", Err("dangling link")),
        ("a>OUT b~a/key", Err("refused")),
        ("a>OUT/key b~a", Ok("a> b>")),
        ("a>OUT/key a=x", Ok("a=x")),
        ("a>../.. a/b=x", Ok("a> b=x")),
        ("a>a a/b=x", Err("refused")),
        ("a>OUT | a/.wh.key= a/.wh..wh..opq= .wh.a=", Ok("")),
        (".wh...=", Err("`..`")),
        (".wh.=", Err("names no file")),
        ("z>OUT", Ok("")),
        ("disk!", Ok("")),
        ("dev/disk!", Ok("")),
    ] {
        check(
            &layers.replace("OUT", outside.path().to_str().unwrap()),
            expected,
        );
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 1, "{layers}");
        assert_eq!(
            fs::read_to_string(outside.path().join("key")).unwrap(),
            "secret",
            "{layers}"
        );
    }
}

#[test]
fn an_unpacker_is_not_trusted() {
    use layer::{Change, Frame, Kind};

    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path().into(), Some(1)).unwrap();
    let bytes = Arc::default();
    let stored = |kind: Kind, path: &str, target: &str, empty_frames: usize| {
        let change = Some(Change {
            kind: kind.into(),
            path: path.into(),
            target: target.into(),
            mode: u32::MAX,
            modified_seconds: 0,
        });
        let mut frames = Vec::<u8>::new();
        Frame {
            change,
            ..Frame::default()
        }
        .write(&mut frames)
        .unwrap();
        frames.extend(vec![0_u8; 4 * empty_frames]);
        let mut draft = store.begin("layer".into(), &bytes).unwrap();
        layer::store(&frames[..], &mut draft).map(|()| draft)
    };
    assert!(stored(Kind::Whiteout, "..", "", 1).is_err());
    assert!(stored(Kind::Whiteout, "/", "", 1).is_err());
    assert!(stored(Kind::HardLink, "a", "../key", 1).is_err());
    assert!(
        stored(Kind::Folder, "a", "", 0).is_err(),
        "an unpacker that dies leaves half a layer"
    );
    let draft = stored(Kind::File, "a", "/etc/shadow", 2).unwrap();
    let is_own = |change: &Change| {
        assert_eq!(change.target, b"1");
        assert_eq!(change.mode, 0o777);
        Ok(())
    };
    layer::replay(&draft.folder, is_own).unwrap();
}

#[test]
fn bombs_and_broken_archives_are_refused() {
    check(
        &format!("a={}", "0".repeat(2 << 20)),
        Err("image_store_size"),
    );
    check(&format!("{}=", "a".repeat(2 << 20)), Err("more than 1 MiB"));
    check(&"a/".repeat(1_000), Err("image_store_size"));
    for (size, words) in [(1 << 40, "100 times"), (9, "not a valid tar")] {
        assert!(
            outcome(&[header(EntryType::Regular, size).as_bytes().into()])
                .unwrap_err()
                .contains(words)
        );
    }
}

#[test]
fn an_archive_may_end_behind_its_last_file_but_not_within_it() {
    let whole = archive("a=1 b=234");
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for length in [end, end + 100, end.next_multiple_of(512), whole.len() - 512] {
        assert_eq!(
            outcome(&[whole[..length].into()]).unwrap(),
            "a=1 b=234",
            "{length}"
        );
    }
    // Within the content, before it, and within the header.
    for length in [end - 1, end - 3, end - 10] {
        assert!(
            outcome(&[whole[..length].into()])
                .unwrap_err()
                .contains("not a valid tar"),
            "{length}"
        );
    }
    check("a/= a/b=1", Ok("a/b=1"));
}

#[test]
fn compressed_layers_may_have_several_frames() {
    let mut gzip = Vec::new();
    let mut zstd = Vec::new();
    for piece in archive("a=1 b=2").chunks(700) {
        flate2::write::GzEncoder::new(&mut gzip, Default::default())
            .write_all(piece)
            .unwrap();
        zstd.extend(b"\x50\x2a\x4d\x18\x04\0\0\0skip");
        zstd.extend(compress_to_vec(piece, CompressionLevel::Fastest));
    }
    for layer in [gzip, zstd] {
        assert!(outcome(&[layer[..40].into()]).is_err());
        assert_eq!(outcome(&[layer]).unwrap(), "a=1 b=2");
    }
}

#[test]
fn the_store_evicts_what_is_unused_and_outlives_its_agent() {
    let folder = tempfile::tempdir().unwrap();
    let layers = [archive(&format!("a={}", "0".repeat(400 << 10)))];
    let open = || Store::open(folder.path().into(), Some(1)).unwrap();
    let store = open();
    let [a, b] = ["a", "b"].map(|name| image(&store, name, &layers).unwrap());
    assert!(matches!(image(&store, "c", &layers), Err(ImageError::Full)));
    drop((a, b));
    let store = open();
    store.find("root-a").unwrap();
    image(&store, "c", &layers).unwrap();
    assert_eq!(
        ["root-a", "layer-a0", "root-b", "layer-b0"].map(|name| store.find(name).is_some()),
        [true, true, false, false]
    );
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 4);
}

#[tokio::test]
async fn credentials_buy_a_token_that_follows_no_redirect() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let authorization = lines
                .iter()
                .find_map(|line| line.strip_prefix("authorization: "));
            let answer = match (lines[0].split(' ').nth(1).unwrap(), authorization) {
                ("/token?service=lab&scope=repository%3Aa%3Apull", Some("Basic YTpi")) => {
                    "200 \r\n\r\n{\"token\":\"t\"}"
                }
                ("/v2/a/blob", Some("Bearer t")) => {
                    "307 \r\nlocation: http://localhost:PORT/cdn\r\n\r\n"
                }
                ("/v2/a/inward", _) => "307 \r\nlocation: https://127.0.0.2/\r\n\r\n",
                ("/cdn", None) => "200 \r\n\r\nbytes",
                _ => {
                    "401 \r\nwww-authenticate: Bearer realm=\"http://127.0.0.1:PORT/token\",service=lab\r\n\r\n"
                }
            };
            write!(
                stream,
                "HTTP/1.1 {}",
                answer.replace("PORT", &port.to_string())
            )
            .unwrap();
        }
    });
    let host = format!("127.0.0.1:{port}");
    let private =
        ["http://127.0.0.1:*", "http://localhost:*"].map(|text| Origin::parse(text).unwrap());
    let get = async |credentials, private: &[Origin], path| {
        let settings = Settings {
            downloader: Downloader::new(private.to_vec(), None),
            ..Settings::default()
        };
        let registries = Registries::new(&settings, None);
        let requester = Requester {
            owner: "ann",
            queue: "",
        };
        let registry = registries.open(&host, "a", Some(credentials), requester)?;
        registry.get(path).await?.document().await
    };
    assert_eq!(get("a:b", &private, "blob").await.unwrap(), b"bytes");
    assert!(matches!(
        get("a:c", &private, "blob").await,
        Err(ImageError::Denied)
    ));
    assert!(matches!(
        get("a:b", &private, "inward").await,
        Err(ImageError::NotPublic { .. })
    ));
    assert!(matches!(
        get("a:b", &[], "blob").await,
        Err(ImageError::NotPublic { .. })
    ));
}
