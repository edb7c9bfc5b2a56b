//! The real worker under the image's unit, with cgroups of version 2. No grid answers it; the test gives the keeper its task.

use std::{fs, path::Path, process::Command, time::Duration};

use worker_keeper::{
    Client, boottime_ms,
    protocol::{End, SetSession, Spawn, from_agent::Message, from_keeper},
};

use super::grid::{key, until};

const STATE: &str = "/var/lib/millgrid";
const PROGRAM: &str = "/usr/local/bin/millgrid-worker";

#[track_caller]
fn systemctl(verb: &str) {
    assert!(
        Command::new("systemctl")
            .args([verb, "millgrid-worker"])
            .status()
            .unwrap()
            .success(),
        "{verb}"
    );
}

/// The test takes over its machine, so `cargo xtask test --only cgroup2` runs it in a virtual one.
#[test]
fn systemd_restarts_and_upgrades_the_worker_while_a_task_runs() {
    if std::env::var_os("MILLGRID_TEST_GUEST").is_none() {
        return test_needs::skip("a virtual machine", "the step `cgroup2` boots one");
    }
    let state = Path::new(STATE);
    systemctl("start");
    until("there is a keeper", || state.join("keeper.pid").exists());
    systemctl("stop");

    let (mut client, welcome) = Client::connect(state).unwrap();
    // Only a cgroup counts the memory of a file.
    let script =
        "until [ -e go ]; do sleep 0.2; done; dd if=/dev/zero of=/dev/shm/f bs=1M count=48";
    let spawn = Spawn {
        key: Some(key(1)),
        session: 1,
        argv: ["sh", "-c", script].map(Into::into).into(),
        directory: STATE.into(),
        memory_mib: 16,
        ..Spawn::default()
    };
    let session = SetSession {
        session: 1,
        connection: 1,
        deadline_ms: boottime_ms() + 600_000,
    };
    client
        .send([Message::SetSession(session), Message::Spawn(spawn)])
        .unwrap();
    let next = |client: &mut Client| client.receive(Duration::from_secs(60)).unwrap().unwrap();
    assert!(matches!(
        next(&mut client),
        from_keeper::Message::Started(_)
    ));

    let new = format!("{PROGRAM}.new");
    fs::copy(PROGRAM, &new).unwrap();
    fs::rename(new, PROGRAM).unwrap();
    systemctl("start");
    // The link to a file that was replaced ends in ` (deleted)`.
    let program = format!("/proc/{}/exe", welcome.keeper_pid);
    until("the keeper is upgraded", || {
        fs::read_link(&program).is_ok_and(|path| path == Path::new(PROGRAM))
    });
    systemctl("restart");
    systemctl("stop");

    let (mut client, _) = Client::connect(state).unwrap();
    fs::write(state.join("go"), "").unwrap();
    let ended = next(&mut client);
    assert!(
        matches!(&ended, from_keeper::Message::Exited(exited) if exited.end() == End::OutOfMemory),
        "{ended:?}"
    );
}
