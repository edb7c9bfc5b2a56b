"""Whole grids: the root and the examples are applied and destroyed, with made-up answers in place of AWS's."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from conftest import ROOT, Terraform

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

AUTHORITY = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
# EC2's own bound of user data.
MOST_BYTES = 16 << 10
BUS = "arn:aws:events:eu-central-1:123456789012:event-bus/default"
# What each asks for, beside image and authority.
GRIDS: dict[str, dict[str, Any]] = {
    ".": {"region": "eu-central-1"},
    "examples/production": {"emails": ["ops@example.org"], "event_bus_arn": BUS},
    "examples/several-pools": {"image_arm64": "ami-0123456789abcdef1"},
}
# These have little that the others haven't: a plan is enough.
PLANNED: dict[str, dict[str, Any]] = {
    "examples/minimal": {},
    "examples/existing-vpc": {
        "vpc_id": "vpc-0123456789abcdef0",
        "subnets": {"eu-central-1a": "subnet-01", "eu-central-1b": "subnet-02"},
        "zone_id": "Z0123456789",
    },
}


class Grid:
    """A grid, with a state and inputs of its own."""

    def __init__(self, terraform: Terraform, name: str, home: Path) -> None:
        self.folder, self.state, self.plan = ROOT / name, home / "state.json", home / "plan.json"
        self.terraform = terraform
        (home / "ca.pem").write_text(AUTHORITY)
        inputs = {"image": "ami-0123456789abcdef0", "authority_file": str(home / "ca.pem"), **(GRIDS | PLANNED)[name]}
        values = home / "inputs.tfvars.json"
        values.write_text(json.dumps(inputs))
        self.given = ["-no-color", "-input=false", f"-state={self.state}", f"-var-file={values}"]
        terraform(self.folder, "init", "-backend=false", "-no-color")

    def apply(self) -> Grid:
        self.terraform(self.folder, "apply", "-auto-approve", *self.given)
        return self

    def resources(self, kind: str) -> list[dict[str, Any]]:
        found = json.loads(self.state.read_text())["resources"]
        return [one["attributes"] for each in found if each["type"] == kind for one in each["instances"]]

    def told(self) -> Iterator[dict[str, Any]]:
        """What machines are told."""
        for template in self.resources("aws_launch_template"):
            text = base64.b64decode(template["user_data"]).decode()
            assert len(text) <= MOST_BYTES and "PRIVATE KEY" not in text
            yield tomllib.loads(text)


@pytest.fixture(scope="module")
def grids(terraform: Terraform, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Grid]:
    return {name: Grid(terraform, name, tmp_path_factory.mktemp("grid")).apply() for name in GRIDS}


@pytest.fixture(params=GRIDS)
def grid(request: pytest.FixtureRequest, grids: dict[str, Grid]) -> Grid:
    return grids[request.param]


@pytest.mark.parametrize("name", PLANNED)
def test_the_example_can_be_planned(terraform: Terraform, name: str, tmp_path: Path) -> None:
    grid = Grid(terraform, name, tmp_path)
    assert "0 to change, 0 to destroy" in terraform(grid.folder, "plan", *grid.given)


def keys_of(program: str) -> set[str]:
    """The keys of a program's configuration, as docs/reference/configuration.md has them."""
    text = (ROOT.parent / "docs/reference/configuration.md").read_text()
    _, _, table = text.partition(f"| key of `{program}` |")
    rows, _, _ = table.partition("\n\n")
    return set(re.findall(r"^\| `(\w+)` \|", rows, re.M))


def test_machines_are_told_what_they_understand(grid: Grid) -> None:
    roles = []
    for told in grid.told():
        roles.append(told["role"])
        program = f"millgrid-{told['role']}"
        known = keys_of(program) | {"worker": {"labels"}, "coordinator": {"aws_role"}}[told["role"]]
        assert known > set(told["config"]), f"{program} doesn't know {set(told['config']) - known}"
        assert set(told) <= {"role", "volume", "scratch", "efs", "files", "secrets", "config"}
        named = {Path(value).name for value in told["config"].values() if str(value).startswith("/etc/millgrid/")}
        assert named <= {*told["files"], *told.get("secrets", {})}, "each file that is named is written"
    assert roles.count("coordinator") == 3 and "worker" in roles


def test_the_load_balancer_names_callers_and_no_machine_can(grid: Grid) -> None:
    (balancer,), (targets,) = grid.resources("aws_lb"), grid.resources("aws_lb_target_group")
    assert targets["proxy_protocol_v2"]
    subnets = {one["id"]: ip_network(one["cidr_block"]) for one in grid.resources("aws_subnet")}
    believed = {subnets.pop(one) for one in balancer["subnets"]}
    for told in grid.told():
        if told["role"] == "coordinator":
            assert set(map(ip_network, told["config"]["proxy_subnets"].split(","))) == believed
    assert not any(one.overlaps(other) for one in believed for other in subnets.values())
    for group in grid.resources("aws_autoscaling_group"):
        assert not set(group["vpc_zone_identifier"] or ()) & set(balancer["subnets"])


@pytest.mark.parametrize("name, count", [(".", 0), ("examples/production", 3)])
def test_coordinators_send_events_where_a_bus_is_named(grids: dict[str, Grid], name: str, count: int) -> None:
    assert [told["config"].get("event_bus") for told in grids[name].told()].count(BUS) == count
    policies = [json.loads(one["policy"])["Statement"] for one in grids[name].resources("aws_iam_role_policy")]
    rights = [one["Resource"] for policy in policies for one in policy if "events:PutEvents" in one["Action"]]
    assert rights == [[BUS]] * count


@pytest.mark.parametrize("name, is_asked", [(".", False), ("examples/production", True)])
def test_traces_and_task_logs_come_with_their_rights(grids: dict[str, Grid], name: str, is_asked: bool) -> None:
    policies = "".join(one["policy"] for one in grids[name].resources("aws_iam_role_policy"))
    assert ("xray:PutTraceSegments" in policies, "/tasks/cpu" in policies) == (is_asked, is_asked)
    for told in grids[name].told():
        assert ({"coordinator": "trace_endpoint", "worker": "task_log_group"}[told["role"]] in told["config"]) == is_asked
        if "trace_endpoint" in told["config"]:
            receiver = json.loads(told["files"]["cloudwatch.json"])["traces"]["traces_collected"]["otlp"]
            assert told["config"]["trace_endpoint"] == f"http://{receiver['http_endpoint']}/v1/traces"


def test_a_pool_requires_the_sandbox_or_turns_it_off(grids: dict[str, Grid]) -> None:
    modes = [{told["config"].get("sandbox") for told in grid.told()} - {None} for grid in grids.values()]
    assert modes == [{"auto"}, {"required"}, {"auto", "off"}]


def test_with_folders_of_owners_no_worker_reaches_data_by_its_own_role(grids: dict[str, Grid]) -> None:
    grid = grids["examples/production"]
    config = next(told["config"] for told in grid.told() if told["role"] == "coordinator")
    assert re.fullmatch(r"s3://[^/]+/jobs/\{owner\}/,s3://example-results/\{queue\}/", config["data_write"])
    assert [role["labels"] for role in config["aws_role"]] == [{"data": "clinical"}]
    policies = {one["name"]: json.loads(one["policy"])["Statement"] for one in grid.resources("aws_iam_role_policy")}

    def reached(policy: str, action: str) -> list[str]:
        return [resource for one in policies[policy] if action in one["Action"] for resource in one["Resource"]]

    assert reached("coordinator", "sts:AssumeRole") == [config["data_role"]]
    assert {"/grid/" in one for one in reached("worker", "s3:GetObject")} == {True}
    assert {"/grid/" in one for one in reached("data", "s3:GetObject")} == {False}


def test_the_size_of_pools_is_the_grids_to_say(grid: Grid) -> None:
    state = json.loads(grid.state.read_text())
    pools = 0
    for resource in state["resources"]:
        for instance in resource["instances"]:
            if resource["type"] == "aws_autoscaling_group" and instance["attributes"]["min_size"] == 0:
                instance["attributes"]["desired_capacity"] = 7
                pools += 1
    assert pools
    grid.state.write_text(json.dumps(state))
    planned = grid.plan.with_suffix(".plan")
    assert "No changes" in grid.terraform(grid.folder, "plan", f"-out={planned}", *grid.given)
    grid.plan.write_text(grid.terraform(grid.folder, "show", "-json", str(planned)))


def test_checkov_finds_nothing(grids: dict[str, Grid]) -> None:
    # With the sources it finds the exceptions, each of which is argued where it is made.
    command = [sys.executable, "-m", "checkov.main", "--framework", "terraform_plan", "--skip-download", "--compact"]
    command += ["--quiet", "--repo-root-for-plan-enrichment", str(ROOT), "--file"]
    command += [str(grid.plan) for grid in grids.values()]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert ended.returncode == 0 and "Failed checks: 0" in ended.stdout, ended.stdout + ended.stderr


# With what protects them.
DATA = {
    "aws_efs_backup_policy",
    "aws_efs_file_system",
    "aws_kms_alias",
    "aws_kms_key",
    "aws_s3_bucket",
    "terraform_data",
}
DATA |= {f"aws_s3_bucket_{part}" for part in ["lifecycle_configuration", "ownership_controls", "policy", "versioning"]}
DATA |= {f"aws_s3_bucket_{part}" for part in ["public_access_block", "server_side_encryption_configuration"]}


@pytest.mark.parametrize("name, left", [(".", set()), ("examples/production", DATA)])
def test_nothing_is_left_but_what_is_to_stay(grids: dict[str, Grid], name: str, left: set[str], tmp_path: Path) -> None:
    calls, command = tmp_path / "calls", tmp_path / "aws"
    calls.touch()
    command.write_text(f'#!/bin/sh\necho "$@" >> {calls}\n[ "$2" != describe-volumes ] || echo vol-1 vol-2\n')
    command.chmod(0o755)
    grid = grids[name]
    path = f"{tmp_path}:{os.environ['PATH']}"
    said = grid.terraform(grid.folder, "destroy", "-auto-approve", *grid.given, succeeds=not left, PATH=path)
    found = json.loads(grid.state.read_text())["resources"]
    assert {one["type"] for one in found if one["mode"] == "managed" and one["instances"]} == left, said
    assert ("these stay, since keep_data is set" in said) == bool(left)
    assert calls.read_text().count("delete-volume") == (0 if left else 2)
