"""A state is loaded once for each slot, or the user is told once why not. `state_cases.py` has the cases."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import millgrid
import pytest
from conftest import PORTS
from millgrid._api._dev import DevGrid
from millgrid._connection.program import find_program


@pytest.fixture(scope="module")
def grid(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevGrid]:
    """One worker with two slots, so that calls in sequence have one process."""
    grid = DevGrid(find_program(), tmp_path_factory.mktemp("state"))
    folders = Path(sys.executable).parent, Path(sys.executable).resolve().parent
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PATH", ":".join([*map(str, folders), os.environ["PATH"]]))
            grid.command("--detach", "--workers=1", "--worker-cpus=2", "--gpus=2", f"--port-base={PORTS + 100}")
        yield grid
    finally:
        grid.command("down")


@pytest.mark.parametrize(
    ("case", "reason"),
    [
        ("executors", ""),
        ("maps_and_flows", ""),
        ("shipped_modules", ""),
        ("replaced_inputs", ""),
        ("failed_initializers", ""),
        ("coroutines", ""),
        ("cards", ""),
        ("evictions", "another task needed"),
        ("children", "a child process"),
        ("written_files", "wrote `index`"),
        ("cached_paths", "wrote `download`"),
        ("changing_globals", ""),
        ("filled_in_place", ""),
        ("notebook_cells", ""),
        ("reached_caches", ""),
        ("keyed_caches", ""),
        ("deletions", ""),
        ("config_modules", ""),
        ("changing_initializers", "the initializer, its arguments or a global"),
        ("edited_modules", "has changed"),
        ("paths_into_caches", ""),
        ("flagged_files", "wrote `download`"),
        ("leaks", "its memory grows"),
        pytest.param("editable_projects", "", marks=pytest.mark.soak),
    ],
)
def test_the_state_stays_or_one_warning_says_why(grid: DevGrid, tmp_path: Path, case: str, reason: str) -> None:
    command = [sys.executable, str(Path(__file__).with_name("state_cases.py")), case]
    environment = {**os.environ, **grid.environment()}
    ended = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300)

    assert ended.returncode == 0, ended.stderr
    assert ended.stderr.count("can't be kept") == bool(reason), ended.stderr
    assert reason in ended.stderr


def test_an_inline_initializer_runs_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("millgrid._connection._default.is_inline", lambda: True)
    loaded: list[int] = []
    function = millgrid.remote(initializer=loaded.append, initargs=(7,))(lambda _: loaded)

    assert function.map(range(2)).results() == [[7], [7]]
    assert function.submit(0).result() == [7]


def test_an_inline_initializer_runs_again_after_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("millgrid._connection._default.is_inline", lambda: True)
    cells: dict[str, Any] = {"__name__": "__main__", "os": os, "threading": threading, "STATE": {}, "RATE": 1}
    exec("def load(): STATE.update(lock=threading.Lock(), model=(RATE, os.urandom(8)))", cells)
    function = millgrid.remote(initializer=cells["load"])(lambda: cells["STATE"]["model"])

    assert function.submit().result() == function.submit().result()
    cells["RATE"] = 2
    assert function.submit().result()[0] == 2
