"""The root module over a grid's life: stock images, upgrades, and removal with and without its data."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from emulator import REGION, REPOSITORY, ZONES, inventory, systems_manager
from emulator.shell import until
from programs import calls
from terraform_cli import PATIENCE, Root

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

#: The releases whose deployments these modules must take over.
RELEASED = ["1d01e218", "6f1baf8a", "ce26fefa", "21f66b41", "a5db85c4", "acbb7844", "7f4f173e"]
POOLS = {
    "cpu": {
        "instance_types": ["m7i.xlarge", "m6i.xlarge"],
        "max_size": 9,
        "min_size": 1,
        "spot": True,
        "scratch_gib": 9,
        "mounts": ["genomes=/efs/hg"],
    },
    "gpu": {
        "instance_types": ["g5.xlarge"],
        "max_size": 2,
        "root": {"gib": 8},
        "labels": {"team": "ml"},
        "ecr_repositories": ["tools/*=queue:ml"],
    },
}
DATA = {"bucket", "file system", "key", "volume"}


def stock(terraform, home, **inputs):
    (home / "release.tar.gz").write_text("one")
    stock = {"region": REGION, "image": None, "release": str(home / "release.tar.gz"), "pools": POOLS}
    return Root(terraform, ".", home, stock | inputs)


def resources(root, kind):
    found = [one["attributes"] for each in root.read_state() if each["type"] == kind for one in each["instances"]]
    return {one["name"]: one for one in found}


def create_volume(aws, key, value, zone=ZONES[0]):
    tags = [{"ResourceType": "volume", "Tags": [{"Key": key, "Value": value}]}]
    return aws.client("ec2").create_volume(AvailabilityZone=zone, Size=9, TagSpecifications=tags)["VolumeId"]


@pytest.mark.soak
def test_a_grid_from_a_release_is_upgraded_paused_resumed_and_removed(terraform, aws, tmp_path, monkeypatch):
    aws.groups.skips_hooks = True
    others = create_volume(aws, "millgrid:slot", "lab-2/c1")
    empty, root = inventory.take(aws), stock(terraform, tmp_path, allow=["203.0.113.7/24"], shared_files={})
    root.run("apply")
    templates = resources(root, "aws_launch_template")
    check_boot(templates, tmp_path)
    check_pools(resources(root, "aws_ssm_parameter"))
    assert {name: one["internal"] for name, one in resources(root, "aws_lb").items()} == {
        "lab-grid": True,
        "lab-public": False,
    }
    assert all(one["proxy_protocol_v2"] for one in resources(root, "aws_lb_target_group").values())

    # A new image from AWS changes nothing until the release does, and the old release stays for machines that boot.
    newer, parameters = templates["lab-gpu"]["image_id"], systems_manager.PUBLIC_PARAMETERS
    monkeypatch.setitem(parameters, "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-6.1-x86_64", newer)
    assert "No changes" in (plan := root.run("plan")), plan
    (tmp_path / "release.tar.gz").write_text("two")
    instances = set(aws.instances)
    root.run("apply")
    upgraded = resources(root, "aws_launch_template")["lab-c1"]
    assert upgraded["image_id"] == newer and set(aws.instances) == instances
    assert [fetch(aws, one) for one in [templates["lab-c1"], upgraded]] == [b"one", b"two"]

    create_volume(aws, "millgrid:slot", "lab/c1")
    create_volume(aws, "millgrid:pool", "lab/cpu")
    root.run("apply", "-var=data_only=true")
    kept = inventory.take(aws) - empty
    assert {kind for kind, _ in kept} == DATA
    root.run("apply")
    assert kept < inventory.take(aws) and len(resources(root, "aws_autoscaling_group")) == 5

    for command in ["apply", "destroy"]:
        assert "delete-volumes.sh" not in root.run(command, "-var=data_only=true", "-var=delete_volumes=true")
    assert inventory.take(aws) == empty and ("volume", others) in empty


def script(template):
    return base64.b64decode(template["user_data"]).decode()


def fetch(aws, template):
    """The release that a machine would download and accept."""
    found = re.search(r"--bucket '(.+)' --key '(.+)' \\\s+--version-id='(.+?)'", script(template))
    assert found
    release = aws.client("s3").get_object(Bucket=found[1], Key=found[2], VersionId=found[3])["Body"].read()
    assert f"'{hashlib.sha256(release).hexdigest()}  release.tar.gz'" in script(template)
    return release


def check_boot(templates, home):
    images = {name: one["image_id"] for name, one in templates.items()}
    assert images["lab-c1"] == images["lab-cpu"] != images["lab-gpu"]
    assert templates["lab-gpu"]["block_device_mappings"][0]["ebs"][0]["volume_size"] > 8
    told = {}
    for name, template in templates.items():
        (home / "user-data.sh").write_text(script(template))
        subprocess.run(["shellcheck", home / "user-data.sh"], check=True)
        told[name] = tomllib.loads(re.split("'?MILLGRID_USER_DATA'?\n", script(template))[1])
        assert ("install-python.sh" in script(template)) == (told[name]["role"] == "worker")
    assert told["lab-c1"]["config"]["declared_pools"] == "ssm:/lab/pools" and "aws_role" not in told["lab-c1"]["config"]
    assert told["lab-cpu"]["scratch"]["tags"] == {"millgrid:pool": "lab/cpu"}
    assert json.loads(told["lab-gpu"]["files"]["gpus.json"]) == {"g5.xlarge": 1}
    assert "gpus.json" not in told["lab-cpu"]["files"]
    assert told["lab-gpu"]["config"]["ecr_repositories"] == [
        f"123456789012.dkr.ecr.{REGION}.amazonaws.com/tools/*=queue:ml"
    ]


def check_pools(parameters):
    cpu, gpu = (json.loads(parameters[f"/lab/pools/{name}"]["insecure_value"]) for name in POOLS)
    assert (cpu["groups"], cpu["min"], cpu["max"]) == (["lab-cpu"], 1, 9) and cpu["role"].endswith("/lab-worker-cpu")
    mounts = {f"mount:{source}": "on" for source in ["aws-cli", "/opt/aws-cli", "shared", "/efs", "genomes", "/efs/hg"]}
    labels = {name: value for name, value in cpu["expected_labels"].items() if not name.startswith("mount:fs-")}
    assert labels == {"architecture": "x86_64", "lifecycle": "spot", "sandbox": "on", **mounts}
    assert gpu["machine"] == {"cpus": 4, "memory_mib": 15208, "gpus": 1}
    assert (gpu["labels"], gpu["expected_labels"]["gpu_model"]) == ({"team": "ml"}, "a10g")


@pytest.mark.soak
def test_a_passing_launch_failure_does_not_fail_the_apply(terraform, aws, tmp_path):
    def has_seen_a_failure():
        return aws.groups.activities and len(calls(aws, "DescribeAutoScalingGroups")) > 2

    aws.restrictions.pending_verification = True
    with ThreadPoolExecutor() as threads:
        applied = threads.submit(stock(terraform, tmp_path, size="small", pools={}).run, "apply")
        until("the provider waits", lambda: applied.done() or has_seen_a_failure(), PATIENCE)
        aws.restrictions.pending_verification = False
        applied.result()
    assert aws.groups.activities[-1]["StatusCode"] == "Failed" and aws.groups.of("lab-c1")


@pytest.mark.soak
def test_a_small_grid_grows_in_place_and_cannot_shrink_or_move(terraform, aws, tmp_path):
    aws.groups.skips_hooks = True
    aws.quotas.set_defaults()
    pools = {"cpu": POOLS["cpu"] | {"shared_limit": "all"}}
    inputs = {"pools": pools, "shared_limits": {"all": 64}, "auto_prices": True, "emails": ["ops@example.org"]}
    empty, root = inventory.take(aws), stock(terraform, tmp_path, owner_folders={}, **inputs)
    root.run("apply", "-var=size=small")
    assert "No changes" in (plan := root.run("plan", "-var=size=small")), plan
    small, (coordinator,) = inventory.take(aws) - empty, aws.instances.values()
    assert not {kind for kind, _ in small} & {"NAT gateway", "load balancer"}
    assert {("alarm", "lab-no-leader"), ("alarm", "lab-idle")} < small and ("alarm", "lab-grid-down") not in small
    assert [one["Endpoint"] for one in aws.client("sns").list_subscriptions()["Subscriptions"]] == inputs["emails"]
    (address,) = aws.client("ec2").describe_addresses()["Addresses"]
    assert address["NetworkInterfaceId"] == coordinator.interface
    rules = aws.client("ec2").describe_security_group_rules()["SecurityGroupRules"]
    assert {rule.get("CidrIpv4") for rule in rules if not rule["IsEgress"]} == {None, "10.20.0.0/16"}
    declared = json.loads(resources(root, "aws_ssm_parameter")["/lab/pools/cpu"]["insecure_value"])
    assert declared["auto_prices"] and declared["shared_limit"] == {"name": "all", "max_cpus": 64}
    aws.restrictions.admit_spot(coordinator.role)
    (worker,) = aws.launch("lab-cpu")
    assert worker.is_public

    create_volume(aws, "millgrid:slot", "lab/c1")
    aws.quotas.set_vcpus(32)
    root.run("apply")
    assert "No changes" in (plan := root.run("plan")), plan
    assert small - inventory.take(aws) == {("address", address["AllocationId"])}
    assert worker.id in aws.instances and not aws.launch("lab-cpu")[0].is_public

    for slot, zone in [("c2", ZONES[1]), ("c3", ZONES[2])]:
        create_volume(aws, "millgrid:slot", f"lab/{slot}", zone)
    for change in ["size=small", f"zones={json.dumps(ZONES[1:])}"]:
        assert "would lose their quorum" in root.refusal(f"-var={change}")


@pytest.mark.soak
def test_a_release_for_another_architecture_is_refused(terraform, aws, tmp_path):
    refusal = stock(terraform, tmp_path, architecture="arm64").run("plan", succeeds=False)
    assert "is for arm64, but these instance types are not: m7i.xlarge, m6i.xlarge, g5.xlarge." in " ".join(
        refusal.split()
    )


@pytest.mark.soak
@pytest.mark.parametrize("commit", RELEASED)
def test_a_deployment_of_a_release_loses_nothing(terraform, aws, tmp_path, commit):
    archive = subprocess.run(
        ["git", "-C", REPOSITORY, "archive", f"{commit}:terraform"], capture_output=True, check=False
    )
    if archive.returncode != 0:
        pytest.skip(f"the clone lacks the commit {commit}")
    subprocess.run(["tar", "--extract", "--directory", tmp_path], input=archive.stdout, check=True)
    root, released = (
        Root(terraform, "examples/production", tmp_path, {"emails": []}),
        f"-chdir={tmp_path}/examples/production",
    )
    terraform(root.folder, released, "init")
    given = [f"-state={root.state}", f"-var-file={tmp_path}/inputs.tfvars.json"]
    terraform(root.folder, released, "apply", "-auto-approve", *given)
    until("all coordinators are launched", lambda: len(aws.instances) == 3)
    instances = set(aws.instances)
    assert re.search(r"Resources: \d+ added, \d+ changed, 0 destroyed", applied := root.run("apply")), applied
    assert set(aws.instances) == instances
    # A failed coordinator keeps its interface from its successor for this long.
    assert [hook["HeartbeatTimeout"] for hook in aws.groups["prod-c1"].hooks.values()] == [30]
