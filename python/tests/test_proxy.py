"""Both clients behind a real proxy, and beside proxies that are of no use."""

from __future__ import annotations

import contextlib
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import company
import needs
import pytest
from company import PASSWORD, Company
from conftest import PORTS
from logins import User

TINYPROXY = needs.Need("tinyproxy", "tinyproxy -v")
CLIENTS = ["python", "program"]

SESSION = """
client = millgrid.Client()
job = client.submit(["sh", "run.sh"], ship="project", outputs={"out.txt": "s3://dev/results/{job}/"})
print(*(str(line) for line in job.logs(follow=True)))
job.wait()
job.fetch("results")
"""

FOLLOWER = """
import millgrid, sys
for line in millgrid.Client().submit(["sh", "-c", sys.argv[1]]).logs(follow=True):
    print(str(line), flush=True)
"""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Company]:
    needs.NETWORK_NAMESPACES.require()
    TINYPROXY.require()
    with company.start(tmp_path_factory.mktemp("company"), PORTS + 100) as started:
        yield started


def new_user(home: Path, **variables: str) -> User:
    user = User(home)
    inherited = {name: text for name, text in user.env.items() if not name.upper().endswith(("_PROXY", "_CA_BUNDLE"))}
    user.env = inherited | variables
    return user


def command(network: Company, kind: str) -> list[str]:
    return [sys.executable, "-m", "millgrid"] if kind == "python" else [network.grid.program]


@pytest.mark.parametrize("kind", CLIENTS)
def test_a_whole_session_goes_through_the_proxy(network: Company, tmp_path: Path, kind: str) -> None:
    user = new_user(tmp_path / "ann", HTTPS_PROXY=network.proxy_url(), **network.s3_variables)
    (user.home / "project").mkdir()
    (user.home / "project/run.sh").write_text(f"echo hello; echo {kind} > out.txt\n")
    token = network.token(kind)
    program = network.grid.program

    def session() -> str:
        user.run(*command(network, kind), "login", "--token", token)
        if kind == "python":
            return user.python(SESSION)

        assert f"reached through the proxy 127.0.0.1:{network.proxy_port}" in doctor()
        options = ["--ship", "project", "--out", "out.txt=s3://dev/results/{job}/"]
        job = user.run(program, "submit", "-o", "id", *options, "--", "sh", "run.sh").stdout.strip()
        output = user.run(program, "logs", "-f", job).stdout
        user.run(program, "wait", job)
        user.run(program, "fetch", job, "--to", "results")
        return output

    def doctor() -> str:
        return subprocess.run([program, "doctor", "-o", "json"], env=user.env, capture_output=True, text=True).stdout

    assert "hello" in network.laptop.submit(session).result()
    assert [path.read_text() for path in user.home.glob("results/**/out.txt")] == [f"{kind}\n"]


@pytest.mark.soak
@pytest.mark.parametrize("kind", CLIENTS)
def test_a_stream_outlasts_each_coordinator(network: Company, tmp_path: Path, kind: str) -> None:
    user = new_user(tmp_path / "ann", HTTPS_PROXY=network.proxy_url())
    network.laptop.submit(user.run, *command(network, kind), "login", "--token", network.token(f"f-{kind}")).result()
    script = f"for c in c1 c2 c3; do echo at-$c; until [ -e {tmp_path}/$c ]; do sleep 0.1; done; done; echo end"
    follow = [sys.executable, "-c", FOLLOWER] if kind == "python" else [network.grid.program, "run", "--", "sh", "-c"]

    with contextlib.ExitStack() as stack:
        follower = network.laptop.submit(lambda: stack.enter_context(user.start("follow", *follow, script))).result()
        for name in company.COORDINATORS:
            follower.says(f"at-{name}")
            network.office.submit(company.restart, network.grid, name).result()
            (tmp_path / name).touch()
        assert "end" in follower.succeeds().split()


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize(
    ("password", "expected"),
    [(PASSWORD, "refused CONNECT to port 7 "), ("wrong-secret", "needs the right login")],
    ids=["port", "password"],
)
def test_a_refusal_names_the_proxy_without_its_password(
    network: Company, tmp_path: Path, kind: str, password: str, expected: str
) -> None:
    token = network.token(f"{kind}-{password}", port=7)
    user = new_user(tmp_path / "ann", HTTPS_PROXY=network.proxy_url(password))
    login = [*command(network, kind), "--timeout", "3s", "login", "--token", token]
    if kind == "python":
        login = [sys.executable, "-c", f"import millgrid; millgrid.login({token!r}, timeout=3)"]

    failed = network.laptop.submit(lambda: subprocess.run(login, env=user.env, capture_output=True, text=True)).result()

    assert f"the proxy 127.0.0.1:{network.proxy_port} (HTTPS_PROXY)" in failed.stderr
    assert expected in failed.stderr
    assert password not in failed.stderr


#: Many downloads at once, by presigned URLs and with the user's own credentials.
DOWNLOADS = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from millgrid._base import proxies
from millgrid._connection._config import Settings
from millgrid._connection._storage import Storage
from millgrid._transfer import connections
from millgrid._transfer.ranges import Download

proxies._TURN_SECONDS = 120

def by_link(*options):
    return connections.request(os.environ["AWS_ENDPOINT_URL_S3"] + "/dev/a", *options)

opener = by_link if sys.argv[1] == "link" else Storage(Settings((), b"", b"", b"")).opener("s3://dev/a")
with ThreadPoolExecutor(8) as pool:
    list(pool.map(lambda _: list(Download(opener, 0).pieces()), range(8)))
"""


@pytest.mark.parametrize("status", [407, pytest.param(401, marks=pytest.mark.soak)])
@pytest.mark.parametrize("use", [*CLIENTS, "cp", "link", "boto3", "cp http", "link http", "boto3 http"])
def test_a_wrong_password_is_sent_once(network: Company, tmp_path: Path, use: str, status: int) -> None:
    requests: list[bytes] = []

    def refuse(connection: socket.socket) -> None:
        requests.append(connection.recv(1 << 16))
        connection.sendall(f"HTTP/1.1 {status} No\r\nWWW-Authenticate: Basic\r\nContent-Length: 0\r\n\r\n".encode())

    kind, _, scheme = use.partition(" ")
    if kind in CLIENTS:
        words = [*command(network, kind), "login", "--token", network.token(f"once-{kind}-{status}")]
    elif kind == "cp":
        words = [network.grid.program, "cp", "s3://dev/a", "a"]
    else:
        words = [sys.executable, "-c", DOWNLOADS, kind]

    with company.serve(network.laptop.submit(socket.create_server, ("127.0.0.1", 0)).result(), refuse) as port:
        url = f"http://ann:wrong-secret@127.0.0.1:{port}"
        user = new_user(tmp_path / "ann", https_proxy=url, http_proxy=url, **network.s3_variables)
        user.env["AWS_ENDPOINT_URL_S3"] = user.env["AWS_ENDPOINT_URL_S3"].replace("https", scheme or "https")
        run = partial(subprocess.run, words, env=user.env, cwd=user.home, capture_output=True, text=True, timeout=120)
        failed = network.laptop.submit(run).result()

    assert len(requests) == 1, failed.stderr
    assert "http://USER:PASSWORD@HOST:PORT" in failed.stderr
    assert "wrong-secret" not in failed.stderr


@contextlib.contextmanager
def useless_proxy(habit: str, network: Company) -> Iterator[str]:
    """The URL of a proxy with this habit."""

    def handle(connection: socket.socket) -> None:
        connection.recv(4096)
        if habit == "intercepts":
            # This certificate is for other names.
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(network.grid.state / "ca/c1.pem", network.grid.state / "ca/c1.key")
            connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            tls.wrap_socket(connection, server_side=True).close()
        else:
            connection.recv(1)

    with company.serve(socket.create_server(("127.0.0.1", 0)), handle) as port, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        others = {
            "is dead": f"127.0.0.1:{closed.getsockname()[1]}",
            "refuses": network.proxy_url("wrong"),
            "is of another kind": f"socks5://127.0.0.1:{port}",
        }
        yield others.get(habit, f"127.0.0.1:{port}")


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize(
    "habit",
    ["hangs", "intercepts"]
    + [pytest.param(habit, marks=pytest.mark.soak) for habit in ("is dead", "refuses", "is of another kind")],
)
def test_a_user_with_a_direct_route_notices_no_proxy(network: Company, tmp_path: Path, kind: str, habit: str) -> None:
    token = network.token(f"{kind}-{habit.replace(' ', '-')}")
    with useless_proxy(habit, network) as url:
        user = new_user(tmp_path / "ann", https_proxy=url)
        network.office.submit(user.run, *command(network, kind), "login", "--token", token).result()
        whoami = network.office.submit(user.run, *command(network, kind), "whoami").result()

    assert f"token:{kind}" in whoami.stdout
    assert whoami.stderr == ""


def test_loopback_never_goes_to_a_proxy(network: Company, tmp_path: Path) -> None:
    asked: list[socket.socket] = []
    with company.serve(socket.create_server(("127.0.0.1", 0)), asked.append) as port:
        variables = dict.fromkeys(["http_proxy", "https_proxy", "grpc_proxy"], f"http://127.0.0.1:{port}")
        user = new_user(tmp_path / "ann", **variables, **network.grid.environment())
        script = """
from millgrid._transfer import connections
s3 = millgrid.Client()._storage.client()
s3.put_object(Bucket="dev", Key="local", Body=b"data")
url = s3.generate_presigned_url("get_object", {"Bucket": "dev", "Key": "local"})
with contextlib.suppress(connections.StatusError), connections.request(url, {}, 60):
    pass
millgrid.Client().whoami()
"""
        user.python(f"import contextlib{script}")
        user.run(network.grid.program, "cp", "s3://dev/local", "copy")

    assert (user.home / "copy").read_text() == "data"
    assert asked == []
