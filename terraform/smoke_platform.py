"""The checks of `aws-smoke --platform`: Amazon Linux, GPUs, Session Manager, and what `millgrid aws` assumes.

They are independent of one another, and each one's docstring is its line in the report.
"""

from __future__ import annotations

import argparse
import datetime
import ipaddress
import json
import os
import subprocess
import tempfile
import uuid
from collections.abc import Callable
from typing import Any

from botocore.exceptions import ClientError

COORDINATORS = ("c1", "c2", "c3")
STANDARD_QUOTA = "L-1216C47A"
IMAGE = "public.ecr.aws/docker/library/debian:12-slim"
#: Seconds for a machine to boot and run a job; GPU machines take longest.
JOB_TIMEOUT = 1200


class Platform:
    """The checks. `smoke` is the module `smoke`, and `grid` its `Smoke`, which cancels their jobs at the end."""

    def __init__(self, smoke: Any, grid: Any, session: Any, options: argparse.Namespace) -> None:
        self.smoke, self.grid, self.session, self.options = smoke, grid, session, options
        self.expect: Callable[[object, str], None] = smoke.expect
        self.tunnel = f"ssm://{session.region_name}/{options.name}"

    def checks(self) -> list[Callable[[], None]]:
        """The checks that the options allow. The others are named in notes."""
        checks = [self.amazon_linux, self.sandbox, self.scratch, self.versions, self.declared, self.tunnel_opens]
        checks += [self.usage, self.metrics, self.logs, self.console]
        balancer = self.public_balancer()
        for check, can_run, need in [
            (self.gpus, self.options.gpu_pool, "--gpu-pool"),
            (self.tunnel_policy, self.options.tunnel_profile, "--tunnel-profile"),
            (self.ecr, self.options.ecr_image, "--ecr-image"),
            (self.secrets, self.options.secret, "--secret"),
            (self.public, balancer, "a grid with --allow"),
            (self.fips, self.session.region_name.startswith("us-"), "a region in the US"),
        ]:
            if can_run:
                checks.append(check)
            else:
                print(f"skipped {check.__doc__}\n        it needs {need}")
        return [*checks, self.batch]

    def amazon_linux(self) -> None:
        """workers run Amazon Linux 2023 with glibc 2.34, uv, and Python 3.10 to 3.14"""
        script = """
            grep -q platform:al2023 /etc/os-release
            test "$(getconf GNU_LIBC_VERSION)" = "glibc 2.34"
            uv --version
            for minor in 10 11 12 13 14; do python3.$minor -c 'import ssl'; done"""
        self.run("--", "sh", "-exc", script)

    def sandbox(self) -> None:
        """that kernel runs tasks in the sandbox, and in an image from a registry"""
        self.run("--constraint", "sandbox=on", "--image", IMAGE, "--", "test", "-e", "/etc/debian_version")

    def versions(self) -> None:
        """instances report their launch template's version as a number, by which `aws upgrade` finds outdated ones"""
        self.run("--", "true")
        for member in (*COORDINATORS, self.options.pool):
            instances = self.grid.group(f"{self.options.name}-{member}")["Instances"]
            versions = [instance.get("LaunchTemplate", {}).get("Version", "") for instance in instances]
            self.expect(versions and all(map(str.isdigit, versions)), f"{member} reports {versions}")

    def declared(self) -> None:
        """the coordinators have read the pool from Parameter Store"""
        pool = self.smoke.millgrid("pool", "show", self.options.pool)
        self.expect(pool.get("declared"), "it was created by hand; is `declare_pools` set?")

    def tunnel_opens(self) -> None:
        """the Session Manager tunnel reaches the grid"""
        self.expect_voters(self.tunnel)

    def usage(self) -> None:
        """the vCPU quota names a usage metric, which counts the coordinators within five minutes"""
        quota = self.session.client("service-quotas").get_service_quota(ServiceCode="ec2", QuotaCode=STANDARD_QUOTA)
        metric = quota["Quota"].get("UsageMetric")
        self.expect(metric, "the quota has no usage metric")
        used = self.maximum(metric["MetricNamespace"], metric["MetricName"], metric["MetricDimensions"])
        self.expect(used >= 2 * len(COORDINATORS), f"it reports {used} vCPUs")

    def metrics(self) -> None:
        """the coordinators' metrics arrive in CloudWatch"""
        self.expect(self.maximum("Millgrid/Grid", "Leader", {"Grid": self.options.name}), "`Leader` has no recent 1")

    def logs(self) -> None:
        """machines' logs arrive in their encrypted log groups"""
        for kind in ("coordinators", "workers"):
            group = f"/millgrid/{self.options.name}/{kind}"
            streams = self.session.client("logs").describe_log_streams(logGroupName=group)["logStreams"]
            self.expect(any("firstEventTimestamp" in stream for stream in streams), f"{group} has no events")

    def console(self) -> None:
        """a machine's console shows how it has booted"""
        output = self.grid.ec2.get_console_output(InstanceId=self.first_coordinator(), Latest=True).get("Output", "")
        self.expect("this machine is ready" in output, "`millgrid-machine` isn't in it")

    def gpus(self) -> None:
        """a task sees exactly its GPU, also in an image, and the worker's model is the one that its pool expects"""
        pool, command = self.options.gpu_pool, ("--", "sh", "-exc", 'test "$(nvidia-smi -L | grep -c ^GPU)" = 1')
        declared = self.session.client("ssm").get_parameter(Name=f"/{self.options.name}/pools/{pool}")
        expected = json.loads(declared["Parameter"]["Value"])["expected_labels"].get("gpu_model")
        self.run("--gpus", "1", *command, pool=pool)
        workers = [worker for worker in self.smoke.millgrid("worker", "ls") if worker["pool"] == pool]
        models = {worker["labels"].get("gpu_model") for worker in workers}
        self.expect(None not in models and (not expected or models == {expected}), f"{models}, not {expected}")
        self.run("--gpus", "1", "--image", IMAGE, *command, pool=pool)

    def tunnel_policy(self) -> None:
        """the tunnel's policy allows the tunnel's document, and neither a shell nor another port"""
        limited = self.smoke.boto3.Session(
            profile_name=self.options.tunnel_profile, region_name=self.session.region_name
        )
        ssm, target = limited.client("ssm"), self.first_coordinator()
        for document, is_allowed in [
            ({"DocumentName": f"{self.options.name}-tunnel"}, True),
            ({}, False),
            ({"DocumentName": "AWS-StartPortForwardingSession"}, False),
        ]:
            try:
                session = ssm.start_session(Target=target, **document)["SessionId"]
            except ClientError as error:
                if is_allowed or error.response["Error"]["Code"] != "AccessDeniedException":
                    raise
            else:
                ssm.terminate_session(SessionId=session)
                self.expect(is_allowed, f"it allows {document or 'a shell'}")

    def ecr(self) -> None:
        """workers pull from ECR with their role, and find the image again"""
        for _ in range(2):
            self.run("--image", self.options.ecr_image, "--", "true")

    def secrets(self) -> None:
        """200 tasks read a secret from Parameter Store without a failed attempt"""
        job = self.run("--array", "1-200", "--secret", f"X={self.options.secret}", "--", "sh", "-c", 'test -n "$X"')
        tasks = self.smoke.millgrid("show", job, "--tasks", "--attempts")["task_list"]
        self.expect(all(len(task["attempt_list"]) == 1 for task in tasks), f"see `millgrid show {job} --attempts`")

    def public(self) -> None:
        """the coordinators' certificates cover the public load balancer, which passes on the caller's address"""
        endpoint = f"https://{self.public_balancer()}:7070"
        self.expect_voters(endpoint)
        job = self.smoke.millgrid("--endpoint", endpoint, "submit", "--hold", "--name", "aws-smoke", "--", "true")
        self.smoke.millgrid("--endpoint", endpoint, "cancel", str(job["id"]))
        caller = self.smoke.millgrid("cluster", "audit", "--since", "5m")[-1]["from"]
        self.expect(ipaddress.ip_address(caller.split(":")[0]).is_global, f"the audit log has {caller}")

    def scratch(self) -> None:
        """all volumes of a worker, also one that it has created itself, are deleted with it"""
        self.run("--", "true")
        for instance in self.grid.group()["Instances"]:
            attribute = self.grid.ec2.describe_instance_attribute(
                InstanceId=instance["InstanceId"], Attribute="blockDeviceMapping"
            )
            kept = [
                one["DeviceName"] for one in attribute["BlockDeviceMappings"] if not one["Ebs"]["DeleteOnTermination"]
            ]
            self.expect(not kept, f"{kept} would stay")

    def fips(self) -> None:
        """`login --aws` works with AWS's FIPS endpoints"""
        settings = {setting["name"]: setting["value"] for setting in self.smoke.millgrid("config", "explain")}
        credentials = self.session.get_credentials().get_frozen_credentials()
        with tempfile.TemporaryDirectory() as home:
            environment = {
                "PATH": os.environ["PATH"],
                "HOME": home,
                "AWS_USE_FIPS_ENDPOINT": "true",
                "AWS_ACCESS_KEY_ID": credentials.access_key,
                "AWS_SECRET_ACCESS_KEY": credentials.secret_key,
                **({"AWS_SESSION_TOKEN": credentials.token} if credentials.token else {}),
            }
            login = ["millgrid", "login", "--aws", "--endpoint", settings["endpoints"], "--ca", settings["ca"]]
            ended = subprocess.run(login, env=environment, capture_output=True, text=True, timeout=120, check=False)
        self.expect(ended.returncode == 0, ended.stderr.strip())

    def batch(self) -> None:
        """one call launches two instances, also when it is repeated, and one call terminates both"""
        self.grid.clean()
        token = uuid.uuid4().hex
        instances = self.launch(2, token)
        self.expect(self.launch(2, token) == instances, "the repeated call names other instances")
        self.smoke.until("the group counts two in service", lambda: self.has_in_service(2))
        self.grid.scaling.terminate_instance_in_auto_scaling_group(
            AutoScalingGroupName=self.grid.name, InstanceIds=instances, ShouldDecrementDesiredCapacity=True
        )
        self.smoke.until("the group is empty", self.grid.is_empty)

    def launch(self, count: int, token: str) -> list[str]:
        launched = self.grid.scaling.launch_instances(
            AutoScalingGroupName=self.grid.name,
            RequestedCapacity=count,
            ClientToken=token,
            AvailabilityZones=self.grid.group()["AvailabilityZones"][:1],
            RetryStrategy="none",
        )
        instances = sorted(instance for some in launched.get("Instances", []) for instance in some["InstanceIds"])
        self.expect(len(instances) == count, f"it launched {instances}: {launched.get('Errors')}")
        return instances

    def has_in_service(self, count: int) -> bool:
        group = self.grid.group()
        states = [instance["LifecycleState"] for instance in group["Instances"]]
        return states == ["InService"] * count and group["DesiredCapacity"] == count

    def first_coordinator(self) -> str:
        return str(self.grid.group(f"{self.options.name}-c1")["Instances"][0]["InstanceId"])

    def run(self, *arguments: str, pool: str = "") -> str:
        """Runs a job to its successful end, and returns its ID."""
        options = ["--name", "aws-smoke", "--cpus", "0.1", "--constraint", f"pool={pool or self.options.pool}"]
        job = str(self.smoke.millgrid("submit", *options, *arguments)["id"])
        self.grid.jobs.append(job)
        ends = f"job {job} ends; see `millgrid explain {job}`"
        self.smoke.until(ends, lambda: self.smoke.millgrid("show", job)["end_time"], JOB_TIMEOUT)
        self.grid.jobs.remove(job)
        self.expect(self.smoke.millgrid("show", job)["state"] == "succeeded", f"see `millgrid logs {job}`")
        return job

    def expect_voters(self, endpoint: str) -> None:
        members = self.smoke.millgrid("--endpoint", endpoint, "cluster", "status")["members"]
        self.expect(sum(member["reachable"] for member in members) == len(COORDINATORS), "a coordinator is missing")

    def public_balancer(self) -> str:
        """Its DNS name; empty if there is none, or if load balancers may not be listed."""
        try:
            found = self.session.client("elbv2").describe_load_balancers(Names=[f"{self.options.name}-public"])
        except ClientError:
            return ""
        return str(found["LoadBalancers"][0]["DNSName"])

    def maximum(self, namespace: str, name: str, dimensions: dict[str, str]) -> float:
        """A metric's maximum in the last five minutes."""
        now = datetime.datetime.now(datetime.timezone.utc)
        points = self.session.client("cloudwatch").get_metric_statistics(
            Namespace=namespace,
            MetricName=name,
            Dimensions=[{"Name": key, "Value": value} for key, value in dimensions.items()],
            StartTime=now - datetime.timedelta(minutes=5),
            EndTime=now,
            Period=60,
            Statistics=["Maximum"],
        )["Datapoints"]
        return float(max((point["Maximum"] for point in points), default=0))
