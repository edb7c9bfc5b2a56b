"""A Dask cluster whose workers are jobs, for those who know dask-jobqueue.

>>> from dask.distributed import Client
>>> from millgrid.dask import MillgridCluster
>>> cluster = MillgridCluster(cores=4, memory="16GB", queue="gpu")
>>> cluster.adapt(minimum=0, maximum=100)
>>> client = Client(cluster)
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar, cast

import dask.utils
from distributed import Scheduler, Security
from distributed.core import Status
from distributed.deploy.adaptive import Adaptive
from distributed.deploy.cluster import Cluster
from distributed.deploy.spec import ProcessInterface, SpecCluster

from ._api.jobs._jobs import TAIL_LINES, Job
from ._base._redraws import last_lines
from ._base._wire import jobs
from ._calls import launch
from ._calls.call_setup import CallSetup
from ._calls.local_files import Copies
from ._calls.options import FixedOptions
from ._calls.payload import CallOptions
from ._connection import _default, _tunnel
from ._errors import MillgridError
from ._following import _watch
from ._options._spec import Needs, Options, build
from ._records._states import job_ended
from ._records._views import JobInfo
from ._ship._files import Inputs, add_file
from ._ship.environments import making
from ._ship.environments._env import Env
from ._ship.environments.own_code import is_own_code
from ._ship.environments.project import Project, with_one_fresh_build
from ._syntax._grammar import literal, refuse

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from ._api._client import Client
    from ._generated.jobs_pb2 import JobSpec

__all__ = ["MillgridCluster", "MillgridWorker"]

T = TypeVar("T")
logger = logging.getLogger("millgrid.dask")

#: No more workers are started after this many in a row have ended without reaching the scheduler.
FUTILE = 3
#: The time that a worker that was asked to end may take before its job is cancelled.
RETIRE_SECONDS = 20.0
#: A worker that has run for this long without reaching the scheduler gets a warning.
CONNECT_SECONDS = 20.0
#: The end of the warnings about a scheduler that workers may not reach.
_WAYS_OUT = (
    "use a VPN and pass this machine's address in it as `host=`, or run the scheduler on the grid too, in a multi-node "
    "job, as in the manual's recipe \"Dask and Ray from a laptop\""
)
#: The time between SIGTERM and SIGKILL, unless `grace` is given: what a worker has is handed over when it retires.
GRACE = "5s"
#: A worker finds modules where this process does, as far as these folders are there.
_LAUNCH = (
    "import os, sys; sys.path += [path for path in {paths!r} if path not in sys.path and os.path.exists(path)]; "
    "from distributed.cli.dask_worker import main; main(prog_name='dask worker')"
)


class MillgridWorker(ProcessInterface):
    """One worker of a cluster: a job with one task. Made by the cluster."""

    def __init__(self, scheduler: str, *, name: str, cluster: Callable[[], MillgridCluster | None], **_: Any) -> None:
        super().__init__(scheduler=scheduler, name=name)
        self.name = name
        self.job: Job | None = None
        self._scheduler_address = scheduler
        self._owner = cluster
        self._attempt = 0
        self._is_expected = False
        self._ended = asyncio.Event()
        self._subscription: _watch.Subscription | None = None

    async def start(self) -> None:
        """Submits the job; returns when the grid has it."""
        cluster = self._owner()
        assert cluster is not None, "a cluster starts its own workers"
        loop = asyncio.get_running_loop()
        try:
            self.job = await _aside(partial(cluster._submit, self.name, self._scheduler_address))
        except MillgridError as error:
            await super().start()
            cluster._start_task(cluster._replace(self, _watch.Change(index=0, error=error)))
            return

        def see(change: _watch.Change) -> None:
            with contextlib.suppress(RuntimeError):  # The loop has ended.
                loop.call_soon_threadsafe(self._see, change)

        self._subscription = cluster._grid_client._hub.follow(self.job.id, see, tasks=True)
        await super().start()

    def _see(self, change: _watch.Change) -> None:
        cluster = self._owner()
        over = change.error is not None or (change.job is not None and job_ended(change.job))
        if over:
            self._ended.set()
        if cluster is None or self.status != Status.running:
            return
        attempt = max((task.attempt for task in change.tasks), default=0)
        if attempt > self._attempt:
            if self._attempt:
                # The worker's machine was lost and the job runs elsewhere, under the same name, which must be free.
                cluster._start_task(cluster._forget(self.name))
            self._attempt = attempt
        if not self._is_expected and any(task.state == jobs.TASK_STATE_RUNNING for task in change.tasks):
            self._is_expected = True
            asyncio.get_running_loop().call_later(cluster._connect_seconds, self._check_arrival)
        if over:
            cluster._start_task(cluster._replace(self, change))

    def _check_arrival(self) -> None:
        """Warns, once for each cluster, if the job runs and its worker hasn't connected."""
        cluster = self._owner()
        if cluster is None or cluster._has_warned or self.status != Status.running or self.job is None:
            return
        if self.name in cluster._arrived or self.name in cast(Scheduler, cluster.scheduler).aliases:
            return
        cluster._has_warned = True
        logger.warning(
            "worker %s (job %s) has run for %g s, but has not reached the scheduler at %s; if the workers can't connect "
            "to this machine, %s",
            self.name, self.job.id, cluster._connect_seconds, self._scheduler_address, _WAYS_OUT,
        )  # fmt: skip

    async def close(self) -> None:
        """Asks the worker to hand over what it has and to end; cancels its job if it doesn't."""
        if self.status in (Status.closing, Status.closed):
            return
        self.status = Status.closing
        cluster = self._owner()
        if cluster is not None and cluster.status == Status.running and await cluster._retire(self.name):
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._ended.wait(), RETIRE_SECONDS)
        if self._subscription is not None:
            self._subscription.close()
        if self.job is not None and not self._ended.is_set():
            try:
                await _aside(partial(self.job.cancel, reason="the Dask cluster does not need it any more"))
            except MillgridError as error:
                logger.warning("job %s of worker %s could not be cancelled: %s", self.job.id, self.name, error)
        await super().close()


class MillgridCluster(SpecCluster):
    """A Dask cluster: the scheduler is in this process, and each worker is a job, that waits in a queue, is explained,
    and runs elsewhere when its machine is lost.

    Args:
        cores: Threads of a worker, and cpus of its job.
        memory: A worker's memory, as Dask writes it: `"16GB"`, `"16GiB"`; not reserved, and the machine's, by default.
        n_workers: The initial number of workers.
        client: The grid; by default that of the innermost `with millgrid.dev()`, else `millgrid.Client()`.
        walltime: Time limit of a worker, as `time`.
        python: The interpreter on the workers; by default that of their environment, or else this one's path.
        env: Variables of the workers, or their Python environment, which needs `distributed`.
        host: Address that the scheduler listens on and workers reach it by; by default all interfaces, on a grid of
            this machine alone the loopback.
        interface: Network interface instead, of scheduler and workers.
        security: `distributed.Security`, or true for a new authority of this cluster; certificates travel along with
            the jobs. Without it whoever reaches the scheduler's port can run code on the workers.
        death_timeout: Seconds after which a worker ends that does not find the scheduler.
        worker_extra_args: More words for `dask worker`.
        scheduler_options: More options of `distributed.Scheduler`.
        dashboard_address: Where the dashboard listens; the loopback alone with a loopback `host`.
        ship, uv, requirements, inputs: The workers' code, packages and data, as in `Client.submit`. Local files are
            read when the cluster is created.
        cache: Directories that the workers on one machine share and keep, as in `Client.submit`.
        keep_links: Send the links in `inputs` as links, as in `Client.submit`.
        extras, groups, package, conda, pixi, pixi_env, fresh_env: More choices of an environment, as in `Client.submit`.
        options: What jobs need besides: queue, labels, constraints, priority, gpus, scratch, ...; by `name` jobs
            and workers are called `NAME-0`, `NAME-1`, ...
    Raises:
        InvalidArgument: An option isn't valid; `field` names it.
    """

    def __init__(
        self,
        cores: int = 1,
        memory: str | int | None = None,
        *,
        n_workers: int = 0,
        client: Client | None = None,
        walltime: str | None = None,
        python: str | None = None,
        env: Env | Mapping[str, str] | None = None,
        host: str | None = None,
        interface: str | None = None,
        protocol: str | None = None,
        security: Security | bool | None = None,
        death_timeout: float = 60,
        worker_extra_args: tuple[str, ...] | list[str] = (),
        scheduler_options: dict[str, Any] | None = None,
        dashboard_address: str = ":8787",
        asynchronous: bool = False,
        loop: Any = None,
        silence_logs: Any = "error",
        shutdown_on_close: bool = True,
        ship: str | os.PathLike[str] | Sequence[str | os.PathLike[str] | ModuleType] = (),
        uv: bool = False,
        requirements: str | os.PathLike[str] | None = None,
        extras: Sequence[str] = (),
        groups: Sequence[str] = (),
        package: str = "",
        conda: str | os.PathLike[str] | None = None,
        pixi: bool = False,
        pixi_env: str = "",
        fresh_env: bool | str = False,
        inputs: Inputs = (),
        keep_links: bool = False,
        cache: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] = (),
        **options: Unpack[Needs],
    ) -> None:
        self._grid_client = client or _default.client()
        if not isinstance(cores, int) or cores < 1:
            raise refuse("cores", f"{cores!r} is not a positive whole number")
        memory_bytes = int(dask.utils.parse_bytes(memory)) if memory is not None else 0
        self._needs = cast(Options, {"cpus": cores, "grace": GRACE, **options})
        self._needs.update({"env": env or {}, "ship": ship, "uv": uv, "inputs": inputs, "keep_links": keep_links})
        self._needs.update({"extras": extras, "groups": groups, "package": package, "pixi": pixi, "pixi_env": pixi_env})
        self._needs.update(with_one_fresh_build(Options(fresh_env=fresh_env)))
        self._needs["cache"] = cache
        if conda is not None:
            self._needs["conda"] = conda
        if requirements is not None:
            self._needs["requirements"] = requirements
        if memory_bytes:
            self._needs["mem"] = f"{math.ceil(memory_bytes / (1 << 20))}M"
        if walltime is not None:
            self._needs["time"] = walltime
        unknown = sorted(set(options) - set(Needs.__annotations__))
        if unknown:
            known = ", ".join(sorted(Needs.__annotations__))
            raise refuse(unknown[0], "there is no such option", f"there are: {known}")
        # The files may have to be read again, from the same places.
        setup = CallSetup.take(self._grid_client, FixedOptions.of(cast(CallOptions, self._needs)), None, Copies(0))
        self._needs = cast(Options, setup.resolved_options())
        project = Project.of({**self._needs, "python": python})
        self._python = python or making.interpreters(in_image=False)[0]
        self._template = self._build()  # Wrong options are told at once.
        if project.env is not None or project.is_built_by_worker:
            self._python = self._template.command[0]
        settings = self._grid_client.settings
        local = settings.dev or all(map(_is_loopback, settings.endpoints))
        if host is None and interface is None and any(map(_tunnel.leads_through, settings.endpoints)):
            logger.warning(
                "this machine reaches the grid through a tunnel, so Dask's workers can't connect to the scheduler here; %s",
                _WAYS_OUT,
            )
        if host is None and interface is None and local:
            host = "127.0.0.1"
        if security is True:
            security = Security.temporary()
        self._tls = _certificates(security) if isinstance(security, Security) else {}
        plain = project.env is None and not project.is_built_by_worker
        paths = [os.path.abspath(path or ".") for path in sys.path if plain or is_own_code(path)]
        paths = [(is_own_code(path) and project.inside(path)) or path for path in paths]
        self._words = [self._python, "-c", _LAUNCH.format(paths=paths)]
        if plain and python is None:
            self._words[:1] = launch.this_python()
        self._words += ["--nthreads", str(cores), "--no-nanny", "--no-dashboard"]
        self._words += ["--death-timeout", f"{death_timeout:g}"]
        self._words += ["--memory-limit", str(memory_bytes)] if memory_bytes else []
        self._words += [] if "chdir" in options else ["--local-directory", "dask-scratch" if project.directory else "dask"]
        self._words += ["--interface", interface] if interface else ["--host", host] if host == "127.0.0.1" else []
        self._words += [*worker_extra_args]
        self._worker_name = options.get("name", "dask-worker")
        # The warning must come before the worker gives up.
        self._connect_seconds = min(CONNECT_SECONDS, death_timeout / 2 or CONNECT_SECONDS)
        self._has_warned = False
        self._arrived: set[str] = set()
        self._numbers = 0
        self._futile = 0
        self._tasks: set[asyncio.Task[None]] = set()
        if host == "127.0.0.1" and dashboard_address.startswith(":"):
            dashboard_address = host + dashboard_address
        scheduler = {
            "host": host, "interface": interface, "security": security or None, "dashboard_address": dashboard_address,
            "protocol": protocol or ("tls://" if security else "tcp://"), **(scheduler_options or {}),
        }  # fmt: skip
        worker = {"nthreads": cores, "memory_limit": memory_bytes, "cluster": weakref.ref(self)}
        super().__init__(
            scheduler={"cls": Scheduler, "options": scheduler},
            worker={"cls": MillgridWorker, "options": worker},
            security=security or None, asynchronous=asynchronous, loop=loop, silence_logs=silence_logs,
            shutdown_on_close=shutdown_on_close,
        )  # fmt: skip
        if n_workers:
            self.scale(n_workers)

    # The public interface

    def scale(self, n: int = 0, memory: str | None = None, cores: int | None = None, jobs: int = 0) -> Any:
        """Sets how many workers there are to be.

        Args:
            n: Workers.
            memory: As many as have so much together.
            cores: As many as have so many together.
            jobs: As `n`, since each is a job.
        """
        self._futile = 0
        return super().scale(max(n, jobs), memory=memory, cores=cores)

    def adapt(
        self, *args: Any, minimum_jobs: int | None = None, maximum_jobs: int | None = None, **options: Any
    ) -> Adaptive:
        """Lets the number of workers follow the work, from `minimum` to `maximum`; see `distributed.Adaptive`."""
        self._futile = 0
        if minimum_jobs is not None:
            options["minimum"] = minimum_jobs
        if maximum_jobs is not None:
            options["maximum"] = maximum_jobs
        return super().adapt(*args, **options)

    @property
    def jobs(self) -> dict[str, Job]:
        """The job of each worker, by the worker's name."""
        return {str(name): worker.job for name, worker in list(self.workers.items()) if worker.job is not None}

    def explain(self) -> str:
        """The reason why workers that have not begun are waiting: one paragraph for each."""
        texts = []
        for name, job in self.jobs.items():
            if (why := job.explain()).state in ("queued", "waiting"):
                texts.append(f"{name}, job {job.id}: {why}")
        return "\n".join(texts)

    def worker_command(self, name: str = "NAME", scheduler: str = "SCHEDULER") -> list[str]:
        """The command of a worker's job."""
        tls = [word for option in self._tls for word in (f"--tls-{option}", f"tls/{option}.pem")]
        return [*self._words, *tls, "--name", name, scheduler]

    # Hooks that `distributed` calls

    def new_worker_spec(self) -> dict[str, Any]:
        """The next worker; no name is used twice."""
        number, self._numbers = self._numbers, self._numbers + 1
        return {f"{self._worker_name}-{number}": self.new_spec}

    def _update_worker_status(self, op: str, msg: Any) -> None:
        if op == "add":
            self._futile = 0
            self._arrived.update(worker["name"] for worker in msg["workers"].values())
        # SpecCluster's handling is skipped: a worker that is out of reach may be on its way to another machine. That it
        # has ended is told by its job.
        Cluster._update_worker_status(self, op, msg)

    # Workers as jobs

    def _build(self) -> JobSpec:
        """The part of a job that all workers share, so that they run the same code."""
        client = self._grid_client
        command, queue = [literal(self._python)], client.settings.queue
        return build(command, self._needs, queue, client._blobs.store, client._archives, same_python=True)

    def _submit(self, name: str, scheduler: str) -> Job:
        try:
            self._grid_client._archives.renew(self._template)
            return self._submit_template(name, scheduler)
        except MillgridError as error:
            if error.reason != "BLOB_NOT_FOUND":
                raise
        # The grid has dropped the files, which no worker has used for a long time.
        earlier, self._template = self._template, self._build()
        if (earlier.archives, earlier.files) != (self._template.archives, self._template.files):
            logger.warning("the cluster's files have changed since it was made, and new workers get the new version")
        return self._submit_template(name, scheduler)

    def _submit_template(self, name: str, scheduler: str) -> Job:
        client = self._grid_client
        spec = jobs.JobSpec()
        spec.CopyFrom(self._template)
        spec.name = name
        spec.command[:] = map(literal, self.worker_command(name, scheduler))
        for option, pem in self._tls.items():
            add_file(spec, f"tls/{option}.pem", pem, client._blobs.store)
        return client._submit(spec)

    def _start_task(self, work: Any) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _forget(self, name: str) -> None:
        """Frees the name of a worker whose machine was lost."""
        scheduler = cast(Scheduler, self.scheduler)
        address = scheduler.aliases.get(name)
        if address is not None:
            await scheduler.remove_worker(address, stimulus_id=f"millgrid-lost-{name}")

    async def _retire(self, name: str) -> bool:
        """Has a worker hand over its data and end; whether there is such a worker."""
        scheduler = cast(Scheduler, self.scheduler)
        known = name in scheduler.aliases
        if known:
            await scheduler.retire_workers(names=[name], close_workers=True)
        return known

    async def _replace(self, worker: MillgridWorker, change: _watch.Change) -> None:
        """A worker's job has ended: another takes its place, if one is wanted."""
        worker.status = Status.closed
        worker._event_finished.set()
        if worker._subscription is not None:
            worker._subscription.close()
        if self.workers.get(worker.name) is worker:
            del self.workers[worker.name]
        if self.worker_spec.pop(worker.name, None) is None or self.status != Status.running:
            return
        await self._forget(worker.name)
        why = str(change.error) if change.error is not None else _ended(change.job)
        if change.job is None or change.job.state != jobs.JOB_STATE_SUCCEEDED:
            self._futile += 1
            tail = await _aside(partial(_tail, worker.job))
            number = f"job {worker.job.id}" if worker.job is not None else "not submitted"
            logger.warning("worker %s, %s, ended: %s%s", worker.name, number, why, tail)
        if self._futile >= FUTILE:
            logger.error("%d workers ended before they reached the scheduler; no more are started until `scale` or "
                         "`adapt` is called", self._futile)  # fmt: skip
            if (adaptive := getattr(self, "_adaptive", None)) is not None:
                adaptive.stop(reason="workers exit right after they start")
            return
        self.worker_spec.update(self.new_worker_spec())
        await self._correct_state()


async def _aside(work: Callable[[], T]) -> T:
    """Runs blocking work on a thread. At the end of the process there are no threads for it any more."""
    try:
        result = asyncio.get_running_loop().run_in_executor(None, work)
    except RuntimeError:
        return work()
    return await result


def _ended(job: jobs.Job | None) -> str:
    if job is None:
        return "its job is gone"
    info = JobInfo.of(job)
    code = f" {info.exit_code}" if info.cause == "exit_code" else ""
    return f"{info.state}, {info.cause or info.reason}{code}"


def _tail(job: Job | None) -> str:
    try:
        lines = list(job.logs(index=0, tail_bytes=4096)) if job is not None else []
    except MillgridError:
        return ""
    return "\n" + last_lines(lines, TAIL_LINES).rstrip() if lines else ""


def _is_loopback(endpoint: str) -> bool:
    host = endpoint.removeprefix("https://").rsplit(":", 1)[0]
    return host.startswith("127.") or host in ("localhost", "[::1]")


def _certificates(security: Security) -> dict[str, bytes]:
    """The files that workers need for TLS, by the option of `dask worker`."""
    found: dict[str, bytes] = {}
    config = security.get_tls_config_for_role("worker")
    for key, option in (("ca_file", "ca-file"), ("cert", "cert"), ("key", "key")):
        if value := config.get(key):
            if "-----BEGIN" in value:
                found[option] = value.encode()
            else:
                with open(value, "rb") as file:
                    found[option] = file.read()
    return found
