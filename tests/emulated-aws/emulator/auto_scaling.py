"""The API of EC2 Auto Scaling. Moto's lacks `LaunchInstances`, failed launches and hooks that hold an instance."""

from __future__ import annotations

from datetime import datetime, timezone
from typing import TYPE_CHECKING

from . import ACCOUNT, REGION, Values
from .groups import HELD, Group
from .instances import Instance
from .wire import ApiError, Call

if TYPE_CHECKING:
    from .cloud import Cloud

ARN = f"arn:aws:autoscaling:{REGION}:{ACCOUNT}"
DEFAULT_ROLE = f"arn:aws:iam::{ACCOUNT}:role/aws-service-role/autoscaling.amazonaws.com/AWSServiceRoleForAutoScaling"
MAX_LAUNCH, PAGE = 100, 50
DEFAULTS = {
    "DefaultCooldown": 300,
    "HealthCheckType": "EC2",
    "HealthCheckGracePeriod": 0,
    "NewInstancesProtectedFromScaleIn": False,
    "ServiceLinkedRoleARN": DEFAULT_ROLE,
    "TerminationPolicies": ["Default"],
    "AvailabilityZoneDistribution": {"CapacityDistributionStrategy": "balanced-best-effort"},
    "EnabledMetrics": [],
    "SuspendedProcesses": [],
    "Tags": [],
}


class AutoScaling:
    """Each method answers the call of its name, under the groups' lock."""

    def __init__(self, cloud: Cloud) -> None:
        self._cloud, self._groups = cloud, cloud.groups
        #: The parameters and the result of `LaunchInstances`, by client token.
        self._launches: dict[str, tuple[Values, Values]] = {}

    def CreateAutoScalingGroup(self, call: Call) -> Values:
        settings = dict(call.params)
        name, hooks = settings["AutoScalingGroupName"], settings.pop("LifecycleHookSpecificationList", [])
        if name in self._groups.by_name:
            raise ApiError("AlreadyExists", f"AutoScalingGroup by this name already exists - {name}")
        made = {"AutoScalingGroupARN": f"{ARN}:autoScalingGroup:id:autoScalingGroupName/{name}"}
        group = Group({**DEFAULTS, **made, "CreatedTime": datetime.now(timezone.utc)}, settings["MinSize"])
        self._update(group, settings)
        group.hooks = {hook["LifecycleHookName"]: {"HeartbeatTimeout": 3600, **hook} for hook in hooks}
        self._groups.by_name[name] = group
        return {}

    def UpdateAutoScalingGroup(self, call: Call) -> Values:
        self._update(self._group(call), dict(call.params))
        return {}

    def SetDesiredCapacity(self, call: Call) -> Values:
        self._update(self._group(call), {"DesiredCapacity": call.params["DesiredCapacity"]})
        self._group(call).rests_until = 0
        return {}

    def DeleteAutoScalingGroup(self, call: Call) -> Values:
        name = self._group(call).name
        if self._groups.of(name) and not call.params.get("ForceDelete"):
            raise ApiError("ResourceInUse", "You cannot delete an AutoScalingGroup while there are instances.")
        for instance in self._groups.of(name):
            self._groups.power_off(instance)
        del self._groups.by_name[name]
        self._groups.activities[:] = [one for one in self._groups.activities if one["AutoScalingGroupName"] != name]
        return {}

    def DescribeAutoScalingGroups(self, call: Call) -> Values:
        names = call.params.get("AutoScalingGroupNames") or self._groups.by_name
        groups = [self._groups[name] for name in names if name in self._groups.by_name]
        for wanted in call.params.get("Filters", []):
            tags = {(wanted["Name"].removeprefix("tag:"), value) for value in wanted["Values"]}
            groups = [one for one in groups if tags & {(tag["Key"], tag["Value"]) for tag in one.settings["Tags"]}]
        return page(call, "AutoScalingGroups", [self._described(group) for group in groups])

    def DescribeAutoScalingInstances(self, call: Call) -> Values:
        ids = call.params.get("InstanceIds") or self._cloud.instances
        if len(call.params.get("InstanceIds", [])) > PAGE:
            raise ApiError("ValidationError", f"The number of instance ids that may be passed in is limited to {PAGE}")
        found = [described(self._cloud.instances[id]) for id in ids if id in self._cloud.instances]
        return page(call, "AutoScalingInstances", found)

    def DescribeScalingActivities(self, call: Call) -> Values:
        name = call.params.get("AutoScalingGroupName") and self._group(call).name
        found = [one for one in self._groups.activities if name in (None, one["AutoScalingGroupName"])]
        return page(call, "Activities", found)

    def LaunchInstances(self, call: Call) -> Values:
        params, group = call.params, self._group(call)
        token, count = params["ClientToken"], params["RequestedCapacity"]
        if token in self._launches:
            if self._launches[token][0] != params:
                raise ApiError("IdempotentParameterMismatch", "The client token was used with other parameters.")
            return self._launches[token][1]
        by_subnet = [zone for zone, one in group.subnets.items() if one["SubnetId"] in params.get("SubnetIds", [])]
        zones = params.get("AvailabilityZones") or by_subnet or list(group.subnets)
        if len(zones) != 1 or zones[0] not in group.subnets:
            raise ApiError("ValidationError", "Specify exactly one of the group's Availability Zones or subnets.")
        if not 1 <= count <= MAX_LAUNCH:
            raise ApiError("ValidationError", f"RequestedCapacity must be between 1 and {MAX_LAUNCH}.")
        if group.desired + count > group.settings["MaxSize"]:
            raise ApiError("ValidationError", "The requested capacity would exceed the group's maximum size.")
        # A policy refuses the whole call, and any other cause each instance.
        self._cloud.restrictions.admit_fleet_request()
        ids, errors, where = [], [], {"AvailabilityZone": zones[0]}
        try:
            for _ in range(count):
                ids.append(self._groups.launch(group, zones[0], call).id)
                group.desired += 1
        except ApiError as error:
            errors.append({**where, "ErrorCode": error.code, "ErrorMessage": error.message})
        result = {**params, "Instances": [{**where, "InstanceIds": ids}] if ids else [], "Errors": errors}
        self._launches[token] = params, result
        return result

    def TerminateInstanceInAutoScalingGroup(self, call: Call) -> Values:
        params = call.params
        ids, decrement = params.get("InstanceIds") or [params["InstanceId"]], params["ShouldDecrementDesiredCapacity"]
        found = [self._instance(id, "InService" if self._groups.refuses_repeated_stops else None) for id in ids]
        group = self._groups[params["AutoScalingGroupName"] if "InstanceIds" in params else found[0].group]
        if len(ids) > MAX_LAUNCH or any(instance.group != group.name for instance in found):
            raise ApiError("ValidationError", f"Specify up to {MAX_LAUNCH} instances of the group {group.name}.")
        if group.desired - decrement * len(ids) < group.settings["MinSize"]:
            message = "Terminating instance without replacement will violate group's min size constraint."
            raise ApiError("ValidationError", message)
        group.desired -= decrement * len(ids)
        activities = [self._groups.terminate(instance) for instance in found]
        return {"Activities": activities} if "InstanceIds" in params else {"Activity": activities[0]}

    def SetInstanceProtection(self, call: Call) -> Values:
        for id in call.params["InstanceIds"]:
            self._instance(id).is_protected = call.params["ProtectedFromScaleIn"]
        return {}

    def RecordLifecycleActionHeartbeat(self, call: Call) -> Values:
        self._groups.hold(self._held(call))
        return {}

    def CompleteLifecycleAction(self, call: Call) -> Values:
        instance = self._held(call)
        if instance.state == HELD:
            self._groups.proceed(instance)
        else:
            instance.state = "InService"
        return {}

    def DescribeLifecycleHooks(self, call: Call) -> Values:
        group = self._group(call)
        return {"LifecycleHooks": [{**hook, "AutoScalingGroupName": group.name} for hook in group.hooks.values()]}

    def PutLifecycleHook(self, call: Call) -> Values:
        self._group(call).hooks[call.params["LifecycleHookName"]] = {"HeartbeatTimeout": 3600, **call.params}
        return {}

    def DeleteLifecycleHook(self, call: Call) -> Values:
        self._group(call).hooks.pop(call.params["LifecycleHookName"], None)
        return {}

    def PutScalingPolicy(self, call: Call) -> Values:
        group, name = self._group(call), call.params["PolicyName"]
        arn = f"{ARN}:scalingPolicy:id:autoScalingGroupName/{group.name}:policyName/{name}"
        group.policies[name] = {**call.params, "PolicyARN": arn}
        return {"PolicyARN": arn}

    def DescribePolicies(self, call: Call) -> Values:
        policies = self._group(call).policies
        names = call.params.get("PolicyNames", policies)
        return {"ScalingPolicies": [policies[name] for name in names if name in policies]}

    def DeletePolicy(self, call: Call) -> Values:
        self._group(call).policies.pop(call.params["PolicyName"], None)
        return {}

    def EnableMetricsCollection(self, call: Call) -> Values:
        metrics = [{"Metric": name, "Granularity": "1Minute"} for name in call.params["Metrics"]]
        merge(self._group(call), "EnabledMetrics", "Metric", metrics)
        return {}

    def SuspendProcesses(self, call: Call) -> Values:
        processes = [{"ProcessName": name} for name in call.params["ScalingProcesses"]]
        merge(self._group(call), "SuspendedProcesses", "ProcessName", processes)
        return {}

    def CreateOrUpdateTags(self, call: Call) -> Values:
        for tag in call.params["Tags"]:
            merge(self._groups[tag["ResourceId"]], "Tags", "Key", [tag])
        return {}

    def _update(self, group: Group, changes: Values) -> None:
        ec2, desired = self._cloud.backend.client("ec2"), changes.pop("DesiredCapacity", None)
        settings = group.settings | changes
        # A group has a launch template or a mixed instances policy, whichever it was given last.
        if "LaunchTemplate" in changes:
            settings.pop("MixedInstancesPolicy", None)
        elif "MixedInstancesPolicy" in changes:
            settings.pop("LaunchTemplate", None)
        least, most = settings["MinSize"], settings["MaxSize"]
        if desired is not None and not least <= desired <= most:
            message = f"Desired capacity:{desired} must be between the specified min size:{least} and max size:{most}"
            raise ApiError("ValidationError", message)
        mixed = settings.get("MixedInstancesPolicy", {}).get("LaunchTemplate", {})
        named = settings.get("LaunchTemplate") or mixed["LaunchTemplateSpecification"]
        key = "LaunchTemplateId" if "LaunchTemplateId" in named else "LaunchTemplateName"
        (template,) = ec2.describe_launch_templates(**{f"{key}s": [named[key]]})["LaunchTemplates"]
        named |= {name: template[name] for name in ["LaunchTemplateId", "LaunchTemplateName"]}
        if settings.get("VPCZoneIdentifier"):
            subnets = ec2.describe_subnets(SubnetIds=settings["VPCZoneIdentifier"].split(","))["Subnets"]
        else:
            subnets = ec2.describe_subnets(Filters=[{"Name": "default-for-az", "Values": ["true"]}])["Subnets"]
            subnets = [one for one in subnets if one["AvailabilityZone"] in settings["AvailabilityZones"]]
        group.subnets = dict(sorted((one["AvailabilityZone"], one) for one in subnets))
        group.settings = settings | {"AvailabilityZones": list(group.subnets)}
        group.desired = min(max(group.desired, least), most) if desired is None else desired

    def _described(self, group: Group) -> Values:
        members = [described(instance) for instance in self._groups.of(group.name)]
        return {**group.settings, "DesiredCapacity": group.desired, "Instances": members}

    def _group(self, call: Call) -> Group:
        return self._groups[call.params["AutoScalingGroupName"]]

    def _instance(self, id: str, state: str | None = None) -> Instance:
        instance = self._cloud.instances.get(id)
        if instance is None:
            raise ApiError(
                "ValidationError", f"Instance Id not found - No managed instance found for instance ID: {id}"
            )
        if state not in (None, instance.state):
            raise ApiError("ValidationError", f"The instance {id} is not in {state}.")
        return instance

    def _held(self, call: Call) -> Instance:
        instance = self._cloud.instances.get(call.params["InstanceId"])
        if (
            not instance
            or not instance.state.endswith(":Wait")
            or call.params["LifecycleHookName"] not in self._group(call).hooks
        ):
            message = f"No active Lifecycle Action found with instance ID {call.params['InstanceId']}"
            raise ApiError("ValidationError", message)
        return instance


def described(instance: Instance) -> Values:
    return {
        "InstanceId": instance.id,
        "InstanceType": instance.type,
        "AutoScalingGroupName": instance.group,
        "AvailabilityZone": instance.zone,
        "LifecycleState": instance.state,
        "HealthStatus": "Healthy",
        "LaunchTemplate": instance.template,
        "ProtectedFromScaleIn": instance.is_protected,
    }


def page(call: Call, name: str, items: list[Values]) -> Values:
    start = int(call.params.get("NextToken", 0))
    end = start + call.params.get("MaxRecords", PAGE)
    return {name: items[start:end], "NextToken": str(end) if end < len(items) else None}


def merge(group: Group, setting: str, key: str, items: list[Values]) -> None:
    group.settings[setting] = list({one[key]: one for one in [*group.settings[setting], *items]}.values())
