"""EC2 Auto Scaling for the plan's groups, with what moto lacks: `LaunchInstances`, and hooks that hold a machine."""

from __future__ import annotations

import base64
import ipaddress
import itertools
import json
import math
import threading
import time
from dataclasses import dataclass, field
from typing import Any

import boto3
from hardware import Hardware, Machine
from plan import Plan, Resource, Role
from provider import REGION

HELD = "Terminating:Wait"


class Invalid(Exception):
    """Auto Scaling's `ValidationError`."""


@dataclass
class Instance:
    """An instance of moto's EC2, and the machine that stands for it."""

    id: str
    group: str
    zone: str
    address: str
    role: Role
    #: What its metadata service answers, by the path below `/latest/`.
    metadata: dict[str, str]
    machine: Machine = field(init=False)
    state: str = "InService"
    #: When it is powered off, in seconds since the Unix epoch.
    ends: float = math.inf
    began: float = field(default_factory=time.time)

    def reclaim(self, seconds: int) -> None:
        """Gives it a spot notice."""
        self.ends = time.time() + seconds
        when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.ends))
        self.metadata["meta-data/spot/instance-action"] = json.dumps({"action": "terminate", "time": when})


class Groups:
    """All groups. Methods with AWS's names answer its calls: they take the form and return the result."""

    def __init__(self, hardware: Hardware) -> None:
        self._hardware = hardware
        self._launches: dict[str, str] = {}
        self._hosts = itertools.count(20)
        self._ec2, self._sts = boto3.client("ec2"), boto3.client("sts")
        self.lock = threading.RLock()
        self.instances: dict[str, Instance] = {}
        #: Zones without capacity.
        self.closed: set[str] = set()

    def create(self, plan: Plan) -> None:
        self._plan = plan
        self._groups = {group["name"]: group for group in plan.all("autoscaling_group")}
        self._desired = {name: group["min_size"] for name, group in self._groups.items()}

    def delete(self, group: str) -> None:
        with self.lock:
            self._desired[group] = self._groups[group]["max_size"] = 0
            for instance in self.of(group):
                self.power_off(instance)

    def of(self, group: str) -> list[Instance]:
        with self.lock:
            return [one for one in self.instances.values() if one.group == group]

    def at(self, address: str) -> Instance | None:
        return next((one for one in list(self.instances.values()) if one.address == address), None)

    def slot_address(self, interface: Resource) -> str:
        """The address of a network interface of the plan, in its subnet."""
        return str(ipaddress.ip_network(self._plan.one("subnet", id=interface["subnet_id"])["cidr_block"])[10])

    def tend(self) -> None:
        """Ends the instances whose time has come, and replaces what a group lacks."""
        with self.lock:
            for instance in [one for one in self.instances.values() if one.ends <= time.time()]:
                self.power_off(instance)
            for name, desired in self._desired.items():
                zones = [zone for zone in self._zones(name) if zone not in self.closed]
                if zones and len(self.of(name)) < desired:
                    self._launch(name, zones[0])

    def power_off(self, instance: Instance) -> None:
        with self.lock:
            instance.machine.power_off()
            del self.instances[instance.id]
            self._ec2.terminate_instances(InstanceIds=[instance.id])

    def _subnets(self, name: str) -> dict[str, str]:
        subnets = [self._plan.one("subnet", id=one) for one in self._groups[name]["vpc_zone_identifier"]]
        return {subnet["availability_zone"]: subnet["cidr_block"] for subnet in subnets}

    def _zones(self, name: str) -> list[str]:
        return self._groups[name]["availability_zones"] or sorted(self._subnets(name))

    def _launch(self, name: str, zone: str) -> str:
        template = self._plan.one("launch_template", name=name)
        if interface := template["network_interfaces"][0]["network_interface_id"]:
            address = self.slot_address(self._plan.one("network_interface", id=interface))
        else:
            address = str(ipaddress.ip_network(self._subnets(name)[zone])[next(self._hosts)])
        shape = {"ImageId": template["image_id"], "InstanceType": template["instance_type"]}
        (tags,) = [one["tags"] for one in template["tag_specifications"] if one["resource_type"] == "instance"]
        pairs = [{"Key": key, "Value": value} for key, value in tags.items()]
        shape["TagSpecifications"] = [{"ResourceType": "instance", "Tags": pairs}]
        launched = self._ec2.run_instances(MinCount=1, MaxCount=1, Placement={"AvailabilityZone": zone}, **shape)
        id = launched["Instances"][0]["InstanceId"]
        role = Role(self._plan, template["iam_instance_profile"][0]["name"])
        keys = self._sts.assume_role(RoleArn=role.arn, RoleSessionName=id, DurationSeconds=43200)["Credentials"]
        expiry = keys["Expiration"].strftime("%Y-%m-%dT%H:%M:%SZ")
        keys |= {"Code": "Success", "Token": keys.pop("SessionToken"), "Expiration": expiry}
        facts = {
            "instance-id": id,
            "instance-type": template["instance_type"],
            "instance-life-cycle": "on-demand" if interface else "spot",
            "local-ipv4": address,
            "placement/availability-zone": zone,
            "placement/region": REGION,
            "autoscaling/target-lifecycle-state": "InService",
            "iam/security-credentials/": role.name,
            f"iam/security-credentials/{role.name}": json.dumps(keys),
        }
        metadata = {f"meta-data/{path}": fact for path, fact in facts.items()}
        metadata["user-data"] = base64.b64decode(template["user_data"]).decode()
        instance = self.instances[id] = Instance(id, name, zone, address, role, metadata)
        instance.machine = Machine(self._hardware, f"{name}-{id}", address)
        return id

    def _instance(self, form: dict[str, str], state: str | None = None) -> Instance:
        instance = self.instances.get(form["InstanceId"])
        if instance is None or state not in (None, instance.state):
            raise Invalid(f"Instance Id not found - No managed instance found for instance ID: {form['InstanceId']}")
        return instance

    def DescribeAutoScalingGroups(self, form: dict[str, str]) -> Any:
        name = form["AutoScalingGroupNames.member.1"]
        group = {"AutoScalingGroupName": name, "AvailabilityZones": self._zones(name)}
        sizes = {"DesiredCapacity": self._desired[name], "MaxSize": self._groups[name]["max_size"]}
        return {"AutoScalingGroups": [{**group, **sizes, "Instances": [described(one) for one in self.of(name)]}]}

    def DescribeAutoScalingInstances(self, form: dict[str, str]) -> Any:
        found = self.instances.get(form["InstanceIds.member.1"])
        return {"AutoScalingInstances": [described(found)] if found else []}

    def DescribeLifecycleHooks(self, form: dict[str, str]) -> Any:
        (hook,) = self._groups[form["AutoScalingGroupName"]]["initial_lifecycle_hook"]
        named = {"LifecycleHookName": hook["name"], "LifecycleTransition": hook["lifecycle_transition"]}
        return {"LifecycleHooks": [{**named, "HeartbeatTimeout": hook["heartbeat_timeout"]}]}

    def LaunchInstances(self, form: dict[str, str]) -> Any:
        name, zone, token = form["AutoScalingGroupName"], form["AvailabilityZones.member.1"], form["ClientToken"]
        if token not in self._launches:
            if zone in self.closed:
                return {"Errors": [{"AvailabilityZone": zone, "ErrorCode": "InsufficientInstanceCapacity"}]}
            if self._desired[name] >= self._groups[name]["max_size"]:
                raise Invalid("the requested capacity is above the group's maximum size")
            self._desired[name] += 1
            self._launches[token] = self._launch(name, zone)
        return {"Instances": [{"InstanceIds": [self._launches[token]]}]}

    def TerminateInstanceInAutoScalingGroup(self, form: dict[str, str]) -> Any:
        instance = self._instance(form)
        if instance.state == HELD:
            return {}
        self._desired[instance.group] -= form["ShouldDecrementDesiredCapacity"] == "true"
        instance.state = HELD
        instance.metadata["meta-data/autoscaling/target-lifecycle-state"] = "Terminated"
        return self.RecordLifecycleActionHeartbeat(form)

    def RecordLifecycleActionHeartbeat(self, form: dict[str, str]) -> Any:
        instance = self._instance(form, HELD)
        # No hook puts a spot notice off.
        if "meta-data/spot/instance-action" not in instance.metadata:
            instance.ends = time.time() + self._groups[instance.group]["initial_lifecycle_hook"][0]["heartbeat_timeout"]
        return {}

    def CompleteLifecycleAction(self, form: dict[str, str]) -> Any:
        self._instance(form, HELD).ends = time.time()
        return {}


def described(instance: Instance) -> dict[str, str]:
    return {"InstanceId": instance.id, "AutoScalingGroupName": instance.group, "LifecycleState": instance.state}
