"""A newcomer follows `docs/deploy/aws.md` on the emulated account. `packer/tests` runs this with the image that it has baked."""

from __future__ import annotations

import argparse
import json
import operator
import os
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

import boto3
from account import IMAGE, SLOTS, Account
from plan import Resource
from provider import ACCOUNT
from shell import run, until
from terminal import BLOCKS, Terminal

COMPARISONS = {"LessThanThreshold": operator.lt, "GreaterThanThreshold": operator.gt}


def play(options: argparse.Namespace, home: Path, cgroup: Path) -> int:
    """Prints each step with its time. A step that fails raises an exception."""
    reader = Reader(Account(options, home, cgroup), options.programs, home)
    for step in [reader.deploy, reader.enter, reader.work, reader.doctor, reader.replace, reader.watch, reader.destroy]:
        began = time.monotonic()
        step()
        print(f"{time.monotonic() - began:5.0f} s  {step.__doc__}", flush=True)
        assert not reader.account.endpoints.denied, reader.account.endpoints.denied
    left = set(BLOCKS) - {*reader.first.followed, *reader.second.followed}
    assert all("packer build" in block for block in left), f"no test runs these blocks of the guide: {left}"
    return 0


class Reader:
    """The steps, in their order. The reader has two terminals, and the session of an administrator's role."""

    def __init__(self, account: Account, programs: Path, home: Path) -> None:
        self.account = account
        (home / "dist").symlink_to(programs.parents[1])
        # The emulated Session Manager forwards the port itself.
        run("install", "-D", "/bin/true", home / "bin/session-manager-plugin")
        role = {"RoleArn": f"arn:aws:iam::{ACCOUNT}:role/admin", "RoleSessionName": "ada"}
        keys = boto3.client("sts").assume_role(**role)["Credentials"]
        variables = {name: value for name, value in os.environ.items() if name != "AWS_DEFAULT_REGION"}
        variables.update(AWS_ACCESS_KEY_ID=keys["AccessKeyId"], AWS_SECRET_ACCESS_KEY=keys["SecretAccessKey"])
        variables.update(AWS_SESSION_TOKEN=keys["SessionToken"], PATH=f"{home}/bin:{variables['PATH']}")
        self.first = Terminal(home, {**variables, "programs": str(programs), "image": IMAGE})
        self.second = Terminal(home, variables)

    def deploy(self) -> None:
        """certificates and `terraform apply`; three coordinators begin a grid"""
        for words in ["get-caller-identity\n", "init-ca", "terraform apply"]:
            self.first.follow(words)
        self.plan = self.account.create()
        until("three coordinators are ready", lambda: self.account.balancer.healthy() == len(SLOTS))

    def enter(self) -> None:
        """the way in, by a certificate and by an IAM role"""
        self.first.follow("start-session")
        self.second.follow("MILLGRID_ENDPOINT=")
        self.disks = until("three coordinators vote", self._voters)
        assert f"aws:{ACCOUNT}/admin" in self.second.follow("login --aws")

    def work(self) -> None:
        """the first jobs run on a new machine, and write to S3 and to EFS"""
        assert "hello" in self.second.follow("pool create")
        (worker,) = json.loads(self.second.run("millgrid -o json worker ls"))
        print(f"{self.account.boot_seconds(worker):5.1f} s  from a worker's launch to its session")
        self.second.run("millgrid pool set cpu --max 1")
        self.second.follow("--array")
        assert self.account.s3.get_object(Bucket=self.account.bucket, Key="jobs/first/9/result.txt")["Body"].read() == b"9\n"
        self.second.run("millgrid run -- touch /efs/note")
        assert self.account.shared_files() == {"note"}
        # The second of these tasks waits for the license.
        self.second.run("millgrid license set rare --total 1; millgrid submit --array 0-1 --license rare -- sleep 1h")

    def doctor(self) -> None:
        """`doctor` is content with AWS and the load balancer, here and on a worker"""
        self.second.follow("millgrid doctor")
        inside = "millgrid doctor -o json --endpoint https://grid.lab.internal:7070"
        wanted = {"load balancer", "keep-alive", "coordinators' disks", "versions", "IAM", "S3"}
        until(f"{wanted} are good", lambda: wanted <= good(self.second.run(inside)))
        (worker,) = self.account.groups.of("lab-cpu")
        until("IMDS, IAM and S3 are good", lambda: {"IMDS", "IAM", "S3"} <= good(worker.machine.run(f"{inside} || true")))

    def replace(self) -> None:
        """a coordinator is replaced, and the next machine takes its volume"""
        (old,) = self.account.groups.of("lab-c1")
        self.second.follow("terminate-instance")
        until("the hook lets the machine go", lambda: old.id not in self.account.groups.instances)
        assert until("three coordinators vote", self._voters) == self.disks

    def watch(self) -> None:
        """CloudWatch has a task's output, and the metric of each alarm"""
        logs = boto3.client("logs")
        events = until("logs arrive", lambda: logs.filter_log_events(logGroupName="/millgrid/lab/tasks/cpu")["events"])
        assert json.loads(events[0]["message"]) == {"job": 1, "index": 0, "attempt": 1, "stream": "stdout", "line": "hello"}
        for alarm in self.plan.all("cloudwatch_metric_alarm"):
            if not alarm["namespace"].startswith("AWS/"):
                until(f"{alarm['alarm_name']} sees a value that doesn't raise it", lambda: is_content(alarm))
        waiting = self.plan.one("cloudwatch_metric_alarm", alarm_name="lab-oldest-waiting-task")
        until("the task that waits is seen", lambda: max(statistics(waiting)) > 0)

    def destroy(self) -> None:
        """`terraform destroy` leaves no instance and no volume"""
        self.second.follow("terraform destroy")
        self.second.follow("delete-parameters")
        assert not self.account.groups.instances and not self.account.ec2.describe_volumes()["Volumes"]
        assert not boto3.client("ssm").get_parameters_by_path(Path="/lab", Recursive=True)["Parameters"]

    def _voters(self) -> set[object]:
        members = json.loads(self.second.run("millgrid -o json cluster status"))["members"]
        voters = {one["id"] for one in members if one["state"] == "voter" and one["digest"]}
        return voters if len(voters) == len(SLOTS) else set()


def good(findings: str) -> set[str]:
    return {finding["name"] for finding in json.loads(findings) if finding["judgement"] == "good"}


def is_content(alarm: Resource) -> bool:
    breaches = COMPARISONS[alarm["comparison_operator"]]
    return any(not breaches(value, alarm["threshold"]) for value in statistics(alarm))


def statistics(alarm: Resource) -> list[float]:
    """What an alarm sees in each of its periods."""
    now, hour = datetime.now(timezone.utc), timedelta(hours=1)
    found = boto3.client("cloudwatch").get_metric_statistics(
        Namespace=alarm["namespace"],
        MetricName=alarm["metric_name"],
        Dimensions=[{"Name": name, "Value": value} for name, value in alarm["dimensions"].items()],
        Statistics=[alarm["statistic"]],
        Period=alarm["period"],
        StartTime=now - hour,
        EndTime=now + hour,
    )
    return [point[alarm["statistic"]] for point in found["Datapoints"]]
