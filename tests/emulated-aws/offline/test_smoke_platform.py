"""`smoke.py --platform` on a made-up account: its calls fit botocore's models, and each fault fails only its check."""

import importlib
from pathlib import Path
from types import SimpleNamespace

import boto3

USAGE = {"MetricNamespace": "AWS/Usage", "MetricName": "ResourceCount", "MetricDimensions": {"Resource": "vCPU"}}
#: A word that only the jobs of one check have.
JOBS = {"amazon_linux": "al2023", "sandbox": "sandbox=on", "gpus": "nvidia-smi", "ecr": "ecr-image"}
FAULTS = [*JOBS, "versions", "declared", "tunnel_opens", "usage", "metrics", "logs", "tunnel_policy", "secrets"]


class Account:
    def __init__(self, fault):
        self.fault, self.job, self.machines = fault, "", 1

    def millgrid(self, *words):
        if words[0] == "submit":
            self.job = " ".join(words)
        labels = {"gpu_model": "a10g"}
        if words[0] == "worker":
            return [{"pool": "gpu", "labels": labels}]
        if words[1] == "audit":
            return [{"from": "8.8.8.8"}]
        is_cut_off = (self.fault, words[1][:3]) in [("tunnel_opens", "ssm"), ("public", "htt")]
        return {
            "id": 1,
            "end_time": "now",
            "state": "failed" if JOBS.get(self.fault, "no job") in self.job else "succeeded",
            "task_list": [{"attempt_list": [{}] * (1 + (self.fault == "secrets"))}],
            "declared": self.fault != "declared",
            "members": [{"reachable": not is_cut_off}] * 3,
        }

    def answer(self, call, asked):
        if call == "StartSession" and asked.get("DocumentName") != "lab-tunnel" and self.fault != "tunnel_policy":
            return {"Error": {"Code": "AccessDeniedException"}}
        if call == "LaunchInstances":
            self.machines = 1 if self.fault == "batch" else asked["RequestedCapacity"]
        if call in ("SetDesiredCapacity", "TerminateInstanceInAutoScalingGroup"):
            self.machines = 0
        template = {"Version": "$Latest" if self.fault == "versions" else "1"}
        instances = [{"InstanceId": "i-1", "LifecycleState": "InService", "LaunchTemplate": template}] * self.machines
        is_silent = (self.fault, asked.get("MetricName")) in [("usage", "ResourceCount"), ("metrics", "Leader")]
        return {
            "AutoScalingGroups": [
                {"Instances": instances, "DesiredCapacity": self.machines, "AvailabilityZones": ["a"]}
            ],
            "Instances": [{"InstanceIds": ["i-1"] * self.machines}],
            "Quota": {"UsageMetric": USAGE},
            "Datapoints": [] if is_silent else [{"Maximum": 6}],
            "logStreams": [{} if self.fault == "logs" else {"firstEventTimestamp": 1}],
            "LoadBalancers": [{"DNSName": "lab-public-1.elb.eu-central-1.amazonaws.com"}],
            "Parameter": {"Value": '{"expected_labels": {"gpu_model": "a10g"}}'},
            "Output": "" if self.fault == "console" else "millgrid-machine: this machine is ready",
            "BlockDeviceMappings": [{"DeviceName": "f", "Ebs": {"DeleteOnTermination": self.fault != "scratch"}}],
            "SessionId": "session",
        }

    def respond(self, model, context, **_):
        answer = self.answer(model.name, context["asked"])
        return SimpleNamespace(status_code=400 if "Error" in answer else 200), answer


def test_each_fault_fails_only_its_check(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "terraform")
    smoke, smoke_platform = importlib.import_module("smoke"), importlib.import_module("smoke_platform")
    account = Account("")
    session = boto3.Session("key", "secret", region_name="eu-central-1")
    session.events.register("before-parameter-build", lambda params, context, **_: context.update(asked=params))
    session.events.register("before-call", account.respond)
    monkeypatch.setattr(smoke, "millgrid", account.millgrid)
    monkeypatch.setattr(smoke, "boto3", SimpleNamespace(Session=lambda **_: session))
    options = SimpleNamespace(
        name="lab", pool="cpu", gpu_pool="gpu", tunnel_profile="guest", ecr_image="ecr-image", secret="ssm:/lab/x"
    )
    checks = smoke_platform.Platform(smoke, smoke.Smoke(session, "lab", "cpu"), session, options).checks()
    for fault in ["", *FAULTS, "console", "scratch", "public", "batch"]:
        account.fault, account.machines = fault, 1
        assert [check.__name__ for check in checks if not smoke.holds(check)] == ([fault] if fault else [])
