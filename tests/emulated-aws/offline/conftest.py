"""Terraform with a stand-in for the AWS provider."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3] / "terraform"
# No command here has much to do: what takes longer hangs.
PATIENCE = 120

Terraform = Callable[..., str]


@pytest.fixture(scope="session")
def terraform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terraform]:
    """Runs terraform in a folder; what it says. Nothing is written there."""
    program, bindings = shutil.which("terraform"), os.environ.get("MILLGRID_AWS_BINDINGS")
    if program is None or bindings is None:
        pytest.skip("terraform isn't installed, or the schema of the AWS provider isn't there")
    import provider
    import schema

    home = tmp_path_factory.mktemp("terraform")
    schemas = schema.read(Path(bindings), list(schema.types(ROOT)))
    server, reattach = provider.serve(schemas, home / "provider")
    settings = home / "settings"
    settings.touch()
    surroundings = {
        **os.environ,
        "CHECKPOINT_DISABLE": "1",
        # Its processes are short: they end before they need their memory back.
        "GOGC": "800",
        "TF_CLI_CONFIG_FILE": str(settings),
        "TF_IN_AUTOMATION": "1",
        "TF_REATTACH_PROVIDERS": reattach,
    }

    def run(folder: Path, *arguments: str, succeeds: bool = True, **more: str) -> str:
        own = {"TF_DATA_DIR": str(home / str(folder.relative_to(ROOT)).replace("/", "-")), **more}
        command = [program, *arguments]
        environment = {**surroundings, **own}
        ended = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False
        )
        assert (ended.returncode == 0) == succeeds, ended.stdout + ended.stderr
        return ended.stdout

    yield run
    server.stop(None)
