"""Both clients say why a worker would build another environment than the user has."""

from __future__ import annotations

import os
import subprocess
import warnings
from pathlib import Path
from typing import Any

import millgrid
import pytest

PROJECT = "[project]\nname = 'a'\n"
POETRY = "[tool.poetry.dependencies]\nsix = '*'\n"
WORKSPACE = "[tool.uv.workspace]\nmembers = ['./a*']\n"
MEMBER = {"pyproject.toml": PROJECT, "../uv.lock": ""}
FINE = "six  # ../no\n-e .[x]\n-r r.txt\n-f https://127.0.0.1/\nb @ git+ssh://git@127.0.0.1/b@v1\n--require-hashes"


@pytest.mark.parametrize(
    ("option", "files", "is_refused", "words"),
    [
        ("uv", {"pyproject.toml": POETRY}, True, "Poetry"),
        ("uv", {"pyproject.toml": PROJECT + "dynamic = ['dependencies']\n" + POETRY}, False, ""),
        ("uv", {"pyproject.toml": PROJECT, "poetry.lock": ""}, False, "doesn't read `poetry.lock`"),
        ("uv", {"pyproject.toml": "[tool.black]"}, False, "installs nothing"),
        ("uv", {"pyproject.toml": PROJECT + "[tool.uv.sources]\nb.path = '../b'"}, False, "`../b`"),
        ("uv", {**MEMBER, "../pyproject.toml": WORKSPACE}, True, "uv workspace"),
        ("uv", {**MEMBER, "../pyproject.toml": WORKSPACE + "exclude = ['app']"}, False, ""),
        ("requirements=r.txt", {"r.txt": "\ufeff-r base.txt", "base.txt": "-e ../lib"}, True, "`../lib`"),
        ("requirements=../r.txt", {"../r.txt": "-r base.txt", "../base.txt": ""}, True, "`base.txt`"),
        ("requirements=r.txt", {"r.txt": "../lib ; sys_platform == 'darwin'"}, False, "`../lib`"),
        ("requirements=r.txt", {"r.txt": "-f ../wheels\n-e ../lib"}, True, "`../lib`"),
        ("requirements=r.txt", {"r.txt": "-e /opt/lib"}, False, "`/opt/lib`"),
        ("requirements=r.txt", {"r.txt": FINE}, False, ""),
        ("conda=e.yml", {"e.yml": "prefix: /a\ndependencies:\n- pip:\n  - -e ../lib"}, True, "`../lib`"),
        ("pixi", {"pyproject.toml": PROJECT}, True, "no `pixi.toml`"),
        ("pixi", {"pixi.toml": "[pypi-dependencies]\nb.path = '../b'"}, False, "`../b`"),
    ],
)
def test_a_difference_is_named_at_the_submit(
    client: millgrid.DevClient, tmp_path: Path, option: str, files: dict[str, str], is_refused: bool, words: str
) -> None:
    (project := tmp_path / "app").mkdir()
    for name, text in files.items():
        (project / name).write_text(text)
    name, _, file = option.partition("=")
    options: Any = {name: project / file if file else True}
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        try:
            client.submit(["true"], ship=project, hold=True, **options).cancel()
            refused, said = False, "".join(str(one.message) for one in caught if one.category is UserWarning)
        except millgrid.InvalidArgument as error:
            refused, said = True, str(error)
    assert (refused, bool(said)) == (is_refused, bool(words)) and words in said

    command = [client.grid.program, "submit", "--plan", "--ship", ".", f"--{option}", "--", "true"]
    variables = {**os.environ, **client.grid.environment()}
    ended = subprocess.run(command, capture_output=True, text=True, cwd=project, env=variables, check=False)
    assert ended.returncode == (2 if is_refused else 0), ended.stderr
    assert words in ended.stderr if words else "workers" not in ended.stderr
