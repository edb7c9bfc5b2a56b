"""Finding out why a job is slow: what its processes do, where its time went, and the size that it needs."""

from __future__ import annotations

import os
import socket
import sys
import threading
import time
from collections.abc import Callable

import millgrid
import pytest
from conftest import PORTS


def look_until(
    job: millgrid.Job, is_wanted: Callable[[millgrid.TaskProcess], bool], index: int | None = None
) -> millgrid.TaskProcess:
    """The first process of a job's task that meets a condition."""
    deadline = time.monotonic() + 60
    seen: object = None
    while time.monotonic() < deadline:
        try:
            seen = processes = job.ps(index)
        except millgrid.Refused as error:
            seen, processes = error, []
        for process in filter(is_wanted, processes):
            return process
        time.sleep(0.1)
    raise AssertionError(seen)


def test_a_deadlock_of_two_threads_shows_in_their_stacks(client: millgrid.DevClient) -> None:
    def deadlock(_: int) -> None:
        accounts, ledger, both = threading.Lock(), threading.Lock(), threading.Barrier(2)

        def audit() -> None:
            with ledger:
                both.wait()
                accounts.acquire()

        def transfer() -> None:
            with accounts:
                both.wait()
                ledger.acquire()

        threading.Thread(target=audit).start()
        transfer()

    def is_deadlocked(process: millgrid.TaskProcess) -> bool:
        threads = (process.python_stacks or "").split("(most recent call first):\n")[1:]
        innermost = {stack.splitlines()[0].split()[-1] for stack in threads}
        return innermost == {"audit", "transfer"} and "2 threads waiting" in process.activities[0]

    job = millgrid.remote(client=client)(deadlock).map([0])
    try:
        assert "futex" in look_until(job, is_deadlocked).activities[0]
    finally:
        job.cancel()


def test_a_read_from_a_silent_socket_names_the_peer_and_goes_on(client: millgrid.DevClient) -> None:
    def fetch_answer(port: int) -> bytes:
        with socket.create_connection(("127.0.0.1", port)) as connection:
            return connection.recv(10)

    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        job = millgrid.remote(client=client)(fetch_answer).map([port])
        process = look_until(job, lambda process: "in recv on tcp" in process.activities[0])

        assert f"-> 127.0.0.1:{port} (established)" in process.activities[0]
        assert any(f"-> 127.0.0.1:{port}" in connection for connection in process.connections)
        assert "in fetch_answer" in (process.python_stacks or "")

        with server.accept()[0] as connection:
            connection.sendall(b"late")
            assert job.results(60) == [b"late"]
    assert "most recent call" not in "".join(job.logs())


def test_the_awaited_socket_has_its_peer_among_two_thousand_open_files(client: millgrid.DevClient) -> None:
    def fetch_among_files(port: int) -> bytes:
        import resource

        most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        for _ in range(2000):
            os.open(os.devnull, os.O_RDONLY)
        with socket.create_connection(("127.0.0.1", port)) as connection:
            return connection.recv(10)

    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        job = millgrid.remote(client=client, fresh=True)(fetch_among_files).map([port])
        try:
            process = look_until(job, lambda process: "in recv on" in process.activities[0])
        finally:
            job.cancel()

    assert f"-> 127.0.0.1:{port} (established)" in process.activities[0]
    assert any(f"-> 127.0.0.1:{port}" in connection for connection in process.connections)


def test_busy_loops_that_wait_for_a_cpu_get_no_advice_to_shrink() -> None:
    # On one core, the task's two loops fare as on an overloaded machine.
    script = """import os, sys
os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
os.fork()
while not os.path.exists(sys.argv[1]): pass"""

    def cpu_points(job: millgrid.Job) -> int:
        return sum(point.metric == "cpus" for point in job.usage())

    with millgrid.dev(workers=1, worker_cpus=2, port_base=PORTS + 100) as client:
        finish = client.grid.state / "finish"
        job = client.submit([sys.executable, "-c", script, str(finish)], cpus=2)
        look_until(job, lambda process: process.parent_pid is not None)
        sampled = cpu_points(job)
        look_until(job, lambda _: cpu_points(job) >= sampled + 2)
        finish.touch()
        size = job.wait(60).size()

    assert size is not None and size.used_cpus is not None
    assert size.used_cpus <= 1.1
    assert size.advised_cpus is None


def test_a_job_and_its_group_get_the_same_size(client: millgrid.DevClient) -> None:
    job = client.submit(["sleep", "1"], mem="2304M", labels={"step": "nap"}).wait(60)
    size, split = job.size(), job.time_split()

    assert size is not None and split is not None
    assert (size.tasks, size.asked_cpus, size.advised_cpus, size.advised_memory_mib) == (1, 1, None, 1792)
    assert client.sizes("label:step", labels={"step": "nap"}) == {"nap": [size]}
    assert split.running_seconds == job.tasks()[0].seconds
    assert split.image_seconds == 0


def test_an_unknown_grouping_is_refused(client: millgrid.DevClient) -> None:
    with pytest.raises(ValueError, match="label:KEY"):
        client.sizes("colour")


def test_hints_about_a_task_name_python_calls(client: millgrid.DevClient) -> None:
    job = client.submit(["true"], array=2, hold=True)
    mistakes: list[tuple[Callable[[], object], str]] = [
        (job.ps, "`job.ps(INDEX)`"),
        (job.usage, "`job.usage(INDEX)`"),
        (lambda: job.ps(0), "`job.explain()`"),
        (lambda: job.ps(9), "`job.tasks()`"),
        (lambda: job.usage(9), "`job.tasks()`"),
        (millgrid.Job(client, job.id + 10**6).info, "`client.jobs(all=True)`"),
    ]
    for mistake, call in mistakes:
        with pytest.raises(millgrid.Refused) as raised:
            mistake()
        assert call in raised.value.hint
    job.cancel()
