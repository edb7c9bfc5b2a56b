"""`reuse=True` for functions. Each call returns a random stamp, which tells whether it ran again."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import millgrid
import pytest

SCRIPT = """
import dataclasses, enum, json, os, sys, typing, millgrid
sys.path.insert(0, "project")
import shipped
T = typing.TypeVar("T")
WORDS = {"a", "b", "c", "d"}
class Kind(enum.Enum):
    ONE = 1
@dataclasses.dataclass(frozen=True)
class Item:
    number: int
    tags: frozenset
    kind: Kind = Kind.ONE
def stamp(item: T, extra=None):
    assert isinstance(item, Item) and item.kind is Kind.ONE and "a" in WORDS and "p" in {"p", "q", "r"}
    return item, shipped.VALUE + open("data").read() + os.urandom(8).hex()
def show(results):
    for item, text in results:
        assert type(item) is Item
        print(json.dumps([item.number, text]), flush=True)
        if item.number == int(os.environ["DIE_AT"]):
            os.kill(os.getpid(), 9)
OPTIONS = dict(reuse=True, version=1, ship="project", requirements="requirements.txt", inputs=["data"])
items = [Item(int(word), frozenset("xyz")) for word in sys.argv[2:]]
remote = millgrid.remote(**OPTIONS)(stamp)
exec(sys.argv[1])
"""
MAP = "show(remote.map(items))"
Run = Callable[..., dict[int, str]]


@pytest.fixture
def run(client: millgrid.DevClient, tmp_path: Path) -> Run:
    """Runs the script in a new interpreter, and returns the stamps by item."""
    (tmp_path / "project").mkdir()
    files = {
        "run.py": SCRIPT,
        "project/shipped.py": "VALUE = ''",
        "requirements.txt": "# none\n",
        "data": str(tmp_path),
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)

    def run(code: str, *items: int, die_at: int = -1) -> dict[int, str]:
        env = {**os.environ, **client.grid.environment(), "DIE_AT": str(die_at), "PYTHONHASHSEED": "random"}
        command = [sys.executable, "-B", "run.py", code, *map(str, items)]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=200, check=False)
        assert done.returncode == (0 if die_at < 0 else -signal.SIGKILL), done.stderr
        return dict(map(json.loads, done.stdout.splitlines()))

    return run


def same(first: dict[int, str], second: dict[int, str]) -> list[int]:
    return [item for item in first if first[item] == second.get(item)]


def test_a_killed_script_goes_on_where_it_was(run: Run) -> None:
    code = "show(millgrid.Client().executor(max_workers=1, **OPTIONS).map(stamp, items))"
    first = run(code, *range(6), die_at=2)
    second = run(code, 9, *range(6))
    assert same(first, second) == [0, 1, 2]
    assert len(second) == 7


def test_every_edit_that_can_change_a_result_runs_it_again(run: Run, tmp_path: Path) -> None:
    stamps = {run(MAP, 1)[1], run(MAP, 0, 1)[1]}
    assert len(stamps) == 1

    edits = [
        ("run.py", "urandom(8)", "urandom(9)"),
        ("run.py", '"d"}', '"e"}'),
        ("run.py", "ONE = 1", "ONE = 2"),
        ("run.py", "version=1", "version=2"),
        ("project/shipped.py", "''", "'' * 2"),
        ("data", "test", "-"),
    ]
    for name, old, new in edits:
        (tmp_path / name).write_text((tmp_path / name).read_text().replace(old, new))
        stamp = run(MAP, 1)[1]
        assert stamp not in stamps, new
        stamps.add(stamp)


@pytest.mark.parametrize(
    "code",
    [
        "show(remote.map(items, [bytes(2 << 20)] * len(items), chunksize=2))",
        "show(millgrid.Client(store='s3://dev/own/').executor(**OPTIONS).map(stamp, items, chunksize=2))",
        "with millgrid.Client().flow('f') as flow:\n"
        "    first = flow.map(millgrid.remote(**OPTIONS)(lambda item: item), items, chunksize=2)\n"
        "    last = flow.submit(lambda got: [one for one in got if type(one[0]) is Item], flow.map(remote, first))\n"
        "show(last.result())",
    ],
    ids=["map", "executor", "flow"],
)
def test_appended_items_keep_the_full_chunks(run: Run, code: str) -> None:
    assert same(run(code, *range(3)), run(code, *range(5))) == [0, 1]


def test_steps_are_reused_at_other_positions_of_a_flow(client: millgrid.Client, tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("# none\n")
    remote = millgrid.remote(reuse=True, requirements=tmp_path / "requirements.txt")
    stamp = remote(lambda *values: (values, os.urandom(8)))

    def run_flow(*words: str) -> list[Any]:
        with client.flow("moved") as flow:
            steps = [flow.submit(stamp, flow.submit(str, word), flow.map(stamp, flow.map(str, "x"))) for word in words]
        return [step.result(120) for step in steps]

    (first,) = run_flow("a")
    inserted, moved = run_flow("b", "a")
    assert moved == first
    assert inserted[0][0] == "b"


def test_failures_and_results_that_the_grid_does_not_confirm_run_again(client: millgrid.Client, tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text("# none\n")
    remote = millgrid.remote(client=client, reuse=True, requirements=tmp_path / "requirements.txt")
    stamp = remote(lambda size: os.urandom(size))

    values = stamp.map([8, 9, 10, -1], chunksize=2).successful(120)
    again = stamp.map([8, 9, 10, -1], chunksize=2).successful(120)
    assert [one == other for one, other in zip(values, again, strict=True)] == [True, True, False]

    s3 = client._storage.client()

    def records() -> set[str]:
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket="dev")
        return {key for key in pages.search("Contents[].Key") if re.search("manifests/reuse/[0-9a-f]{64}$", key)}

    # One call's record is replaced by another's, as a faulty worker could.
    earlier = records()
    values = stamp.map([11, 12]).results(120)
    source, target = records() - earlier
    s3.put_object(Bucket="dev", Key=target, Body=s3.get_object(Bucket="dev", Key=source)["Body"].read())
    again = stamp.map([11, 12]).results(120)
    assert list(map(len, again)) == [11, 12]
    assert len(set(values) & set(again)) == 1


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({}, "whatever is installed"),
        ({"env": millgrid.Env.of("numpy>=2")}, "not pinned"),
        ({"env": millgrid.Env.of("numpy==2.*")}, "not pinned"),
        ({"image": "python:3", "chdir": "/shared"}, "no version"),
        ({"image": "python:3", "reuse": "row"}, "not a bool"),
    ],
)
def test_code_without_a_version_is_refused(client: millgrid.Client, options: dict[str, Any], words: str) -> None:
    with pytest.raises(millgrid.InvalidArgument, match=words):
        client.executor(**{"reuse": True, **options})


def test_a_path_of_a_file_that_is_not_sent_warns_once(
    client: millgrid.Client, tmp_path: Path, recwarn: pytest.WarningsRecorder
) -> None:
    (tmp_path / "project").mkdir()
    unsent, own, shipped = paths = [tmp_path / "unsent", tmp_path / "own", tmp_path / "project/requirements.txt"]
    for path in paths:
        path.write_text("# none\n")

    def warnings() -> list[str]:
        texts = [str(one.message) for one in recwarn if "won't notice" in str(one.message)]
        recwarn.clear()
        return texts

    options: Any = {"reuse": True, "ship": shipped.parent, "requirements": shipped, "hold": True}
    remote = millgrid.remote(client=client, inputs={"in": f"{tmp_path}/{{name}}"}, **options)(lambda name, path: 0)
    expected = f"`reuse` won't notice a change in `{unsent}`, because only its path is sent; name the file in `inputs`"

    remote.map(["own"] * 4, [own, str(shipped), tmp_path, tmp_path / "missing"]).cancel()
    assert warnings() == []
    remote.map(["own"] * 2, [unsent, str(unsent)]).cancel()
    assert warnings() == [expected]
    client.flow("never submitted").map(remote.partial(path=unsent), ["own"])
    assert warnings() == [expected]
    with client.executor(**options) as executor:
        executor.submit(str, unsent).cancel()
    assert warnings() == [expected]
