"""A newcomer follows `docs/deploy/aws-terraform.md`, once Packer has baked the image."""

from __future__ import annotations

import json
import operator
import os
from datetime import datetime, timedelta, timezone

from emulator import ACCOUNT, Values, inventory
from emulator.account import Account
from emulator.shell import until
from terminal import Terminal

PAGE, SLOTS = "aws-terraform.md", ["c1", "c2", "c3"]
COMPARISONS = {"LessThanThreshold": operator.lt, "GreaterThanThreshold": operator.gt}
# What the guide's inputs leave out.
OVERRIDE = """module "grid" {
  shared_files = {}
  pools        = { for name, pool in var.pools : name => merge(pool, { task_logs = true }) }
}
"""


def follow(account: Account, builder: Terminal) -> None:
    """`builder` is the terminal in which the image was baked."""
    reader = Reader(account, builder)
    for step in [reader.deploy, reader.enter, reader.work, reader.doctor, reader.replace, reader.watch, reader.destroy]:
        step()
        assert not account.permissions.denied, account.permissions.denied
    left = set(builder.blocks) - {*builder.followed, *reader.first.followed, *reader.second.followed}
    assert not left, f"no test runs these blocks of the guide: {left}"


class Reader:
    """The steps, in their order. The reader has two terminals, and the session of an administrator's role."""

    def __init__(self, account: Account, builder: Terminal) -> None:
        self.account, self.before = account, inventory.take(account)
        (account.home / "terraform/override.tf").write_text(OVERRIDE)
        role = {"RoleArn": f"arn:aws:iam::{ACCOUNT}:role/admin", "RoleSessionName": "ada"}
        keys = account.client("sts").assume_role(**role)["Credentials"]
        variables = {**os.environ, "AWS_SESSION_TOKEN": keys["SessionToken"]}
        variables.update(AWS_ACCESS_KEY_ID=keys["AccessKeyId"], AWS_SECRET_ACCESS_KEY=keys["SecretAccessKey"])
        built = {name: builder.variables[name] for name in ["programs", "image"]}
        self.first = Terminal(account.home, variables | built, PAGE)
        self.second = Terminal(account.home, variables, PAGE)

    def deploy(self) -> None:
        """certificates and `terraform apply`; three coordinators begin a grid"""
        for words in ["get-caller-identity\n", "init-ca", "terraform apply"]:
            self.first.follow(words)
        until(
            "three coordinators are ready", lambda: self.account.network.balancers["lab-grid"].healthy() == len(SLOTS)
        )

    def enter(self) -> None:
        """the way in, by a certificate and by an IAM role"""
        self.forward = self.first.start("start-session")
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
        assert self.second.run("aws s3 cp s3://$bucket/jobs/first/9/result.txt -") == "9\n"
        self.second.run("millgrid run -- touch /efs/note")
        assert self.account.shared_files() == {"note"}
        # The second of these tasks waits for the license.
        self.second.run("millgrid license set rare --total 1; millgrid submit --array 0-1 --license rare -- sleep 1h")

    def doctor(self) -> None:
        """`doctor` is content with AWS and the load balancer, here and on a worker"""
        self.second.follow("millgrid doctor")
        self.account.network.has_vpn = True
        inside = "millgrid doctor -o json --endpoint https://grid.lab.internal:7070"
        wanted = {"load balancer", "keep-alive", "coordinators' disks", "versions", "IAM", "S3"}
        until(f"{wanted} are good", lambda: wanted <= good(self.second.run(inside)))
        (worker,) = self.account.groups.of("lab-cpu")
        until(
            "IMDS, IAM and S3 are good", lambda: {"IMDS", "IAM", "S3"} <= good(worker.machine.run(f"{inside} || true"))
        )

    def replace(self) -> None:
        """a coordinator is replaced, and the next machine takes its volume"""
        (old,) = self.account.groups.of("lab-c1")
        self.second.follow("terminate-instance")
        until("the hook lets the machine go", lambda: old.id not in self.account.instances)
        self.forward.wait(60)
        until("the next machine is launched", lambda: self.account.groups.of("lab-c1"))
        self.forward = self.first.start("start-session")
        assert until("three coordinators vote", self._voters) == self.disks

    def watch(self) -> None:
        """CloudWatch has a task's output, and the metric of each alarm"""
        logs = self.account.client("logs")
        events = until("logs arrive", lambda: logs.filter_log_events(logGroupName="/millgrid/lab/tasks/cpu")["events"])
        assert json.loads(events[0]["message"]) == {
            "job": 1,
            "index": 0,
            "attempt": 1,
            "stream": "stdout",
            "line": "hello",
        }
        cloudwatch = self.account.client("cloudwatch")
        alarms = {alarm["AlarmName"]: alarm for alarm in cloudwatch.describe_alarms()["MetricAlarms"]}
        for name, alarm in alarms.items():
            if not alarm["Namespace"].startswith("AWS/"):
                until(f"{name} sees a value that doesn't raise it", lambda alarm=alarm: self._is_content(alarm))
        until("the task that waits is seen", lambda: max(self._statistics(alarms["lab-oldest-waiting-task"])) > 0)

    def destroy(self) -> None:
        """`terraform destroy` leaves nothing"""
        self.second.follow("terraform destroy")
        self.second.follow("delete-parameters")
        left = inventory.take(self.account) - self.before
        assert not left, left

    def _voters(self) -> set[object]:
        members = json.loads(self.second.run("millgrid -o json cluster status"))["members"]
        voters = {one["id"] for one in members if one["state"] == "voter" and one["digest"]}
        return voters if len(voters) == len(SLOTS) else set()

    def _is_content(self, alarm: Values) -> bool:
        breaches = COMPARISONS[alarm["ComparisonOperator"]]
        return any(not breaches(value, alarm["Threshold"]) for value in self._statistics(alarm))

    def _statistics(self, alarm: Values) -> list[float]:
        """What an alarm sees in each of its periods."""
        now, hour = datetime.now(timezone.utc), timedelta(hours=1)
        metric = {name: alarm[name] for name in ["Namespace", "MetricName", "Dimensions", "Period"]}
        found = self.account.client("cloudwatch").get_metric_statistics(
            **metric, Statistics=[alarm["Statistic"]], StartTime=now - hour, EndTime=now + hour
        )
        return [point[alarm["Statistic"]] for point in found["Datapoints"]]


def good(findings: str) -> set[str]:
    return {finding["name"] for finding in json.loads(findings) if finding["judgement"] == "good"}
