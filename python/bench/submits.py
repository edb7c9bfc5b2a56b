"""Compares the rates of two versions of the package, in alternating pairs: `python submits.py OLD NEW [PAIRS]`.

OLD and NEW are directories that contain the package `millgrid`. Both use one local grid. For each way of calling, it
prints the medians of the calls a second and of the client's processor time for a call, and of their ratios in a pair.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import millgrid

CALLS = 5_000
WARM_UP = 500

#: For each way: the calls a second, and the microseconds of processor time for each.
Figures = dict[str, tuple[float, float]]


def echo(value: int) -> int:
    return value


def load() -> None:
    pass


def measure(way: Callable[[range], list[int]]) -> tuple[float, float]:
    way(range(WARM_UP))
    begun, begun_cpu = time.perf_counter(), time.process_time()
    results = way(range(CALLS))
    seconds, cpu_seconds = time.perf_counter() - begun, time.process_time() - begun_cpu
    if results != list(range(CALLS)):
        sys.exit("a call had a wrong result")
    return CALLS / seconds, cpu_seconds / CALLS * 1e6


def submitting(submit: Callable[[int], millgrid.GridFuture[int]]) -> Callable[[range], list[int]]:
    return lambda numbers: [future.result() for future in list(map(submit, numbers))]


def turn() -> Figures:
    client = millgrid.Client()
    with_options = millgrid.remote(client=client, mem="100M", env={"RATE": "1"}, initializer=load)
    Path("project").mkdir(exist_ok=True)
    Path("project/data").touch()

    with client.executor() as plain, client.executor(ship="project") as shipping:
        return {
            "map": measure(lambda numbers: list(plain.map(echo, numbers))),
            "executor": measure(submitting(lambda number: plain.submit(echo, number))),
            "executor with ship": measure(submitting(lambda number: shipping.submit(echo, number))),
            "remote function": measure(submitting(millgrid.remote(client=client)(echo).submit)),
            "remote function with options": measure(submitting(with_options(echo).submit)),
        }


def compare(old: str, new: str, pair_count: int) -> None:
    turns: dict[str, list[Figures]] = {old: [], new: []}
    with millgrid.dev(workers=2, worker_cpus=1) as client, tempfile.TemporaryDirectory() as folder:
        for number in range(pair_count):
            for package in (new, old) if number % 2 else (old, new):
                variables = {**os.environ, **client.grid.environment(), "PYTHONPATH": os.path.abspath(package)}
                command = [sys.executable, os.path.abspath(__file__)]
                turns[package].append(json.loads(subprocess.check_output(command, env=variables, cwd=folder)))

    for way in turns[old][0]:
        words = []
        for position, unit in enumerate(("calls/s", "us of CPU")):
            olds, news = ([figures[way][position] for figures in turns[package]] for package in (old, new))
            ratio = statistics.median(after / before for before, after in zip(olds, news, strict=True))
            words.append(f"{statistics.median(olds):.0f} -> {statistics.median(news):.0f} {unit} (x{ratio:.2f})")
        print(f"{way}: {', '.join(words)}")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        compare(sys.argv[1], sys.argv[2], int(sys.argv[3]) if len(sys.argv) > 3 else 5)
    else:
        print(json.dumps(turn()))
