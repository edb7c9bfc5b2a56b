"""Programs of both clients that run across the end of their login."""

from __future__ import annotations

import contextlib
import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import millgrid
import pytest
from clocks import DAY, Clock
from conftest import PORTS
from logins import Program, User, administer, new_token

#: Waits for a job in several ways, and then goes on with new calls.
DRIVER = """
import asyncio, sys, threading, millgrid
if sys.argv[2:]:
    millgrid.login(sys.argv[2])
client = millgrid.Client()
job = client.submit(["echo", "held"], hold=True, name=sys.argv[1])
waiter = threading.Thread(target=job.wait)
waiter.start()
print("waiting", flush=True)
print(*job.logs(follow=True))
waiter.join()
with client.executor(python=sys.executable) as executor:
    print("sum", executor.submit(sum, [1, 2]).result(), client.whoami().name)
"""


@dataclass
class World:
    """A grid whose clock its users share."""

    grid: millgrid.DevGrid
    clock: Clock
    directory: Path

    def user(self, name: str, **variables: str) -> User:
        return User(self.directory / name, **self.clock.env, **variables)

    def release_all(self) -> None:
        for job in json.loads(administer(self.grid, "ls", "--all", "--state", "queued", "-o", "json")):
            administer(self.grid, "job", "release", str(job["id"]))


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    clock = Clock(tmp_path)
    for name, value in clock.env.items():
        monkeypatch.setenv(name, value)
    with millgrid.dev(workers=1, worker_cpus=2, port_base=PORTS + 100) as client:
        yield World(client.grid, clock, tmp_path)


@contextlib.contextmanager
def python_driver(user: User, *arguments: str) -> Iterator[Program]:
    with user.start("driver", sys.executable, "-c", DRIVER, user.home.name, *arguments) as driver:
        driver.says("waiting")
        yield driver


#: Each driver is named after where it has its token from, if it has one that works.
@pytest.mark.parametrize(
    ("unattended", "attended"),
    [(["variable"], "none"), pytest.param(["only-variable", "function"], "wrong", marks=pytest.mark.soak)],
)
def test_python_drivers_outlive_their_logins(world: World, unattended: list[str], attended: str) -> None:
    token = new_token(world.grid, "ann")
    variables = {"variable": token, "only-variable": token, "wrong": new_token(world.grid, "bob")}
    users = {}
    for kind in (*unattended, attended):
        users[kind] = world.user(kind, **({"MILLGRID_TOKEN": variables[kind]} if kind in variables else {}))
        if kind not in ("only-variable", "function"):
            users[kind].run(world.grid.program, "login", "--token", token)

    with contextlib.ExitStack() as stack:
        drivers = {
            kind: stack.enter_context(python_driver(user, *([token] if kind == "function" else [])))
            for kind, user in users.items()
        }

        world.clock.advance(8 * DAY)
        world.release_all()

        drivers[attended].says("your login ended")
        users[attended].run(world.grid.program, "login", "--token", token)
        outputs = {kind: driver.succeeds() for kind, driver in drivers.items()}

    for kind, output in outputs.items():
        assert output.count("your login ended") == (kind == attended)
        assert ("belongs to token:bob" in output) == (kind == "wrong")
        assert "sum 3 token:ann" in output
        assert "ALERT" not in output.upper()


def test_commands_outlive_their_logins(world: World) -> None:
    program = world.grid.program
    token = new_token(world.grid, "ann")
    with_token, without_token = world.user("variable", MILLGRID_TOKEN=token), world.user("none")
    sleeper = world.user("sleeper", MILLGRID_TOKEN=token)
    for user in (with_token, without_token, sleeper):
        user.run(program, "login", "--token", token)
    running = with_token.run(program, "submit", "-o", "id", "--", "sh", "-c", "echo begun; sleep 600").stdout.strip()

    with (
        with_token.start("logs", program, "logs", "-f", running) as unattended,
        without_token.start("logs", program, "logs", "-f", running) as attended,
    ):
        unattended.says("begun")
        attended.says("begun")

        world.clock.advance(8 * DAY)
        attended.says("your login ended")
        assert "log in again" in without_token.run(program, "ls", code=4).stderr
        without_token.run(program, "login", "--token", token)
        attended.says("logged in again")

        sleeper.run(program, "cancel", running)
        assert "your login ended" not in unattended.succeeds()
        assert attended.succeeds().count("your login ended") == 1


#: Makes a call before and after its user's next login, and then waits for a job.
SUBMITTER = """
import logging, sys, threading, millgrid
told = threading.Event()
logging.getLogger("millgrid").addFilter(lambda record: told.set() or True)
client = millgrid.Client()
with client.executor(python=sys.executable) as executor:
    print("sum", executor.submit(sum, [1, 2]).result(), flush=True)
    while not told.wait(0.1) and client.whoami().name == "token:ann":
        pass
    assert client.whoami().name == "token:ann"
    print("sum", executor.submit(sum, [3, 4]).result(), flush=True)
job = client.submit(["true"], hold=True)
print("waiting", flush=True)
job.wait()
"""


def test_programs_stay_their_user_after_a_login_as_another(world: World) -> None:
    program = world.grid.program
    user = world.user("ann")
    user.run(program, "login", "--token", new_token(world.grid, "ann"))
    running = user.run(program, "submit", "-o", "id", "--", "sh", "-c", "echo begun; sleep 600").stdout.strip()

    with (
        user.start("driver", sys.executable, "-c", SUBMITTER) as driver,
        user.start("logs", program, "logs", "-f", running) as command,
    ):
        driver.says("sum 3")
        command.says("begun")
        user.run(program, "login", "--token", new_token(world.grid, "bob"))

        driver.says("sum 7")
        driver.says("waiting")
        for one in (driver, command):
            one.says("stays token:ann")

        world.clock.advance(8 * DAY)
        # Open streams don't notice the shifted clock.
        for coordinator in ("c1", "c2", "c3"):
            world.grid.restart(coordinator)
        driver.says("it was that of token:ann, and its context is now logged in as token:bob")
        command.says("your login as token:ann has ended")
