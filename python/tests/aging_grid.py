"""A grid that is set up as for production, and whose processes each have a clock of their own."""

from __future__ import annotations

import datetime
import json
import os
import shlex
import subprocess
import time
from pathlib import Path
from typing import Any

from clocks import DAY, HOUR, Clock
from logins import TIMEOUT_SECONDS, User, until
from millgrid import DevGrid
from millgrid._connection.program import find_program

COORDINATORS = ("c1", "c2", "c3")
WORKER = "worker-1"

_ADMIN_FILES = (("CERT", "pem"), ("KEY", "key"))

#: Schedules wait for a minute after the whole grid has restarted.
_SETTLING_SECONDS = 90


class Calendar:
    """The true time, and the clocks that follow it. It starts at noon in UTC, far from any slot of a daily schedule."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._clocks: dict[str, Clock] = {}
        self._passed_s = (12 * HOUR - int(time.time())) % DAY
        self._stopped_s = 0
        self._start = self.now()

    def now(self) -> float:
        return time.time() + self._passed_s

    def running_time(self) -> float:
        """A clock that stands while the grid is stopped."""
        return self.now() - self._stopped_s

    def day(self) -> int:
        return round((self.now() - self._start) / DAY)

    def date(self) -> datetime.date:
        return datetime.datetime.fromtimestamp(self.now(), datetime.timezone.utc).date()

    def clock(self, name: str) -> Clock:
        if name not in self._clocks:
            self._clocks[name] = Clock(self._directory, name)
            self._clocks[name].advance(self._passed_s)
        return self._clocks[name]

    def advance(self, seconds: int, *, is_stopped: bool = False) -> None:
        self._passed_s += seconds
        self._stopped_s += seconds if is_stopped else 0
        for clock in self._clocks.values():
            clock.advance(seconds)


class Person(User):
    """A user of the command line, on a machine with a clock of its own."""

    def __init__(self, directory: Path, calendar: Calendar, name: str) -> None:
        super().__init__(directory / name, **calendar.clock(name).env)
        self.name = name

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs `millgrid COMMAND`, which may fail."""
        words = [find_program(), *shlex.split(command)]
        return subprocess.run(
            words, env=self.env, cwd=self.home, input="", capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )

    def output(self, command: str) -> str:
        ended = self.attempt(command)
        assert ended.returncode == 0, f"{self.name}: millgrid {command}: {ended.stderr}"
        return ended.stdout.strip()

    def json(self, command: str) -> Any:
        verb, dashes, task = command.partition(" -- ")
        return json.loads(self.output(f"{verb} -o json{dashes}{task}"))


class AgingGrid:
    """Three coordinators that renew their own certificates, a worker that joins with a token, and S3."""

    def __init__(self, directory: Path, calendar: Calendar, port_base: int) -> None:
        self.calendar = calendar
        self.state = directory / "state"
        self.bucket = self.state / "s3/dev/.millgrid"
        self.admin = Person(directory, calendar, "admin")
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

        # `millgrid dev` bootstraps the grid and writes its files, but it would give all processes one clock.
        dev = DevGrid(find_program(), self.state)
        try:
            dev.command("--detach", "--workers", "1", "--worker-cpus", "4", "--port-base", str(port_base))
            variables = dev.environment()
        finally:
            dev.command("down")

        self._aws = {name: value for name, value in variables.items() if name.startswith("AWS_")}
        self.endpoints = dict(zip(COORDINATORS, variables["MILLGRID_ENDPOINT"].split(","), strict=True))
        self.admin.env |= {name: variables[name] for name in ("MILLGRID_ENDPOINT", "MILLGRID_CA")}
        self.admin.env |= {f"MILLGRID_{key}": f"{self.admin.home}/admin.{end}" for key, end in _ADMIN_FILES}
        self.renew_admin()
        for name in COORDINATORS:
            self._issue("renewer", name, self.state / "ca", "--hosts 127.0.0.1,localhost")

    def renew_admin(self) -> None:
        self._issue("client", "admin", self.admin.home)

    def _issue(self, role: str, name: str, directory: Path, options: str = "") -> None:
        for end in ("pem", "key"):
            (directory / f"{name}.{end}").unlink(missing_ok=True)
        ca = self.state / "ca"
        self.admin.output(f"cluster issue-cert --ca {ca} --role {role} --name {name} --out {directory} {options}")

    def token(self, role: str, lifetime_s: int, name: str = "") -> str:
        named = f"--name {name}" if name else ""
        return self.admin.output(f"token create --role {role} --expires {lifetime_s}s {named}")

    def join_worker(self, lifetime_s: int) -> None:
        """Restarts the worker with a new token."""
        config = self.state / f"config/{WORKER}.toml"
        replaced = ("ca ", "cert ", "key ", "endpoints ", "name ", "token ")
        lines = [line for line in config.read_text().splitlines() if not line.startswith(replaced)]
        config.write_text("\n".join([f'token = "{self.token("worker", lifetime_s)}"', *lines]))

        self._stop(WORKER)
        self._start(WORKER)

    def worker_certificate(self) -> bytes:
        path = self.state / WORKER / "identity/cert.pem"
        return path.read_bytes() if path.exists() else b""

    def start_servers(self) -> None:
        for name in ("s3", *COORDINATORS):
            self._start(name)

    def run_for(self, seconds: int) -> None:
        """Lets time pass. The jump outruns the coordinators' certificates, which they renew within a second."""
        self.calendar.advance(seconds)
        for name in COORDINATORS:
            self.await_service(name)

    def stop_for(self, seconds: int) -> None:
        """Stops everything, lets time pass, and starts everything without waiting for it."""
        self.stop()
        self.calendar.advance(seconds, is_stopped=True)
        self.start_servers()
        self._start(WORKER)

    def let_schedules_settle(self) -> None:
        self.calendar.advance(_SETTLING_SECONDS)

    def leader(self) -> str:
        return str(self.admin.json("cluster status")["leader"])

    def restart(self, name: str) -> None:
        self._stop(name)
        self._start(name)
        self.await_service(name)

        # A wrong clock fails new handshakes, so the relays must connect before a test sets one.
        until(lambda: all(map(self._reaches_all, COORDINATORS)), lambda: f"a coordinator doesn't reach {name}")

    def _reaches_all(self, name: str) -> bool:
        status = self.admin.attempt(f"cluster status -o json --endpoint {self.endpoints[name]}")
        return bool(status.stdout) and all(member["reachable"] for member in json.loads(status.stdout)["members"])

    def await_service(self, name: str) -> None:
        """Waits until a coordinator takes a new connection, and answers with the leader's help."""
        command = f"queue ls --endpoint {self.endpoints[name]} --timeout 5s"
        until(lambda: self.admin.attempt(command).returncode == 0, lambda: f"{name} doesn't serve")

    def make_leader(self, name: str) -> None:
        command = f"cluster transfer-leader {name}"
        until(lambda: self.admin.attempt(command).returncode == 0, lambda: f"{name} doesn't lead")

    def log(self, name: str) -> Path:
        return self.state / f"log/{name}.log"

    def stop(self) -> None:
        for process in self._processes.values():
            process.terminate()
        for name in list(self._processes):
            self._stop(name)

    def close(self) -> None:
        self.stop()
        # The worker's keeper outlives its agent.
        DevGrid(find_program(), self.state).command("down")

    def _start(self, name: str) -> None:
        program = find_program()
        clock = self.calendar.clock(name).env
        if name == "s3":
            address = self._aws["AWS_ENDPOINT_URL_S3"].removeprefix("http://")
            words = [program, "dev", "s3-server", "--listen", address, "--root", str(self.state / "s3")]
            clock = {**clock, "CLOCK_SHIFT_FILES": "1"}
        else:
            role = "worker" if name == WORKER else "coordinator"
            words = [f"{program}-{role}", "--config", str(self.state / f"config/{name}.toml")]

        inherited = {key: text for key, text in os.environ.items() if not key.startswith(("MILLGRID_", "AWS_"))}
        env = {**inherited, **self._aws, **clock, "AWS_EC2_METADATA_DISABLED": "true", "NO_PROXY": "127.0.0.1"}
        with self.log(name).open("ab") as log:
            self._processes[name] = subprocess.Popen(words, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _stop(self, name: str) -> None:
        process = self._processes.pop(name, None)
        if process is None:
            return

        process.terminate()
        try:
            process.wait(1)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
