"""A call ends when it returns, whatever it leaves behind, and loses nothing that it wrote."""

from __future__ import annotations

import gzip
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import millgrid
import pytest
from calls import evaluate
from forkserver import ForkServer

#: Runs code in a call, waits for its task to succeed, and returns its log.
Run = Callable[[str], str]

IMPORTS = "import atexit, concurrent.futures as cf, gzip, multiprocessing, signal, subprocess, sys, threading\n"
LEFT_BEHIND = {
    "joblib": "import joblib; joblib.Parallel(n_jobs=2)(joblib.delayed(abs)(n) for n in range(4))",
    "an idle executor": "sys.kept = cf.ProcessPoolExecutor(2); sys.kept.submit(int).result()",
    "a busy executor": "sys.kept = cf.ProcessPoolExecutor(1); sys.kept.submit(signal.pause)",
    "a busy thread pool": "sys.kept = cf.ThreadPoolExecutor(); sys.kept.submit(threading.Event().wait)",
    "a pool": "sys.kept = multiprocessing.Pool(2); sys.kept.apply_async(signal.pause)",
    "a process": "multiprocessing.Process(target=signal.pause).start()",
    "a thread": "threading.Thread(target=threading.Event().wait).start()",
    "a slow exit handler": "atexit.register(threading.Event().wait)",
    "a child that holds stdout": "subprocess.Popen(['sleep', '600'])",
}


@pytest.fixture(params=["plain", "forked"])
def run(request: pytest.FixtureRequest, client: millgrid.DevClient, tmp_path: Path) -> Run:
    def plain(code: str) -> str:
        # No fork server has this environment yet, so the worker starts an interpreter.
        remote = millgrid.remote(client=client, env={"TEST": str(tmp_path)}, time="60s")(evaluate)
        job = remote.map([IMPORTS + code], ["7"])
        assert job.results(90) == [7]
        return "".join(client.job(job.id).wait(60).raise_for_status().logs(stream="stderr"))

    def forked(code: str) -> str:
        with closing(ForkServer(tmp_path)) as server:
            answer = server.call(evaluate, IMPORTS + code, "7")
        assert (answer.value, answer.exit_code) == (7, 0), answer.said
        return answer.said

    return plain if request.param == "plain" else forked


@pytest.mark.parametrize("name", LEFT_BEHIND)
def test_a_task_ends_and_its_quick_exit_handlers_run(run: Run, name: str) -> None:
    assert "handled\n" in run(f"atexit.register(print, 'handled'); {LEFT_BEHIND[name]}")


def test_open_files_are_flushed(run: Run, tmp_path: Path) -> None:
    run(f"""
sys.kept = open('{tmp_path}/text', 'w'), gzip.open('{tmp_path}/packed', 'wt')
for file in sys.kept:
    file.write('call, ')
    atexit.register(file.write, 'handler')
""")
    assert (tmp_path / "text").read_bytes() == gzip.decompress((tmp_path / "packed").read_bytes()) == b"call, handler"


def test_an_exit_handler_that_ignores_interrupts_is_abandoned(run: Run, tmp_path: Path) -> None:
    run(f"""
sys.kept = open('{tmp_path}/text', 'w')
sys.kept.write('call')
atexit.register(lambda: (signal.signal(signal.SIGALRM, signal.SIG_IGN), threading.Event().wait()))
""")
    assert (tmp_path / "text").read_text() == "call"


def test_the_log_has_what_a_call_and_its_child_printed_before_they_were_stopped(client: millgrid.DevClient) -> None:
    child = [sys.executable, "-c", "import os; print('child', end=''); os.kill(os.getppid(), 15); os._exit(0)"]
    calls = millgrid.remote(client=client)(evaluate).map([f"{IMPORTS}print('call'); subprocess.run({child})"], ["7"])
    job = client.job(calls.id).wait(60)
    assert job.state == "failed"
    assert "".join(job.logs(stream="stderr")).split() == ["call", "child"]
