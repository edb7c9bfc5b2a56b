"""A shortcut never changes a result: `random_calls.py` compares random work with a plain model."""

from __future__ import annotations

import inspect
import os
import subprocess
import sys
from pathlib import Path

import millgrid
import pytest
from random_lab import EXEMPT_OPTIONS, IN_OPTIONS, Lab, Setup

#: The first seed of the long run.
FIRST_SEED = int(os.environ.get("MILLGRID_TEST_SEED", "100"))


def run(client: millgrid.DevClient, folder: Path, *arguments: object) -> None:
    command = [sys.executable, str(Path(__file__).with_name("random_calls.py")), *map(str, arguments)]
    environment = {**os.environ, **client.grid.environment()}
    ended = subprocess.run(command, cwd=folder, env=environment, stderr=subprocess.PIPE, text=True, timeout=800)
    assert ended.returncode == 0, ended.stderr


def test_every_result_is_the_models(client: millgrid.DevClient, tmp_path: Path) -> None:
    run(client, tmp_path, 2, 24)


def test_every_option_is_a_subject_or_exempt(
    client: millgrid.DevClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    setup = Setup(("project file", "own output", "scratch file", *IN_OPTIONS), "open", reuses=True)
    tried = set(Lab(client).call_options(setup, print))
    exempt = {name for names in EXEMPT_OPTIONS.values() for name in names.split()}

    parameters = [
        one for way in (millgrid.remote, client.executor) for one in inspect.signature(way).parameters.values()
    ]
    options = {*millgrid.CallOptions.__annotations__, *(one.name for one in parameters if one.kind == one.KEYWORD_ONLY)}

    assert options - tried == exempt


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 8))
def test_every_result_of_a_long_run_is_the_models(client: millgrid.DevClient, tmp_path: Path, seed: int) -> None:
    run(client, tmp_path, seed, 480, "wheels")
