"""`smoke.py` on a made-up account: calls and answers fit botocore's models, each fault is found, and nothing is left."""

from __future__ import annotations

import base64
import importlib.util
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import boto3
import pytest
from botocore.validate import ParamValidator

USER_DATA = b'[scratch]\nmount = "/own"\n\n[[efs]]\nfile_system  = "fs-1"\nmount        = "/efs"\n'


class Account:
    """AWS, the grid and the clock; they behave as assumed, but for one fault."""

    def __init__(self, fault: str) -> None:
        self.fault, self.now, self.desired = fault, 0.0, 0
        # By id: when it is gone, once it was terminated.
        self.instances: dict[str, float | None] = {}
        self.launches: dict[str, str] = {}
        self.command: tuple[str, ...] = ()

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        self.instances = {name: end for name, end in self.instances.items() if end is None or end > self.now}

    def launch(self, token: str) -> str:
        if token not in self.launches or self.fault == "token":
            self.desired += 1
            self.launches[token] = f"i-{self.now:.0f}{self.desired}"
            self.instances[self.launches[token]] = None
        return self.launches[token]

    def millgrid(self, verb: str, *words: str) -> Any:
        if verb == "pool":
            return {"groups": [{"name": "lab-cpu"}], "min": 0, "max": 10, "idle_seconds": 300}
        if verb == "worker":
            if self.fault == "interrupt":
                raise KeyboardInterrupt
            return [{"name": "other" if self.fault == "session" else name} for name in self.instances]
        if verb == "submit":
            self.command = words
            if not self.instances and self.fault != "role":
                self.launch("the grid's")
        failed = self.fault == "mounts" and self.command[-1] == "/efs"
        return {"id": 1, "end_time": "now" if self.instances else None, "state": "failed" if failed else "succeeded"}

    def answer(self, call: str, asked: dict[str, Any]) -> dict[str, Any]:
        if call == "DescribeAutoScalingGroups":
            own = self.instances if asked["AutoScalingGroupNames"] == ["lab-cpu"] else {"i-c": None}
            states = {name: "Terminating:Wait" if end else "InService" for name, end in own.items()}
            listed = [{"InstanceId": name, "LifecycleState": states[name], "ProtectedFromScaleIn": True} for name in own]
            return {"AutoScalingGroups": [{"Instances": listed, "DesiredCapacity": self.desired, "AvailabilityZones": ["a"]}]}
        if call == "DescribeVolumes":
            return {"Volumes": [{"Attachments": [] if self.fault == "volumes" else [{"InstanceId": "i-c"}]}]}
        if call == "DescribeInstanceAttribute":
            return {"UserData": {"Value": base64.b64encode(USER_DATA).decode()}}
        if call == "DescribeLifecycleHooks":
            hook = {"LifecycleTransition": "autoscaling:EC2_INSTANCE_TERMINATING", "HeartbeatTimeout": 300}
            return {"LifecycleHooks": [hook]}
        if call == "LaunchInstances":
            return {"Instances": [{"InstanceIds": [self.launch(asked["ClientToken"])]}]}
        if call == "SetDesiredCapacity":
            self.desired = asked["DesiredCapacity"]
            if self.fault == "protection":
                self.instances.clear()
            return {}
        assert call == "TerminateInstanceInAutoScalingGroup"
        if asked["InstanceId"] not in self.instances:
            return {"Error": {"Code": "ValidationError", "Message": "Instance Id not found"}}
        self.instances[asked["InstanceId"]] = self.now + (300 if self.fault == "hook" else 10)
        self.desired -= asked["ShouldDecrementDesiredCapacity"] and self.fault != "decrement"
        return {}

    def respond(self, model: Any, context: dict[str, Any], **_: Any) -> tuple[Any, dict[str, Any]]:
        """Botocore calls this in place of AWS, once it has validated the request."""
        answer = self.answer(model.name, context["asked"])
        if answer and "Error" not in answer:
            report = ParamValidator().validate(answer, model.output_shape).generate_report()
            assert all(line.startswith("Missing required") for line in report.splitlines()), report
        return SimpleNamespace(status_code=400 if "Error" in answer else 200), answer


def script(account: Account) -> Any:
    spec = importlib.util.spec_from_file_location("aws_smoke", Path(__file__).parents[3] / "terraform/smoke.py")
    assert spec and spec.loader
    smoke: Any = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(smoke)
    session = boto3.Session("key", "secret", region_name="eu-central-1")
    session.events.register("before-parameter-build", lambda params, context, **_: context.update(asked=params))
    session.events.register("before-call", account.respond)
    smoke.boto3, smoke.time, smoke.millgrid = SimpleNamespace(Session=lambda **_: session), account, account.millgrid
    return smoke


@pytest.mark.parametrize(
    "fault", ["", "interrupt", "volumes", "token", "session", "mounts", "protection", "hook", "decrement", "role"]
)
def test_each_fault_is_found_and_no_machine_is_left(fault: str, capsys: pytest.CaptureFixture[str]) -> None:
    account = Account(fault)
    smoke = script(account)
    assert smoke.main(["--yes"]) == bool(fault)
    failed = [line for line in capsys.readouterr().out.splitlines() if line.startswith("FAILED")]
    assert failed == ([] if fault in ("", "interrupt") else [f"FAILED  {getattr(smoke.Smoke, fault).__doc__}"])
    assert (account.instances, account.desired) == ({}, 0)


def test_nothing_is_touched_without_consent_or_in_a_pool_that_is_in_use() -> None:
    account = Account("")
    smoke = script(account)
    assert smoke.main([]) == 2 and not account.launches
    busy = account.launch("somebody's")
    assert smoke.main(["--yes"]) == 2 and account.instances == {busy: None}
