"""Children that a program with a client forks."""

from __future__ import annotations

import os
import subprocess
import sys

import millgrid

PROGRAM = """
import os, time, traceback, millgrid

client = millgrid.Client()

def in_child(use):
    if (child := os.fork()) == 0:
        try:
            use()
            print("works", flush=True)
        except millgrid.ConfigurationError as error:
            print("spawn" if "spawn" in str(error) else error, flush=True)
        except BaseException:
            traceback.print_exc()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def call():
    with millgrid.Client().executor() as executor:
        executor.submit(abs, 1).result(60)

job = client.submit(["true"]).wait(60)
in_child(lambda: job.wait(60))

held = client.submit(["sh", "-c", "echo begun; sleep 600"])
lines = held.logs(follow=True)
next(lines)
for use in (client.queues, lambda: held.wait(60), call, client.close):
    in_child(use)

held.cancel()
list(lines)
in_child(call)

remote = millgrid.remote(client=client)(abs)
for _ in range(2):
    remote.submit(1).result(60)
    # The sender may close its subscription just after the result has come.
    while remote._executor()._watch.open():
        time.sleep(0.01)
    in_child(lambda: remote.submit(2).result(60))
"""


def test_a_child_works_unless_the_parent_was_waiting_and_then_names_spawn(client: millgrid.DevClient) -> None:
    environment = {**os.environ, **client.grid.environment()}
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM], env=environment, capture_output=True, text=True, timeout=120
    )

    assert ended.stdout.split() == ["works", *["spawn"] * 3, *["works"] * 4], ended.stderr
    assert ended.returncode == 0, ended.stderr
