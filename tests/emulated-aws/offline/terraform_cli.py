"""Terraform with the real AWS provider, which calls the emulated account."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from emulator import IMAGE, REGION, REPOSITORY, offerings, provider

ROOT = REPOSITORY / "terraform"
AUTHORITY = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
# No command here has much to do: what takes longer hangs.
PATIENCE = 1500

Terraform = Callable[..., str]


@pytest.fixture(scope="session")
def terraform(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terraform]:
    """Runs Terraform in a directory below `ROOT`, and returns its output. It works on a copy of the sources."""
    program = shutil.which("terraform") or ""
    if not program or provider.program() is None:
        pytest.skip("terraform or its AWS provider isn't installed")
    home = tmp_path_factory.mktemp("terraform")
    shutil.copytree(ROOT, home / "terraform", ignore=shutil.ignore_patterns(".terraform*", "*.tfstate*"))
    (home / "terraform/tests/mocks/offerings.tfmock.hcl").write_text(offerings_mock())
    with provider.running(provider.install(home) | provider.ON_LOOPBACK) as variables:

        def run(folder: Path, *arguments: str, succeeds: bool = True, **more: str) -> str:
            place = {"cwd": home / folder.relative_to(REPOSITORY), "env": {**os.environ, **variables, **more}}
            ended = subprocess.run([program, *arguments], capture_output=True, text=True, timeout=PATIENCE, **place)
            assert (ended.returncode == 0) == succeeds, ended.stdout + ended.stderr
            return ended.stdout if succeeds else ended.stdout + ended.stderr

        yield run


def offerings_mock() -> str:
    """The real offerings of the instance types that the sources name. A mock can't apply the caller's filter."""
    sources = "".join(path.read_text() for pattern in ["*.tf", "*.tftest.hcl"] for path in ROOT.rglob(pattern))
    named = set(sources.split('"'))
    rows = [(name, zone) for zone, offered in offerings.by_zone(REGION).items() for name in sorted(offered & named)]
    types, zones = map(json.dumps, zip(*rows, strict=True))
    defaults = f"{{ instance_types = {types}, locations = {zones} }}"
    return f'mock_data "aws_ec2_instance_type_offerings" {{\n  defaults = {defaults}\n}}\n'


class Root:
    """The root module or an example, with its own state and inputs."""

    def __init__(self, terraform: Terraform, name: str, home: Path, inputs: dict[str, Any]) -> None:
        self.terraform, self.folder, self.home, self.state = terraform, ROOT / name, home, home / "state.json"
        (home / "ca.pem").write_text(AUTHORITY)
        values = home / "inputs.tfvars.json"
        values.write_text(json.dumps({"image": IMAGE, "authority_file": str(home / "ca.pem"), **inputs}))
        self._given = ["-no-color", "-input=false", f"-state={self.state}", f"-var-file={values}"]
        terraform(self.folder, "init", "-backend=false", "-no-color")

    def run(self, command: str, *arguments: str, succeeds: bool = True) -> str:
        """Runs `plan`, `apply` or `destroy`."""
        approval = [] if command == "plan" else ["-auto-approve"]
        return self.terraform(self.folder, command, *approval, *self._given, *arguments, succeeds=succeeds)

    def facts(self, *arguments: str) -> dict[str, Any]:
        """The output `facts` of a plan."""
        self.run("plan", f"-out={self.home}/plan", *arguments)
        plan = json.loads(self.terraform(self.folder, "show", "-json", f"{self.home}/plan"))
        return dict(plan["planned_values"]["outputs"]["facts"]["value"])

    def refusal(self, *arguments: str) -> str:
        """The output of a plan that must fail, on one line."""
        return " ".join(self.run("plan", *arguments, succeeds=False).split())

    def read_state(self) -> list[dict[str, Any]]:
        return list(json.loads(self.state.read_text())["resources"])
