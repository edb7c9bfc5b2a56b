"""Whole grids: the root and the examples are applied and destroyed by the real provider, on the emulated account."""

from __future__ import annotations

import base64
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest

from emulator import ZONES, inventory
from emulator.cloud import Cloud
from emulator.permissions import listed
from terraform_cli import ROOT, Root, Terraform

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

# EC2's own bound of user data.
MOST_BYTES = 16 << 10
PRODUCTION = "examples/production"
SECURITY = "module.grid.module.security"
BUS = "arn:aws:events:eu-central-1:123456789012:event-bus/prod-job-events"
# What each asks for, beside image and authority.
GRIDS: dict[str, dict[str, Any]] = {
    PRODUCTION: {"emails": ["ops@example.org"], "events_to_sns": True, "ended_jobs_table": True},
    ".": {"region": "eu-central-1"},
    "examples/several-pools": {"image_arm64": "ami-0123456789abcdef1"},
}


class Grid:
    """What a grid showed while it was applied, planned again and destroyed. A process has one account at a time."""

    def __init__(self, terraform: Terraform, name: str, home: Path) -> None:
        self.name, self.is_production = name, name == PRODUCTION
        root = Root(terraform, name, home, GRIDS[name])
        with Cloud() as aws:
            aws.groups.skips_hooks = True
            # The quotas of GPU instances start at zero.
            aws.quotas.values = dict.fromkeys(aws.quotas.values, 1000)
            empty = inventory.take(aws)
            root.run("apply")
            self.state = root.read_state()
            # What the grid does by itself: a pool grows, and a coordinator creates its volume.
            pool = next(group for group in aws.groups.by_name.values() if group.desired == 0)
            aws.launch(pool.name, 2)
            slot = pool.name.partition("-")[0] + "/c1"
            tags = [{"ResourceType": "volume", "Tags": [{"Key": "millgrid:slot", "Value": slot}]}]
            aws.client("ec2").create_volume(AvailabilityZone=ZONES[0], Size=1, TagSpecifications=tags)
            self.replanned, self.plan = root.run("plan", f"-out={home}/plan"), home / "plan.json"
            self.plan.write_text(terraform(root.folder, "show", "-json", f"{home}/plan"))
            if self.is_production:
                aws.client("elbv2").modify_load_balancer_attributes(
                    LoadBalancerArn=self.resources("aws_lb")[0]["arn"],
                    Attributes=[{"Key": "deletion_protection.enabled", "Value": "false"}],
                )
            self.destroyed = root.run("destroy", succeeds=not self.is_production)
            kept = [one for one in root.read_state() if one["mode"] == "managed" and one["instances"]]
            self.kept = {one["type"] for one in kept if one.get("module") != SECURITY}
            self.kept_security = {one["type"] for one in kept if one.get("module") == SECURITY}
            self.left = {kind for kind, _ in inventory.take(aws) - empty}

    def resources(self, kind: str) -> list[dict[str, Any]]:
        return [one["attributes"] for each in self.state if each["type"] == kind for one in each["instances"]]

    def told(self) -> Iterator[dict[str, Any]]:
        """What machines are told."""
        for template in self.resources("aws_launch_template"):
            text = base64.b64decode(template["user_data"]).decode()
            assert len(text) <= MOST_BYTES and "PRIVATE KEY" not in text
            yield tomllib.loads(text)


# CI applies the one that has the most features.
@pytest.fixture(scope="module", params=[pytest.param(name, marks=[] if name == PRODUCTION else pytest.mark.soak) for name in GRIDS])
def grid(request: pytest.FixtureRequest, terraform: Terraform, tmp_path_factory: pytest.TempPathFactory) -> Grid:
    return Grid(terraform, request.param, tmp_path_factory.mktemp("grid"))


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
    public = [one["id"] for one in grid.resources("aws_subnet") if "public-load-balancer" in one["tags"]["Name"]]
    believed = {subnets.pop(one) for one in balancer["subnets"] + public}
    for told in grid.told():
        if told["role"] == "coordinator":
            assert set(map(ip_network, told["config"]["proxy_subnets"].split(","))) == believed
    assert not any(one.overlaps(other) for one in believed for other in subnets.values())
    for group in grid.resources("aws_autoscaling_group"):
        assert not set(group["vpc_zone_identifier"] or ()) & {*balancer["subnets"], *public}


def test_coordinators_send_events_where_a_bus_is_named(grid: Grid) -> None:
    count = 3 if grid.is_production else 0
    assert [told["config"].get("event_bus") for told in grid.told()].count(BUS) == count
    policies = [json.loads(one["policy"])["Statement"] for one in grid.resources("aws_iam_role_policy")]
    rights = [one["Resource"] for policy in policies for one in policy if "events:PutEvents" in one["Action"]]
    assert rights == [BUS] * count


def test_traces_and_task_logs_come_with_their_rights(grid: Grid) -> None:
    is_asked = grid.is_production
    policies = "".join(one["policy"] for one in grid.resources("aws_iam_role_policy"))
    assert ("xray:PutTraceSegments" in policies, "/tasks/cpu" in policies) == (is_asked, is_asked)
    for told in grid.told():
        assert ({"coordinator": "trace_endpoint", "worker": "task_log_group"}[told["role"]] in told["config"]) == is_asked
        if "trace_endpoint" in told["config"]:
            receiver = json.loads(told["files"]["cloudwatch.json"])["traces"]["traces_collected"]["otlp"]
            assert told["config"]["trace_endpoint"] == f"http://{receiver['http_endpoint']}/v1/traces"


def test_a_pool_requires_the_sandbox_or_turns_it_off(grid: Grid) -> None:
    modes = {told["config"].get("sandbox") for told in grid.told()} - {None}
    assert modes == {".": {"auto"}, PRODUCTION: {"required"}, "examples/several-pools": {"auto", "off"}}[grid.name]


def test_only_the_workers_of_multi_node_jobs_reach_each_other(grid: Grid) -> None:
    count = int(grid.name != ".")
    assert [told["config"].get("multi_node") for told in grid.told()].count(True) == count
    for direction in ("ingress", "egress"):
        rules = [one for one in grid.resources(f"aws_vpc_security_group_{direction}_rule") if one["ip_protocol"] == "-1"]
        assert [one["referenced_security_group_id"] == one["security_group_id"] for one in rules] == [True] * count


def test_with_folders_of_owners_no_worker_reaches_data_by_its_own_role(grid: Grid) -> None:
    config = next(told["config"] for told in grid.told() if told["role"] == "coordinator")
    if not grid.is_production:
        assert "data_role" not in config
        return
    assert re.fullmatch(r"s3://[^/]+/jobs/\{owner\}/,s3://example-results/\{queue\}/", config["data_write"])
    assert [role["labels"] for role in config["aws_role"]] == [{"data": "clinical"}]
    policies = {one["name"]: json.loads(one["policy"])["Statement"] for one in grid.resources("aws_iam_role_policy")}

    def reached(policy: str, action: str) -> list[str]:
        return [each for one in policies[policy] if action in listed(one["Action"]) for each in listed(one["Resource"])]

    assert reached("coordinator", "sts:AssumeRole") == [config["data_role"]]
    assert {"/grid/" in one for one in reached("worker", "s3:GetObject")} == {True}
    assert {"/grid/" in one for one in reached("data", "s3:GetObject")} == {False}


def test_nothing_drifts_and_the_size_of_pools_is_the_grids_to_say(grid: Grid) -> None:
    assert "No changes" in grid.replanned, grid.replanned


@pytest.mark.soak
def test_checkov_finds_nothing(grid: Grid) -> None:
    # With the sources it finds the exceptions, each of which is argued where it is made.
    command = [sys.executable, "-m", "checkov.main", "--framework", "terraform_plan", "--skip-download", "--compact"]
    command += ["--quiet", "--repo-root-for-plan-enrichment", str(ROOT), "--file"]
    command += [str(grid.plan)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=1500, check=False)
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


def test_nothing_is_left_but_what_is_to_stay(grid: Grid) -> None:
    keeps = grid.is_production
    assert grid.kept == (DATA if keeps else set()), grid.destroyed
    assert grid.left == ({"bucket", "file system", "key", "role", "volume"} if keeps else set())
    assert ("these stay, since keep_data is set" in grid.destroyed) == keeps


def test_the_services_of_the_whole_account_stay_on(grid: Grid) -> None:
    created = {one["type"] for one in grid.state if one["mode"] == "managed" and one.get("module") == SECURITY}
    assert grid.kept_security == created and ("aws_guardduty_detector" in created) == grid.is_production
