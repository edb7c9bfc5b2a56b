"""The accounts that the emulator can be, as boto3 sees them."""

import json

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError
from emulator import REGION, URL, ZONES
from programs import until

GROUP = "lab-cpu"
DOCUMENTED_ACTIONS = ["autoscaling:LaunchInstances", "ec2:CreateFleet", "ec2:DescribeLaunchTemplateVersions"]
INSTANCE = {"DryRun": True, "MinCount": 1, "MaxCount": 1}
FLEET = {
    "DryRun": True,
    "LaunchTemplateConfigs": [{"LaunchTemplateSpecification": {"LaunchTemplateId": "lt-1", "Version": "1"}}],
    "TargetCapacitySpecification": {"TotalTargetCapacity": 1},
}


def code(call, **params):
    with pytest.raises(ClientError) as raised:
        call(**params)
    return raised.value.response["Error"]["Code"]


def launch_errors(aws, token, caller=None):
    """The error codes of a `LaunchInstances`, with the role of the instance `caller`."""
    keys = {"aws_access_key_id": caller.access_key if caller else "operator", "aws_secret_access_key": "secret"}
    client = boto3.client("autoscaling", REGION, endpoint_url=URL, config=Config(proxies={}), **keys)
    params = {"AutoScalingGroupName": GROUP, "RequestedCapacity": 1, "AvailabilityZones": ZONES[:1]}
    return [error["ErrorCode"] for error in client.launch_instances(**params, ClientToken=token).get("Errors", [])]


def test_dry_runs_show_the_policies_and_not_the_limit_on_fleets(aws):
    ec2, spot = aws.client("ec2"), {"InstanceMarketOptions": {"MarketType": "spot"}}
    aws.restrictions.exceeds_fleet_count = True
    assert code(ec2.create_fleet, **FLEET) == code(ec2.run_instances, **INSTANCE, **spot) == "DryRunOperation"

    aws.restrictions.denies_fleet = aws.restrictions.denies_spot = True
    assert code(ec2.create_fleet, **FLEET) == code(ec2.run_instances, **INSTANCE, **spot) == "UnauthorizedOperation"
    assert code(ec2.run_instances, **INSTANCE) == "DryRunOperation"

    aws.restrictions.regions = {"eu-north-1"}
    assert code(ec2.describe_availability_zones) == "UnauthorizedOperation"


def test_without_fleet_only_a_plain_group_launches_by_itself(aws):
    aws.add_group(GROUP)
    aws.restrictions.exceeds_fleet_count = True
    assert launch_errors(aws, "first") == ["MaxFleetCountExceeded"]

    template = {"LaunchTemplateName": GROUP, "Version": "$Latest"}
    update, before = aws.client("autoscaling").update_auto_scaling_group, len(aws.groups.activities)
    mixed = {"LaunchTemplate": {"LaunchTemplateSpecification": template}}
    update(AutoScalingGroupName=GROUP, MixedInstancesPolicy=mixed, DesiredCapacity=1)
    until("the group has tried", lambda: len(aws.groups.activities) > before)
    assert "maximum Fleet Requests" in aws.groups.activities[0]["StatusMessage"]

    update(AutoScalingGroupName=GROUP, LaunchTemplate=template)
    aws.client("autoscaling").set_desired_capacity(AutoScalingGroupName=GROUP, DesiredCapacity=1)
    until("an instance is launched", lambda: aws.groups.of(GROUP))


def test_launch_instances_may_need_more_rights_than_aws_documents(aws):
    def allow(actions):
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
        aws.client("iam").put_role_policy(RoleName="lab-c1", PolicyName="all", PolicyDocument=json.dumps(policy))

    for group in [GROUP, "lab-c1"]:
        aws.add_group(group)
    (coordinator,) = aws.launch("lab-c1")
    allow(DOCUMENTED_ACTIONS)
    assert launch_errors(aws, "documented", coordinator) == []

    aws.restrictions.fleet_needs_run_instances = True
    assert launch_errors(aws, "suspected", coordinator) == ["UnauthorizedOperation"]
    allow([*DOCUMENTED_ACTIONS, "ec2:RunInstances", "ec2:CreateTags"])
    assert launch_errors(aws, "without PassRole", coordinator) == ["UnauthorizedOperation"]
    allow([*DOCUMENTED_ACTIONS, "ec2:RunInstances", "ec2:CreateTags", "iam:PassRole"])
    assert launch_errors(aws, "granted", coordinator) == []
