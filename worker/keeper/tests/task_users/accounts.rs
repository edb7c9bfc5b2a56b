//! Tasks under a person's account, whose user is not theirs alone.

use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader, read_to_string},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    process::{Command, Stdio},
};

use worker_keeper::{
    exec,
    protocol::{Account, End, Network, Spawn, Stop, TaskIsolation, from_agent::Message},
};

use crate::{
    grid::{Keeper, key, spawn, stdout, until},
    sandboxes, task_users,
};

const PRIVATE: u32 = 2_000_999_750;
const PERSON: u32 = 1_999_999_750;
const LAB: u32 = 1_999_999_751;
const PROJECT: u32 = 1_999_999_752;

/// Prints its port, and greets each connection.
const SERVER: &str = "import socket
server = socket.create_server(('127.0.0.1', 0))
print(server.getsockname()[1], flush=True)
while True:
    server.accept()[0].send(b'hello')";

fn account() -> Account {
    Account {
        user: PERSON,
        group: LAB,
        groups: vec![LAB, PROJECT],
    }
}

fn unsandboxed() -> TaskIsolation {
    TaskIsolation {
        user: PRIVATE,
        account: Some(account()),
        ..TaskIsolation::default()
    }
}

fn sandboxed(keeper: &Keeper) -> TaskIsolation {
    let mut isolation = sandboxes::isolation(keeper, PRIVATE).unwrap();
    isolation.account = Some(account());

    let sandbox = isolation.sandbox.as_mut().unwrap();
    sandbox.account_user = PERSON;
    sandbox.set_network(Network::Shared);
    isolation
}

fn order(keeper: &mut Keeper, job: u64, isolation: TaskIsolation, command: &[&str]) {
    let order = Spawn {
        isolation: Some(isolation),
        ..spawn(keeper, job, command)
    };
    keeper.send([Message::Spawn(order)]);
}

#[test]
fn a_task_has_the_ids_of_its_account_and_a_private_group() {
    let Some(mut keeper) = task_users::start() else {
        return;
    };
    assert!(keeper.connect().accounts);

    let script = "id -u; id -G; echo again > /dev/stdout";
    order(&mut keeper, 1, unsandboxed(), &["sh", "-c", script]);
    keeper.exited(key(1));

    let expected = format!("{PERSON}\n{LAB} {PROJECT} {PRIVATE}\nagain\n");
    assert_eq!(stdout(&keeper, 1), expected);
}

#[test]
fn an_order_that_would_weaken_the_isolation_is_refused() {
    let Some(mut keeper) = sandboxes::start() else {
        return;
    };
    let as_root = TaskIsolation {
        account: Some(Account {
            user: 0,
            ..account()
        }),
        ..unsandboxed()
    };
    let without_private_id = TaskIsolation {
        user: 0,
        ..unsandboxed()
    };
    let mut without_firewall = sandboxed(&keeper);
    without_firewall.sandbox.as_mut().unwrap().account_user = 0;

    for (job, isolation) in (1..).zip([as_root, without_private_id, without_firewall]) {
        order(&mut keeper, job, isolation, &["true"]);
        let exited = keeper.exited(key(job));
        assert_eq!(exited.end(), End::NotStarted, "{exited:?}");
        assert!(exited.detail.contains("account"), "{exited:?}");
    }
}

#[test]
fn a_script_that_the_account_may_not_read_is_not_quoted() {
    let Some(mut keeper) = task_users::start() else {
        return;
    };

    for (job, group, is_quoted) in [(1, PROJECT, true), (2, 0, false)] {
        let script = keeper.directory().join(format!("script-{job}"));
        // A file that this process writes may stay open in the child of another test, and can't be executed then.
        let written = Command::new("sh")
            .args(["-c", "echo '#!/no/such/shell' > \"$0\""])
            .arg(&script)
            .status();
        assert!(written.unwrap().success());
        chown(&script, None, Some(group)).unwrap();
        fs::set_permissions(&script, Permissions::from_mode(0o751)).unwrap();

        order(&mut keeper, job, unsandboxed(), &[script.to_str().unwrap()]);
        let exited = keeper.exited(key(job));
        assert_eq!(exited.end(), End::CommandNotFound, "{exited:?}");
        assert_eq!(exited.detail.contains("/no/such/shell"), is_quoted);
    }
}

#[test]
fn a_login_of_the_account_is_neither_reached_nor_killed() {
    let Some(mut keeper) = sandboxes::start() else {
        return;
    };
    let server = ["/usr/bin/python3", "-c", SERVER];
    let mut login = Command::new("timeout")
        .arg("120")
        .args(server)
        .current_dir("/")
        .uid(PERSON)
        .gid(LAB)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(login.stdout.take().unwrap()).lines();
    let login_port: u32 = lines.next().unwrap().unwrap().parse().unwrap();

    let isolations = [unsandboxed(), sandboxed(&keeper)];
    for (job, isolation) in (1..).zip(isolations) {
        order(&mut keeper, job, isolation, &server);
        keeper.started(key(job));
        until("the task listens", || stdout(&keeper, job).ends_with('\n'));
        let task_port: u32 = stdout(&keeper, job).trim().parse().unwrap();

        let own = exec::connect(keeper.directory(), key(job), task_port).unwrap();
        assert_eq!(read_to_string(own).unwrap(), "hello");
        let refusal = exec::connect(keeper.directory(), key(job), login_port).unwrap_err();
        assert!(refusal.to_string().contains("another program"), "{refusal}");

        keeper.send([Message::Stop(Stop {
            key: Some(key(job)),
            immediately: true,
        })]);
        keeper.exited(key(job));
        assert_eq!(login.try_wait().unwrap(), None);
    }

    // `timeout` passes this signal on to the server.
    let pid = rustix::process::Pid::from_child(&login);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    login.wait().unwrap();
}
