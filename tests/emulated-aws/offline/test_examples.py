"""The examples that `test_grids.py` doesn't apply can be planned."""

from __future__ import annotations

from emulator import ZONES
from terraform_cli import Root


def test_the_minimal_example_can_be_planned(terraform, aws, tmp_path):
    assert "0 to change, 0 to destroy" in Root(terraform, "examples/minimal", tmp_path, {}).run("plan")


def test_a_grid_in_an_existing_vpc_can_be_planned(terraform, aws, tmp_path):
    ec2 = aws.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.8.0.0/16")["Vpc"]["VpcId"]
    subnets = {
        zone: ec2.create_subnet(VpcId=vpc, AvailabilityZone=zone, CidrBlock=f"10.8.{index}.0/24")["Subnet"]["SubnetId"]
        for index, zone in enumerate(ZONES[:2])
    }
    inputs = {"vpc_id": vpc, "subnets": subnets, "zone_id": "Z0123456789"}
    assert "0 to change, 0 to destroy" in Root(terraform, "examples/existing-vpc", tmp_path, inputs).run("plan")
