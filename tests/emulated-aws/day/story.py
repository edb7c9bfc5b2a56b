"""What happens to the grid in its day, and what is counted in the evening."""

from __future__ import annotations

import argparse
import json
import time
from pathlib import Path
from typing import Any

from account import SLOTS, Account
from groups import Instance
from shell import Failed, run, until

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


def play(options: argparse.Namespace, home: Path, cgroup: Path) -> int:
    """Prints each event with its time, then the figures. Returns 0 if nothing went wrong."""
    account = Account(options, home, cgroup)
    account.deploy()
    day = Day(account, options.tasks // ARRAYS)
    events = [day.bootstrap, day.growth, day.spot, day.zone, day.disk, day.upgrade, day.idle, day.restore, day.idle]
    try:
        for event in events:
            began = time.monotonic()
            event()
            print(f"{time.monotonic() - began:5.0f} s  {event.__doc__}", flush=True)
        faults = day.faults()
    except Failed as failure:
        print(f"error: {failure}", *account.endpoints.denied, f"the machines' logs are in {options.logs}", sep="\n")
        return 1
    print(f"\n{sum(day.acknowledged.values()):7}  tasks acknowledged")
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

    def bootstrap(self) -> None:
        """three coordinators boot and begin a grid by themselves"""
        self._whole()

    def growth(self) -> None:
        """the pool grows from 0 to 6; workers come in by their IAM role"""
        for number in range(INPUTS):
            self.account.s3.put_object(Bucket=self.account.bucket, Key=f"jobs/in/{number}", Body=f"{number * 7}")
        run("millgrid", "pool", "create", "cpu", "--group", POOL, "--max", MACHINES, "--idle", "20s", "--backlog", "0s")
        # The first job also shows that tasks can't take the machine's role.
        run("millgrid", "run", "--timeout", "4m", "--", "bash", "-c", "! timeout 5 bash -c '< /dev/tcp/169.254.169.254/80'")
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
        until("both are gone", lambda: not self.struck & set(self.groups.instances))

    def zone(self) -> None:
        """the leader's zone is cut off until its workers are given up, then comes back"""
        self._load()
        zone = self.groups.of(POOL)[0].zone
        slot = next(slot for slot in SLOTS if self._coordinator(slot).zone == zone)
        if ask("cluster", "status")["leader"] != slot:
            run("millgrid", "cluster", "transfer-leader", slot)
        with self.groups.lock:
            self.groups.closed.add(zone)
            cut = {id for id, instance in self.groups.instances.items() if instance.zone == zone}
            for id in cut:
                self.groups.instances[id].machine.connect(False)
        self.struck |= cut
        self._submit(1)
        until("its workers are given up", lambda: not cut & self._workers())
        with self.groups.lock:
            for id in cut & set(self.groups.instances):
                self.groups.instances[id].machine.connect(True)
            self.groups.closed.clear()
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
            terminate = self.account.auto_scaling.terminate_instance_in_auto_scaling_group
            terminate(InstanceId=old, ShouldDecrementDesiredCapacity=False)
            until("the hook lets the machine go", lambda: old not in self.groups.instances)
            self._submit(1)
            if self._whole() != disks:
                raise Failed(f"the new machine of {slot} didn't take the slot's volume")

    def idle(self) -> None:
        """the work ends, and the pool returns to 0"""
        until("all jobs have ended", lambda: not ask("ls"), 600 + self.array_size)
        until("the pool is empty", lambda: not self.groups.of(POOL))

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
        until("three coordinators are ready", lambda: self.account.balancer.healthy() == len(SLOTS))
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
        ec2, coordinators = self.account.ec2, {self._coordinator(slot).id for slot in SLOTS}
        running = ec2.describe_instances(Filters=[{"Name": "instance-state-name", "Values": ["running"]}])
        instances = {one["InstanceId"] for each in running["Reservations"] for one in each["Instances"]}
        volumes = ec2.describe_volumes()["Volumes"]
        return {
            "tasks lost or failed": lost,
            "outputs wrong or missing": wrong,
            "running tasks killed by scale-in, or by the loss of a coordinator": killed,
            "instances left over": instances - coordinators,
            "volumes left over": {one["VolumeId"] for one in volumes if not one["Attachments"]},
            "calls that the plan's IAM policies deny": self.account.endpoints.denied,
        }

    def _submit(self, count: int) -> None:
        Path("rows").write_text("".join(f"{index % INPUTS}\n" for index in range(count)))
        jobs, seconds = f"s3://{self.account.bucket}/jobs", ARRAY_SECONDS * MACHINES * 2 / self.array_size
        data = ["--in", f"{jobs}/in/{{line}}:number", "--out", f"{{index}}={jobs}/out/{{job}}/"]
        script = f"sleep {seconds:.2f}; echo $(($(cat number) + {{index}})) > {{index}}"
        job = ask("submit", "--each-line", "rows", "--cpus", self.cpus, *data, "--", "sh", "-c", script)
        self.acknowledged[job["id"]] = count

    def _load(self) -> None:
        self._submit(self.array_size)
        until("the pool is full", lambda: len(self._workers() & set(self.groups.instances)) >= MACHINES)

    def _workers(self) -> set[str]:
        return {worker["name"] for worker in ask("worker", "ls")}

    def _output(self, job: int, index: int) -> int | None:
        s3 = self.account.s3
        try:
            return int(s3.get_object(Bucket=self.account.bucket, Key=f"jobs/out/{job}/{index}")["Body"].read())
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
                (volume,) = self.account.ec2.describe_volumes(Filters=tagged)["Volumes"]
                self.account.ec2.delete_volume(VolumeId=volume["VolumeId"])

    def _whole(self, without: object = None) -> set[object]:
        """Waits for three healthy voters with one digest, and returns the ids of their disks."""

        def disks() -> set[object]:
            members = ask("cluster", "status")["members"]
            voters = [one for one in members if one["state"] == "voter" and one["digest"] and one["id"] != without]
            well = len(voters) == self.account.balancer.healthy() == len(SLOTS)
            return {one["id"] for one in voters} if well and len({one["digest"] for one in voters}) == 1 else set()

        return until("three coordinators vote, agree and are healthy", disks)
