"""`task ps` reads the stacks of Python from memory: they are right, and the process doesn't notice."""

from __future__ import annotations

import ctypes
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millgrid
import needs
import pytest
from conftest import PORTS
from millgrid._api._dev import DevGrid
from test_images import make_layout
from test_slow_jobs import look_until

SUBJECT = Path(__file__).with_name("stacks_subject.py").read_text(encoding="utf-8")
#: The same in a child that the program has forked.
FORKING_SUBJECT = "import os; os.fork() and os.wait()\n" + SUBJECT
MICROMAMBA = needs.Need("micromamba", "micromamba --version")
#: `prctl`'s option that hides a process from others of its user.
PR_SET_DUMPABLE = 4
#: A worker in a container lacks `CAP_SYS_PTRACE`.
WITHOUT_PTRACE = pytest.mark.parametrize("sandboxed", ["-sys_ptrace"], indirect=True)


def check_stacks(job: millgrid.Job, index: int | None = None) -> None:
    """A task of the subject is listed with the very text that `faulthandler` has written. Cancels the job."""

    def is_as_written(process: millgrid.TaskProcess) -> bool:
        written = "".join(line.rstrip("\n") + "\n" for line in job.logs(index, stream="stderr"))
        # Python 3.14 adds the threads' names.
        written = re.sub(r" \[.*\] \(most recent", " (most recent", written)
        # From 3.13 on, it doesn't mark a stack that it cuts off.
        listed = (process.python_stacks or "").replace("  ...\n", "")
        return "Current thread" in written and listed == written.replace("  ...\n", "")

    try:
        look_until(job, is_as_written, index)
    finally:
        job.cancel()


def check_kept_process(client: millgrid.Client, **options: Any) -> None:
    """The subject runs as the second call of a process that a fork server has made."""
    with client.executor(initializer=int, max_running=1, **options) as executor:
        variables = executor.submit(eval, "open('/proc/self/environ').read()", {}).result(120)
        assert "MILLGRID_FORK_SERVER=3" in variables

        future = executor.submit(exec, SUBJECT, {"__name__": "__main__"})
        deadline = time.monotonic() + 60
        while future.job_id is None:
            assert time.monotonic() < deadline
            time.sleep(0.05)
        check_stacks(client.job(future.job_id), future.task_index)


def test_a_kept_process_has_the_stacks_that_faulthandler_prints(client: millgrid.DevClient) -> None:
    check_kept_process(client)


def test_a_command_and_its_forked_child_have_stacks(client: millgrid.DevClient) -> None:
    check_stacks(client.submit([sys.executable, "-c", FORKING_SUBJECT]))


def test_a_look_interrupts_no_wait_in_c(client: millgrid.DevClient) -> None:
    def poll_in_c(port: int) -> tuple[int, int]:
        system = ctypes.CDLL(None, use_errno=True)
        with socket.create_connection(("127.0.0.1", port)) as connection:
            request = (ctypes.c_int * 2)(connection.fileno(), select.POLLIN)
            return system.poll(request, 1, -1), ctypes.get_errno()

    def is_polling(process: millgrid.TaskProcess) -> bool:
        return "in poll" in process.activities[0] and "in poll_in_c" in (process.python_stacks or "")

    with socket.create_server(("127.0.0.1", 0)) as server:
        job = millgrid.remote(client=client)(poll_in_c).map([server.getsockname()[1]])
        look_until(job, is_polling)

        with server.accept()[0] as connection:
            connection.sendall(b"late")
            assert job.results(60) == [(1, 0)]


@pytest.mark.parametrize("looks", [5, pytest.param(1000, marks=pytest.mark.soak)])
def test_looks_at_a_busy_call_with_several_threads_change_nothing(
    client: millgrid.DevClient, tmp_path: Path, looks: int
) -> None:
    def stay_busy(folder: Path) -> tuple[set[int], list[int]]:
        def fibonacci(n: int) -> int:
            return n if n < 2 else sum(fibonacci(n - back) for back in (1, 2))

        answers: set[int] = set()
        caught: list[int] = []
        for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGSEGV, signal.SIGTERM}:
            signal.signal(number, lambda number, _: caught.append(number))

        # Threads and frames come and go all the time.
        with open(folder / "ready", "w"):
            while not (folder / "finish").exists():
                threads = [threading.Thread(target=lambda: answers.add(fibonacci(20))) for _ in range(4)]
                for thread in threads:
                    thread.start()
                for thread in threads:
                    thread.join()
        return answers, caught

    job = millgrid.remote(client=client, fresh=True)(stay_busy).map([tmp_path])
    try:
        look_until(job, lambda process: str(tmp_path / "ready") in process.files)
        stacks = [process.python_stacks or "" for _ in range(looks) for process in job.ps()]
        # On an overloaded machine, any one look may run out of time.
        look_until(job, lambda process: "in stay_busy" in (process.python_stacks or ""))
    finally:
        (tmp_path / "finish").touch()

    assert job.results(60) == [({6765}, [])]
    assert job.tasks()[0].attempt == 1
    assert all(text.startswith(("Thread", "Current thread", "no stacks: ")) for text in stacks)


@pytest.fixture(scope="module")
def sandboxed(client: millgrid.DevClient, request: pytest.FixtureRequest) -> Iterator[millgrid.DevClient]:
    """Of a grid with a sandboxed worker. The parameter changes its capabilities, in the words of `setpriv`."""
    needs.SANDBOX.require()

    # Tasks run as other users, to whom the folders of pytest are closed.
    with tempfile.TemporaryDirectory(prefix="millgrid-dev-") as folder:
        Path(folder).chmod(0o711)
        grid = DevGrid(client.grid.program, Path(folder, "state"))
        start = [grid.program, "dev", "--sandbox", "--detach", "--state", str(grid.state)]
        options = ["--workers", "1", "--worker-cpus", "2", "--port-base", str(PORTS + 100)]
        try:
            subprocess.run(["setpriv", f"--bounding-set={request.param}", *start, *options], check=True)
            with millgrid.DevClient(grid) as sandboxed:
                yield sandboxed
        finally:
            grid.command("down")


@WITHOUT_PTRACE
def test_a_task_in_the_sandbox_has_stacks(sandboxed: millgrid.DevClient) -> None:
    check_stacks(sandboxed.submit(["python3", "-c", FORKING_SUBJECT]))


@WITHOUT_PTRACE
def test_a_process_that_hides_its_memory_is_listed_with_the_reason(sandboxed: millgrid.DevClient) -> None:
    script = f"import ctypes, time; ctypes.CDLL(None).prctl({PR_SET_DUMPABLE}, 0, 0, 0, 0); time.sleep(600)"
    job = sandboxed.submit(["python3", "-c", script])
    try:
        look_until(job, lambda process: "no stacks: the worker may not read" in (process.python_stacks or ""))
    finally:
        job.cancel()


@pytest.mark.parametrize("sandboxed", ["+sys_ptrace"], indirect=True)
def test_a_call_in_an_image_has_stacks_as_any_user(sandboxed: millgrid.DevClient) -> None:
    make_layout(sandboxed.grid.state / "s3/dev/python", ["a"])
    for user in "70:80", "0:0":
        check_kept_process(sandboxed, image="s3://dev/python:a", image_user=user)


def test_a_program_that_only_has_the_name_of_python_is_listed_with_the_reason(
    client: millgrid.DevClient, tmp_path: Path
) -> None:
    program = tmp_path / "python3.99"
    program.write_bytes(Path("/bin/sh").read_bytes())
    program.chmod(0o755)

    job = client.submit([str(program), "-c", "sleep 600; exit"])
    try:
        look_until(job, lambda process: (process.python_stacks or "").startswith("no stacks: can't read this Python"))
    finally:
        job.cancel()


def install_python(folder: Path, package: str) -> str:
    MICROMAMBA.require()
    create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix", str(folder), package]
    subprocess.run(create, check=True)
    return os.fspath(folder / "bin/python")


@pytest.mark.soak
@pytest.mark.parametrize("version", ["3.10", "3.11", "3.12", "3.13", "3.14"])
def test_each_supported_python_has_stacks(client: millgrid.DevClient, tmp_path: Path, version: str) -> None:
    python = install_python(tmp_path / "python", f"python={version}")
    check_stacks(client.submit([python, "-c", FORKING_SUBJECT]))


@pytest.mark.soak
def test_a_free_threaded_python_is_listed_without_stacks(client: millgrid.DevClient, tmp_path: Path) -> None:
    python = install_python(tmp_path / "python", "python-freethreading=3.14")
    job = client.submit([python, "-c", SUBJECT])
    try:
        look_until(job, lambda process: (process.python_stacks or "").startswith("no stacks: "))
    finally:
        job.cancel()
