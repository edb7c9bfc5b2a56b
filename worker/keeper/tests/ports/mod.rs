//! Connections to the ports of tasks.

use std::{io::read_to_string, net::TcpListener};

use worker_keeper::{
    exec,
    protocol::{Network, Spawn, TaskIsolation, from_agent::Message},
};

use super::{
    grid::{key, stdout, until},
    sandboxes::{isolation, shell, start},
};

const USER: u32 = 2_000_999_600;

/// Listens on each address that the machine has, prints the ports, and greets each connection.
const SERVER: &str = r#"/usr/bin/python3 -c '
import select, socket
servers = [socket.create_server(("127.0.0.1", 0))]
try:
    servers.append(socket.create_server(("::1", 0), family=socket.AF_INET6))
    servers.append(socket.create_server(("::ffff:127.0.0.1", 0), family=socket.AF_INET6, dualstack_ipv6=True))
except (OSError, ValueError):
    pass
if ISOLATED:
    servers.append(socket.create_server(("", 0)))
    if len(servers) > 2:
        servers += [socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=both) for both in (False, True)]
print(*(server.getsockname()[1] for server in servers), flush=True)
while True:
    select.select(servers, [], [])[0][0].accept()[0].send(b"hello")
'; true"#;

#[test]
fn only_the_ports_of_the_task_itself_are_reached() {
    let Some(mut keeper) = start() else { return };
    let mut online = isolation(&keeper, USER);
    online
        .as_mut()
        .and_then(|isolation| isolation.sandbox.as_mut())
        .unwrap()
        .set_network(Network::Shared);
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut others = vec![u32::from(foreign.local_addr().unwrap().port())];
    let isolations: [Option<TaskIsolation>; 4] = [None, None, online, isolation(&keeper, USER)];
    for (job, isolation) in (1..).zip(isolations) {
        let is_isolated = job == 4;
        let task = shell(
            &keeper,
            job,
            USER,
            &SERVER.replace("ISOLATED", if is_isolated { "True" } else { "False" }),
        );
        keeper.send([Message::Spawn(Spawn { isolation, ..task })]);
        keeper.started(key(job));
        until("the task listens", || stdout(&keeper, job).ends_with('\n'));
        let ports: Vec<u32> = stdout(&keeper, job)
            .split_whitespace()
            .map(|port| port.parse().unwrap())
            .collect();
        let connect = |port: &u32| exec::connect(keeper.directory(), key(job), *port);
        for port in &ports {
            assert_eq!(read_to_string(connect(port).unwrap()).unwrap(), "hello");
        }
        for port in others.iter().filter(|port| !ports.contains(port)) {
            let refusal = connect(port).unwrap_err().to_string();
            assert!(
                refusal.contains(if is_isolated {
                    "doesn't listen"
                } else {
                    "another program"
                }),
                "{refusal}"
            );
        }

        others.extend(ports);
    }
    foreign.set_nonblocking(true).unwrap();
    foreign
        .accept()
        .expect_err("a foreign server sees no connection");
}
