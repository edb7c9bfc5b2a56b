"""What AWS refuses a new account or the member of an organization, apart from its quotas."""

from __future__ import annotations

from typing import TYPE_CHECKING

from moto.ec2.models.instance_types import INSTANCE_TYPES

from . import ACCOUNT, Values
from .permissions import DENIALS
from .wire import ApiError, Call

if TYPE_CHECKING:
    from .cloud import Cloud

SPOT_ROLE = "AWSServiceRoleForEC2Spot"
SPOT_ROLE_PATH = "/aws-service-role/spot.amazonaws.com/"
ECS_ROLE = "AWSServiceRoleForECS"
#: The services that a project of AWS's new sign-up may call in us-east-1, whatever its own region.
GLOBAL_SERVICES = {"freetier", "iam", "pricing", "route53", "servicequotas", "sts"}
BY_POLICY = "with an explicit deny in a service control policy"


class Restrictions:
    def __init__(self, cloud: Cloud) -> None:
        self._cloud = cloud
        self.free_plan = self.pending_verification = self.refuses_load_balancers = self.has_spot_role = False
        #: Service control policies. In the strict reading, they also bind what a group launches by itself.
        self.denies_fleet = self.denies_spot = False
        #: The regions that a service control policy allows; all, if it is empty.
        self.regions: set[str] = set()
        #: Whether every fleet fails with `MaxFleetCountExceeded`. No dry run shows that.
        self.exceeds_fleet_count = False
        #: Whether `LaunchInstances` needs all the rights of an instant fleet, and not only those that AWS documents.
        self.fleet_needs_run_instances = False
        self.is_blocked = False

    def admit_region(self, call: Call) -> None:
        is_global = call.region == "us-east-1" and call.service in GLOBAL_SERVICES
        is_allowed = not self.regions or call.region in self.regions or is_global
        if not is_allowed and call.action != "sts:GetCallerIdentity":
            raise denial(call.action, BY_POLICY, DENIALS.get(call.protocol, "AccessDenied"))

    def admit_fleet(self, role: str | None) -> None:
        """A launch through EC2 Fleet: by `LaunchInstances` in the name of a role, or by a mixed instances policy."""
        self.admit_fleet_request()
        if self.exceeds_fleet_count:
            message = "You've reached your quota for maximum Fleet Requests for this account."
            raise ApiError("MaxFleetCountExceeded", message)
        actions = ["ec2:CreateFleet", "ec2:DescribeLaunchTemplateVersions"]
        if self.fleet_needs_run_instances:
            actions += ["ec2:RunInstances", "iam:PassRole", "ec2:CreateTags"]
        for action in actions:
            if role and not self._cloud.permissions.role_allows(role, action, None, {}):
                raise denial(action, f"because no identity-based policy allows the {action} action")

    def admit_fleet_request(self) -> None:
        """The part of a fleet's checks that a dry run has."""
        if self.denies_fleet:
            raise denial("ec2:CreateFleet", BY_POLICY)

    def admit_instance_request(self, is_spot: bool) -> None:
        """The part of an instance's checks that a dry run has."""
        if self.is_blocked:
            raise ApiError("Blocked", "This account is currently blocked and not recognized as a valid account.")
        if is_spot and self.denies_spot:
            raise denial("ec2:RunInstances", BY_POLICY)

    def admit(self, instance_type: str, is_spot: bool) -> None:
        self.admit_instance_request(is_spot)
        if self.pending_verification:
            raise ApiError(
                "PendingVerification",
                "Your request for accessing resources in this region is being validated, and you will not be able to "
                "launch additional resources in this region until the validation is complete.",
            )
        if self.free_plan and not INSTANCE_TYPES[instance_type]["FreeTierEligible"]:
            raise ApiError("InvalidParameterCombination", "The specified instance type is not eligible for Free Tier.")

    def admit_spot(self, role: str | None) -> None:
        """The first Spot launch creates a role with the rights of the caller's role, if it has one."""
        if self.has_spot_role:
            return
        arn = f"arn:aws:iam::{ACCOUNT}:role{SPOT_ROLE_PATH}{SPOT_ROLE}"
        if role and not self._cloud.permissions.role_allows(role, "iam:CreateServiceLinkedRole", arn, {}):
            raise ApiError(
                "AuthFailure.ServiceLinkedRoleCreationNotPermitted",
                "The provided credentials do not have permission to create the service-linked role for EC2 Spot "
                "Instances.",
            )
        self._create_spot_role()

    def GetAccountPlanState(self, call: Call) -> Values:
        plan = "FREE" if self.free_plan else "PAID"
        return {"accountId": ACCOUNT, "accountPlanType": plan, "accountPlanStatus": "ACTIVE"}

    def CreateLoadBalancer(self, call: Call) -> None:
        if self.refuses_load_balancers:
            message = "This AWS account currently does not support creating load balancers."
            raise ApiError("OperationNotPermitted", f"{message} For more information, please contact AWS Support.")

    def CreateServiceLinkedRole(self, call: Call) -> Values | None:
        if call.params["AWSServiceName"] == "ecs.amazonaws.com":
            return {"Role": self._create_role(ECS_ROLE, "/aws-service-role/ecs.amazonaws.com/")}
        if call.params["AWSServiceName"] != "spot.amazonaws.com":
            return None
        if self.has_spot_role:
            message = f"Service role name {SPOT_ROLE} has been taken in this account, please try a different suffix."
            raise ApiError("InvalidInput", message)
        return {"Role": self._create_spot_role()}

    def _create_spot_role(self) -> Values:
        self.has_spot_role = True
        return self._create_role(SPOT_ROLE, SPOT_ROLE_PATH)

    def _create_role(self, name: str, path: str) -> Values:
        iam = self._cloud.backend.client("iam")
        role = iam.create_role(RoleName=name, Path=path, AssumeRolePolicyDocument="{}")["Role"]
        return {**role, "AssumeRolePolicyDocument": "{}"}


def denial(action: str, cause: str, code: str = "UnauthorizedOperation") -> ApiError:
    message = f"User: arn:aws:iam::{ACCOUNT}:user/caller is not authorized to perform: {action} {cause}."
    if code == "UnauthorizedOperation":
        message += f" Encoded authorization failure message: {'g4oZ' * 200}"
    return ApiError(code, message, 403)
