//! The streams of tasks: output arrives whole, however it is written, and so does input.

use std::fs;

use worker_keeper::protocol::{End, Exited, Feed, Spawn, from_agent::Message, from_keeper};

use super::grid::{Keeper, key, spawn, stdout, until};

fn run(keeper: &mut Keeper, spawn: Spawn) -> Exited {
    let key = spawn.key.unwrap();
    keeper.send([Message::Spawn(spawn)]);
    keeper.exited(key)
}

#[test]
fn nobody_can_cut_off_what_was_written() {
    let mut keeper = Keeper::start();
    let script = "for to in /dev/stdout /dev/fd/1 /proc/self/fd/1; do
                      echo a; echo b > $to; echo c >> $to; truncate -s 0 $to 2>/dev/null
                  done; echo one >&2; echo two > /dev/stderr; echo three >&2";
    let spawn = spawn(&keeper, 1, &["sh", "-c", script]);
    let exited = run(&mut keeper, spawn.clone());
    assert_eq!((exited.exit_code, exited.lost_bytes), (0, 0), "{exited:?}");
    assert_eq!(stdout(&keeper, 1), "a\nb\nc\n".repeat(3));
    assert_eq!(
        fs::read_to_string(&spawn.stderr_path).unwrap(),
        "one\ntwo\nthree\n"
    );
}

#[test]
fn a_lot_is_stored_whether_an_agent_is_there_or_not_and_silence_makes_no_file() {
    let mut keeper = Keeper::start();
    let script = "head -c 30000000 /dev/zero; echo end; echo err >&2; sleep 1000";
    let long = spawn(&keeper, 1, &["sh", "-c", script]);
    keeper.send([Message::Spawn(long.clone())]);
    keeper.started(key(1));
    keeper.disconnect();
    until("all was written", || {
        fs::metadata(&long.stdout_path).is_ok_and(|file| file.len() == 30_000_004)
    });
    until("this too", || {
        fs::read_to_string(&long.stderr_path).is_ok_and(|text| text == "err\n")
    });
    keeper.connect();
    let silent = spawn(&keeper, 2, &["true"]);
    assert_eq!(run(&mut keeper, silent.clone()).exit_code, 0);
    assert!(!fs::exists(silent.stdout_path).unwrap());
    assert!(!fs::exists(silent.stderr_path).unwrap());
}

#[test]
fn what_cannot_be_stored_is_told_and_stops_nobody() {
    let mut keeper = Keeper::start();
    let script = "head -c 1000000 /dev/zero; echo whole >&2; exit 0";
    let mute = Spawn {
        stdout_path: "/no/such/place".into(),
        ..spawn(&keeper, 1, &["sh", "-c", script])
    };
    let exited = run(&mut keeper, mute.clone());
    assert_eq!(
        (exited.end(), exited.exit_code, exited.lost_bytes),
        (End::ExitCode, 0, 1_000_000),
        "{exited:?}"
    );
    assert!(exited.detail.contains("1000000 bytes"), "{exited:?}");
    assert!(exited.detail.contains("No such file"), "{exited:?}");
    assert_eq!(fs::read_to_string(&mute.stderr_path).unwrap(), "whole\n");
}

#[test]
fn a_link_in_place_of_a_file_is_not_followed() {
    let mut keeper = Keeper::start();
    let theirs = keeper.directory().join("theirs");
    for (job, link) in [(1, "ln -s"), (2, "ln")] {
        fs::write(&theirs, "theirs").unwrap();
        let script = format!("{link} theirs {job}.stdout; echo mine");
        let spawn = spawn(&keeper, job, &["sh", "-c", &script]);
        let exited = run(&mut keeper, spawn);
        assert_eq!(
            (fs::read(&theirs).unwrap(), exited.lost_bytes),
            (b"theirs".to_vec(), 5),
            "{exited:?}"
        );
    }
}

/// More than a pipe holds, in pieces, to a process that reads slowly, and by two agents.
#[test]
fn a_process_reads_what_it_is_fed_whichever_agent_does_it() {
    let mut keeper = Keeper::start();
    let order = Spawn {
        takes_input: true,
        ..spawn(&keeper, 1, &["sh", "-c", "sleep 0.1; sha256sum"])
    };
    keeper.send([Message::Spawn(order)]);
    let text: Vec<u8> = (0..400_000u32).flat_map(u32::to_le_bytes).collect();
    let mut offset = keeper.wants(key(1));
    let mut pieces = 0;
    while (offset as usize) < text.len() {
        let end = text.len().min(offset as usize + 50_000);
        let data = text[offset as usize..end].to_vec().into();
        keeper.send([Message::Feed(Feed {
            key: Some(key(1)),
            offset,
            data,
            end: end == text.len(),
            ..Feed::default()
        })]);
        pieces += 1;
        if end == text.len() {
            break;
        }
        if pieces == 10 {
            // A new agent is told the offset again.
            keeper.connect();
        }
        offset = keeper.wants(key(1));
    }
    assert_eq!(keeper.exited(key(1)).exit_code, 0);
    fs::write(keeper.directory().join("text"), &text).unwrap();
    let order = spawn(&keeper, 2, &["sh", "-c", "sha256sum < text"]);
    run(&mut keeper, order);
    assert_eq!(stdout(&keeper, 1), stdout(&keeper, 2));
}

#[test]
fn a_process_asks_once_for_a_piece_whatever_the_others_read() {
    let mut keeper = Keeper::start();
    for job in [1, 2] {
        let order = Spawn {
            takes_input: true,
            ..spawn(&keeper, job, &["wc", "-c"])
        };
        keeper.send([Message::Spawn(order)]);
        assert_eq!(keeper.wants(key(job)), 0);
    }
    // The input is more than a pipe holds.
    keeper.send([Message::Feed(Feed {
        key: Some(key(2)),
        offset: 0,
        data: vec![0; 1_000_000].into(),
        end: true,
        ..Feed::default()
    })]);
    match keeper.receive() {
        from_keeper::Message::Exited(exited) => {
            assert_eq!((exited.key, exited.exit_code), (Some(key(2)), 0))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_process_that_is_not_fed_reads_nothing_and_one_may_stop_reading() {
    let mut keeper = Keeper::start();
    let order = spawn(&keeper, 1, &["cat"]);
    assert_eq!(
        (run(&mut keeper, order).exit_code, &*stdout(&keeper, 1)),
        (0, "")
    );
    let order = Spawn {
        takes_input: true,
        ..spawn(&keeper, 2, &["head", "-c", "3"])
    };
    keeper.send([Message::Spawn(order)]);
    let offset = keeper.wants(key(2));
    keeper.send([Message::Feed(Feed {
        key: Some(key(2)),
        offset,
        data: "abcdef".into(),
        end: false,
        ..Feed::default()
    })]);
    assert_eq!(
        (keeper.exited(key(2)).exit_code, &*stdout(&keeper, 2)),
        (0, "abc")
    );
}

#[test]
fn the_end_of_a_process_tells_how_much_of_its_input_it_has_read() {
    let mut keeper = Keeper::start();
    let order = spawn(&keeper, 1, &["true"]);
    assert_eq!(run(&mut keeper, order).input_read, None);
    for (job, end) in [(2, false), (3, true)] {
        let order = Spawn {
            takes_input: true,
            ..spawn(&keeper, job, &["head", "-c", "3"])
        };
        keeper.send([Message::Spawn(order)]);
        let offset = keeper.wants(key(job));
        let feed = Feed {
            key: Some(key(job)),
            offset,
            data: "abcdef".into(),
            end,
            wait_until_read: true,
        };
        keeper.send([Message::Feed(feed)]);
        // No further piece is requested, since this one is never read to its end.
        let from_keeper::Message::Exited(exited) = keeper.receive() else {
            panic!("expected the end of {job}")
        };
        assert_eq!(exited.input_read, Some(3));
    }
}
