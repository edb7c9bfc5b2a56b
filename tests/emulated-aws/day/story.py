"""What happens to the grid in its day, and what is counted in the evening."""

from __future__ import annotations

import argparse
import json
import time
from pathlib import Path
from typing import Any

from day.deployment import SLOTS, deploy
from emulator import ZONES
from emulator.account import Account
from emulator.instances import Instance
from emulator.shell import Failed, run, until

POOL, MACHINES = "lab-cpu", 6
# One array for each event that happens under load.
ARRAYS = 5
INPUTS = 10
# An array keeps the whole pool busy for so many seconds, whatever its size.
ARRAY_SECONDS = 50
# EC2 gives 120.
NOTICE_SECONDS = 45
# The most that a worker may take from its launch to its session.
BOOT_SECONDS = 10
# Machines have every fifth call to each of these services throttled, all day.
THROTTLED, THROTTLED_EVERY = ["autoscaling", "cloudwatch", "ec2", "elasticfilesystem", "logs", "ssm", "sts"], 5


def play(options: argparse.Namespace) -> int:
    """Prints each event with its time, then the figures. Returns 0 if nothing went wrong."""
    account = Account(options.logs)
    account.restrictions.fleet_needs_run_instances = options.fallback
    throttles = [account.faults.throttle(f"{name}:*", every=THROTTLED_EVERY, machines_only=True) for name in THROTTLED]
    day = Day(account, options.tasks // ARRAYS)
    events = [day.bootstrap, day.growth, *(getattr(day, name) for name in options.events), day.idle]
    try:
        for event in events:
            began = time.monotonic()
            event()
            print(f"{time.monotonic() - began:5.0f} s  {event.__doc__}", flush=True)
        faults = day.faults()
    except Failed as failure:
        print(f"error: {failure}", *account.permissions.denied, f"the machines' logs are in {options.logs}", sep="\n")
        return 1
    print(f"\n{sum(day.acknowledged.values()):7}  tasks acknowledged")
    print(f"{sum(throttle.hits for throttle in throttles):7}  calls throttled")
    print(f"{day.overlaps():7}  launches that failed while the previous machine held the network interface")
    print(f"{day.boot_seconds:5.1f} s  from launch to joined, of {BOOT_SECONDS} that are allowed")
    for name, found in faults.items():
        print(f"{len(found):7}  {name}", *sorted(found)[:10], sep="\n         ")
    return int(any(faults.values()) or day.boot_seconds >= BOOT_SECONDS)


def ask(*words: object) -> Any:
    return json.loads(run("millgrid", "-o", "json", *words))


class Day:
    """The events, in their order."""

    def __init__(self, account: Account, array_size: int) -> None:
        self.account, self.groups, self.array_size = account, account.groups, array_size
        #: The number of tasks by job.
        self.acknowledged: dict[int, int] = {}
        #: Workers that the day itself took away.
        self.struck: set[str] = set()
        self.boot_seconds = self.cpus = 0.0
        self.bucket = ""

    def bootstrap(self) -> None:
        """Terraform applies; three coordinators boot and begin a grid by themselves"""
        self.bucket = deploy(self.account)
        self._whole()

    def growth(self) -> None:
        """the pool grows from 0 to 6; workers come in by their IAM role"""
        for number in range(INPUTS):
            self.account.client("s3").put_object(Bucket=self.bucket, Key=f"jobs/in/{number}", Body=f"{number * 7}")
        until("the grid has learned its pool", lambda: ask("pool", "ls"))
        run("millgrid", "pool", "set", "cpu", "--max", MACHINES, "--idle", "20s", "--backlog", "0s")
        # The first job also shows that tasks can't take the machine's role.
        run("millgrid", "run", "--timeout", "4m", "--", "bash", "-c", "! timeout 5 bash -c '< /dev/tcp/169.254.169.254/80'")
        has_fallen_back = "falls back" in run("millgrid", "pool", "show", "cpu")
        if has_fallen_back != self.account.restrictions.fleet_needs_run_instances:
            raise Failed(f"the pool has{'' if has_fallen_back else ' not'} fallen back to its desired capacity")
        (worker,) = ask("worker", "ls")
        self.boot_seconds = self.account.boot_seconds(worker)
        run("millgrid", "run", "--timeout", "4m", "--", "touch", "/efs/morning")
        # Two tasks at a time on each machine, however large this one is.
        self.cpus = worker["capacity"]["cpu_milli"] / 2000
        self._load()

    def spot(self) -> None:
        """spot notices take two workers"""
        self._load()
        for instance in self.groups.of(POOL)[:2]:
            self.struck.add(instance.id)
            instance.reclaim(NOTICE_SECONDS)
        until("both are gone", lambda: not self.struck & set(self.account.instances))

    def zone(self) -> None:
        """the leader's zone is cut off with its NAT gateway until the pool has grown elsewhere, then comes back"""
        self._load()
        # The first zone would have the only NAT gateway, if there were only one.
        zone = ZONES[0]
        slot = next(slot for slot in SLOTS if self._coordinator(slot).zone == zone)
        if ask("cluster", "status")["leader"] != slot:
            run("millgrid", "cluster", "transfer-leader", slot)
        with self.groups.lock:
            self.groups.closed.add(zone)
            self.account.network.down.add(zone)
            cut = {id for id, instance in self.account.instances.items() if instance.zone == zone}
            for id in cut:
                self.account.instances[id].machine.connect(False)
        self.struck |= cut
        self._submit(1)
        before = set(self.account.instances)
        until("its workers are given up", lambda: not cut & self._workers())
        self._submit(self.array_size // 4)
        until("a new worker joins in another zone", lambda: self._workers() - before)
        with self.groups.lock:
            for id in cut & set(self.account.instances):
                self.account.instances[id].machine.connect(True)
            self.groups.closed.clear()
            self.account.network.down.clear()
        self._whole()

    def disk(self) -> None:
        """the leader is lost with its disk, and its group replaces it"""
        self._load()
        status = ask("cluster", "status")
        self._destroy([status["leader"]])
        self._submit(1)
        self._whole(without=next(one["id"] for one in status["members"] if one["name"] == status["leader"]))

    def upgrade(self) -> None:
        """each coordinator moves to a new machine with its volume, as for a new image"""
        self._load()
        disks = self._whole()
        for slot in SLOTS:
            old = self._coordinator(slot).id
            terminate = self.account.client("autoscaling").terminate_instance_in_auto_scaling_group
            terminate(InstanceId=old, ShouldDecrementDesiredCapacity=False)
            until("the hook lets the machine go", lambda: old not in self.account.instances)
            self._submit(1)
            if self._whole() != disks:
                raise Failed(f"the new machine of {slot} didn't take the slot's volume")
        if self.overlaps() < len(SLOTS):
            raise Failed("the launches didn't overlap the terminations")

    def idle(self) -> None:
        """the work ends, and the pool returns to 0"""
        until("all jobs have ended", lambda: not ask("ls"), 600 + self.array_size)
        until("the pool is empty", lambda: not self.groups.of(POOL) and not self.groups[POOL].desired)

    def restore(self) -> None:
        """all three disks are lost; a backup is restored, and jobs find an output and a file on EFS from before"""
        run("millgrid", "cluster", "backup", "now")
        self._destroy(SLOTS)
        machine = self._coordinator("c1").machine
        until("c1 has booted", lambda: machine.run("systemctl is-active millgrid-coordinator"))
        restore = "millgrid-coordinator restore --from latest --config /etc/millgrid/coordinator.toml"
        machine.run("systemctl stop millgrid-coordinator")
        machine.run(f"setpriv --reuid millgrid --regid millgrid --clear-groups {restore}")
        machine.run("systemctl start millgrid-coordinator")
        until("three coordinators are ready", lambda: self._healthy() == len(SLOTS))
        run("millgrid", "cluster", "accept")
        self._whole()
        output = f"job:{min(self.acknowledged)}.3/3:earlier"
        run("millgrid", "run", "--timeout", "4m", "--in", output, "--", "grep", "-x", "24", "earlier")
        run("millgrid", "run", "--timeout", "4m", "--", "test", "-e", "/efs/morning")

    def faults(self) -> dict[str, set[str]]:
        """What must be empty in the evening, by name."""
        lost, wrong, killed = set(), set(), set()
        for job, count in self.acknowledged.items():
            tasks = ask("show", job, "--tasks", "--attempts")["task_list"]
            done = {task["index"] for task in tasks if task["state"] == "succeeded"}
            lost |= {f"{job}.{index}" for index in range(count) if index not in done}
            wrong |= {f"{job}.{index}" for index in done if self._output(job, index) != index % INPUTS * 7 + index}
            for task in tasks:
                ended = [one for one in task["attempt_list"][:-1] if one["worker"] not in self.struck]
                killed |= {f"{job}.{task['index']} on {one['worker']}: {one['cause']}" for one in ended}
        ec2, coordinators = self.account.client("ec2"), {self._coordinator(slot).id for slot in SLOTS}
        running = ec2.describe_instances(Filters=[{"Name": "instance-state-name", "Values": ["running"]}])
        instances = {one["InstanceId"] for each in running["Reservations"] for one in each["Instances"]}
        volumes = ec2.describe_volumes()["Volumes"]
        return {
            "tasks lost or failed": lost,
            "outputs wrong or missing": wrong,
            "running tasks killed by scale-in, or by the loss of a coordinator": killed,
            "instances left over": instances - coordinators,
            "volumes left over": {one["VolumeId"] for one in volumes if not one["Attachments"]},
            "calls that the IAM policies deny": self.account.permissions.denied,
            "calls without a route, outside the lost zone": {
                call for call in self.account.network.stranded if ZONES[0] not in call
            },
        }

    def overlaps(self) -> int:
        return sum("in use" in (one["StatusMessage"] or "") for one in self.groups.activities)

    def _healthy(self) -> int:
        balancer = self.account.network.balancers.get("lab-grid")
        return balancer.healthy() if balancer else 0

    def _submit(self, count: int) -> None:
        Path("rows").write_text("".join(f"{index % INPUTS}\n" for index in range(count)))
        jobs, seconds = f"s3://{self.bucket}/jobs", ARRAY_SECONDS * MACHINES * 2 / self.array_size
        data = ["--in", f"{jobs}/in/{{line}}:number", "--out", f"{{index}}={jobs}/out/{{job}}/"]
        script = f"sleep {seconds:.2f}; echo $(($(cat number) + {{index}})) > {{index}}"
        job = ask("submit", "--each-line", "rows", "--cpus", self.cpus, *data, "--", "sh", "-c", script)
        self.acknowledged[job["id"]] = count

    def _load(self) -> None:
        self._submit(self.array_size)
        until("the pool is full", lambda: len(self._workers() & set(self.account.instances)) >= MACHINES)

    def _workers(self) -> set[str]:
        return {worker["name"] for worker in ask("worker", "ls") if worker["state"] != "lost"}

    def _output(self, job: int, index: int) -> int | None:
        s3 = self.account.client("s3")
        try:
            return int(s3.get_object(Bucket=self.bucket, Key=f"jobs/out/{job}/{index}")["Body"].read())
        except s3.exceptions.NoSuchKey:
            return None

    def _coordinator(self, slot: str) -> Instance:
        return until(f"{slot} has a machine", lambda: self.groups.of(f"lab-{slot}"))[0]

    def _destroy(self, slots: list[str]) -> None:
        """Takes coordinators away with their volumes, before their groups can replace them."""
        with self.groups.lock:
            for slot in slots:
                self.groups.power_off(self._coordinator(slot))
                tagged = [{"Name": "tag:millgrid:slot", "Values": [f"lab/{slot}"]}]
                (volume,) = self.account.client("ec2").describe_volumes(Filters=tagged)["Volumes"]
                self.account.client("ec2").delete_volume(VolumeId=volume["VolumeId"])

    def _whole(self, without: object = None) -> set[object]:
        """Waits for three healthy voters with one digest, and returns the ids of their disks."""

        def disks() -> set[object]:
            members = ask("cluster", "status")["members"]
            voters = [one for one in members if one["state"] == "voter" and one["digest"] and one["id"] != without]
            well = len(voters) == self._healthy() == len(SLOTS)
            return {one["id"] for one in voters} if well and len({one["digest"] for one in voters}) == 1 else set()

        return until("three coordinators vote, agree and are healthy", disks)
