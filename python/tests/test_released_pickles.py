"""Plain `pickle` loads what released packages have written, although it names private modules that have moved."""

from __future__ import annotations

import base64
import importlib
import json
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import millgrid
import pytest
from millgrid._base.aliases import ALIASES

#: What `released_pickles.py` has recorded with each release.
RELEASED = Path(__file__).with_name("released")
each_release = pytest.mark.parametrize("release", ["0.5.0", "0.6.0", "0.7.0"])


def load(release: str, name: str) -> Any:
    pickles = json.loads((RELEASED / f"{release}.json").read_text())
    return pickle.loads(base64.b64decode(pickles[name]))


@each_release
def test_public_names_load_as_themselves(release: str) -> None:
    public = load(release, "public")

    assert len(public) > 50
    for name, one in public.items():
        assert one is getattr(millgrid, name), name


@each_release
def test_jobs_load_with_a_client_of_the_chosen_grid(
    release: str, client: millgrid.DevClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable, value in client.grid.environment().items():
        monkeypatch.setenv(variable, value)

    jobs = [load(release, name) for name in ("job", "calls", "step")]

    assert [(type(job), job.id) for job in jobs] == [(millgrid.Job, 1), (millgrid.Calls, 2), (millgrid.Job, 3)]
    assert {job._client.settings.endpoints for job in jobs} == {client.settings.endpoints}
    assert load(release, "failure").message.startswith("job 1")


@each_release
def test_functions_and_records_load_with_their_content(release: str) -> None:
    function = load(release, "function")

    assert function(4) == 2
    assert function.options == {"cpus": 2, "env": millgrid.Env.venv("/opt/venv")}
    assert load(release, "outcome").get() == 2
    # `repr` reads every field, including those that the release didn't have.
    assert "name='failing'" in repr(load(release, "info"))
    assert load(release, "tasks")[0].exit_code == 3
    assert load(release, "queue").name == "default"


def test_every_alias_is_the_very_object_that_it_stands_for() -> None:
    for alias, home in ALIASES.items():
        path, _, name = alias.partition(":")
        released = importlib.import_module(f"millgrid.{path}")
        current = importlib.import_module(f"millgrid.{home}")

        assert getattr(released, name) is getattr(current, name) if name else released is current, alias
        assert current.__spec__ is not None
        assert current.__spec__.name == f"millgrid.{home}"


def test_importing_the_package_loads_no_alias() -> None:
    code = "import sys, millgrid; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60).split()

    assert not {f"millgrid.{alias}" for alias in ALIASES} & set(loaded)
