"""The examples that `test_grids.py` doesn't apply can be planned."""

from __future__ import annotations

import pytest
from emulator import ZONES
from terraform_cli import Root


@pytest.mark.soak
def test_the_minimal_example_can_be_planned(terraform, aws, tmp_path):
    assert "0 to change, 0 to destroy" in Root(terraform, "examples/minimal", tmp_path, {}).run("plan")


@pytest.mark.soak
def test_all_blocks_of_an_existing_vpc_reach_the_grid(terraform, aws, tmp_path):
    ec2 = aws.client("ec2")
    vpc = ec2.create_vpc(CidrBlock="10.8.0.0/16")["Vpc"]["VpcId"]
    ec2.associate_vpc_cidr_block(VpcId=vpc, CidrBlock="100.64.0.0/16")
    subnets = {
        zone: ec2.create_subnet(VpcId=vpc, AvailabilityZone=zone, CidrBlock=f"10.8.{index}.0/24")["Subnet"]["SubnetId"]
        for index, zone in enumerate(ZONES[:2])
    }
    inputs = {"vpc_id": vpc, "subnets": subnets, "zone_id": "Z0123456789"}
    plan = Root(terraform, "examples/existing-vpc", tmp_path, inputs).run("plan")
    for rule in [
        "module.coordinators.aws_vpc_security_group_ingress_rule.clients",
        "module.load_balancer[0].aws_vpc_security_group_ingress_rule.clients",
        'module.pool["cpu"].aws_vpc_security_group_egress_rule.grid_secondary',
    ]:
        assert f'{rule}["100.64.0.0/16"] will be created' in plan
