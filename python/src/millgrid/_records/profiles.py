"""Where a job's time went, the size that its tasks need, and what a running task does. The grid computes all three."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .._generated import exec_pb2, profile_pb2


@dataclass(frozen=True)
class TimeSplit:
    """The seconds of a job's succeeded and failed tasks, added up."""

    tasks: int
    waiting_seconds: float
    environment_seconds: float
    image_seconds: float
    stage_in_seconds: float
    running_seconds: float
    stage_out_seconds: float
    #: The part of the run time in which tasks waited for a disk.
    disk_wait_seconds: float
    #: The part of the run time in which tasks waited for their CPU limit.
    cpu_limit_seconds: float
    #: A sentence with a remedy for each thing that took most of the time, by its kind, such as `stage_in`.
    bottlenecks: dict[str, str]


@dataclass(frozen=True)
class TaskSize:
    """What the succeeded tasks of jobs with one request have used, and the request that would do."""

    jobs: int
    tasks: int
    asked_cpus: float
    #: 0 for a job without a memory limit.
    asked_memory_mib: int
    asked_gpus: int
    #: The highest average load; `None` if no task ran for a second.
    used_cpus: float | None
    #: The highest peak, without mapped files.
    used_memory_mib: int
    mapped_files_mib: int
    #: `None` if the request should stay as it is.
    advised_cpus: float | None
    #: `None` if the request should stay as it is.
    advised_memory_mib: int | None
    more_cpus_may_help: bool
    ran_out_of_memory: bool


@dataclass(frozen=True)
class TaskProcess:
    """One process of a running task."""

    pid: int
    #: `None` if the parent is not a process of the task.
    parent_pid: int | None
    command: str
    cpu_seconds: float
    memory_mib: int
    #: What its threads are doing, for people.
    activities: list[str]
    files: list[str]
    connections: list[str]
    #: The stack of each thread of a Python process, as `faulthandler` prints it, or `no stacks:` and a reason.
    python_stacks: str | None


def time_split_of(split: profile_pb2.TimeSplit) -> TimeSplit:
    return TimeSplit(
        tasks=split.tasks,
        waiting_seconds=split.waiting_ms / 1000,
        environment_seconds=split.environment_ms / 1000,
        image_seconds=split.image_ms / 1000,
        stage_in_seconds=split.stage_in_ms / 1000,
        running_seconds=split.running_ms / 1000,
        stage_out_seconds=split.stage_out_ms / 1000,
        disk_wait_seconds=split.disk_wait_ms / 1000,
        cpu_limit_seconds=split.cpu_limit_ms / 1000,
        bottlenecks={one.kind: one.text for one in split.bottlenecks},
    )


def size_of(size: profile_pb2.TaskSize) -> TaskSize:
    return TaskSize(
        jobs=size.jobs,
        tasks=size.tasks,
        asked_cpus=size.requested.cpu_milli / 1000,
        asked_memory_mib=size.requested.memory_mib,
        asked_gpus=size.requested.gpus,
        used_cpus=size.used_cpu_milli / 1000 if size.HasField("used_cpu_milli") else None,
        used_memory_mib=size.used_memory_mib,
        mapped_files_mib=size.mapped_files_mib,
        advised_cpus=size.advised_cpu_milli / 1000 if size.HasField("advised_cpu_milli") else None,
        advised_memory_mib=size.advised_memory_mib if size.HasField("advised_memory_mib") else None,
        more_cpus_may_help=size.more_cpus_may_help,
        ran_out_of_memory=size.ran_out_of_memory,
    )


def process_of(process: exec_pb2.TaskProcess) -> TaskProcess:
    return TaskProcess(
        pid=process.pid,
        parent_pid=process.parent_pid or None,
        command=process.command,
        cpu_seconds=process.cpu_ms / 1000,
        memory_mib=-(-process.memory_kib // 1024),
        activities=list(process.activities),
        files=list(process.files),
        connections=list(process.connections),
        python_stacks=process.python_stacks or None,
    )
