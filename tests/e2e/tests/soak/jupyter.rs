//! A real Jupyter server in a sandbox, whose kernel answers through `run --forward`. Needs `uv`, and PyPI.

use std::{fs, net::TcpListener, time::Duration};

use e2e::{CommandLine, Grid, Options, Running, eventually};
use test_needs::Need;

/// Starts a kernel over HTTP, and has it evaluate an expression over a WebSocket.
const CLIENT: &str = r#"
import http.client, json, sys, websocket
address, login = sys.argv[1], {"Authorization": "token sesame"}
server = http.client.HTTPConnection(address, timeout=120)
server.request("POST", "/api/kernels", "{}", login)
kernel = json.load(server.getresponse())["id"]
channels = websocket.create_connection(f"ws://{address}/api/kernels/{kernel}/channels", 120, header=login, http_no_proxy=["*"])
header = {"msg_id": "1", "msg_type": "execute_request", "session": "test", "username": "", "version": "5.3"}
content = {"code": "import os; 6 * 7, os.environ['MILLGRID_JOB_ID']", "silent": False}
channels.send(json.dumps({"header": header, "parent_header": {}, "metadata": {}, "content": content, "channel": "shell"}))
while (message := json.loads(channels.recv()))["msg_type"] != "execute_result":
    pass
print(message["content"]["data"]["text/plain"])
"#;
const TIMEOUT: Duration = Duration::from_secs(900);

#[test]
fn a_jupyter_kernel_answers_through_a_forwarded_port() {
    if !Need::PyPi.is_met() {
        return;
    }

    let Some(grid) = Grid::start_sandboxed(Options {
        workers: 1,
        ..Options::default()
    }) else {
        return;
    };
    fs::write(grid.file("requirements.txt"), "jupyter-server\nipykernel\n").unwrap();
    fs::write(grid.file("client.py"), CLIENT).unwrap();
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let line = format!(
        "run --requirements requirements.txt --forward 0:{port} -- jupyter server --port {port} --IdentityProvider.token=sesame"
    );
    let mut run = Running::start(
        grid.command(line.split(' '))
            .stderr(fs::File::create(grid.file("log")).unwrap()),
    );
    let address = eventually("Jupyter listens", TIMEOUT, || {
        let log = fs::read_to_string(grid.file("log")).unwrap();
        assert!(run.is_running(), "{log}");
        let address = log.split_once("forwarding http://")?.1.split_once(' ')?.0;
        log.contains("Use Control-C").then(|| address.to_owned())
    });
    let client = "uv run --system-certs --no-project --python /usr/bin/python3 --with websocket-client client.py";
    assert_eq!(
        grid.shell(&format!("{client} {address}")).ok().stdout,
        "(42, '1')\n"
    );
    grid.millgrid(["cancel", "1"]).ok();
    grid.wait_for_state(1, "cancelled", TIMEOUT);
}
