"""What users of Parsl and of dask-jobqueue write for a Slurm cluster; `test_slurm.py` runs it."""

from __future__ import annotations

import os
import time
from typing import Any

from calls import add, fail


def with_parsl() -> None:
    import parsl
    from parsl.launchers import SimpleLauncher, SrunLauncher
    from parsl.providers import SlurmProvider

    provider = SlurmProvider(partition="default", launcher=SrunLauncher(), max_blocks=1, cmd_timeout=60)
    executor = parsl.HighThroughputExecutor(provider=provider, address="127.0.0.1", max_workers_per_node=1)
    with parsl.load(parsl.Config(executors=[executor], strategy="none", strategy_period=0.5)):
        sums = [parsl.python_app(add)(number, 10) for number in range(5)]
        assert parsl.python_app(add)(sums[3], sums[4]).result() == 27
        assert repr(parsl.python_app(fail)("spoilt").exception()) == "ValueError('bad spoilt')"

    # How the provider reads the ends of jobs.
    provider = SlurmProvider(launcher=SimpleLauncher(), cmd_timeout=60)
    provider.script_dir = os.getcwd()
    jobs = [provider.submit(command, 1) for command in ("true", "exit 3", "sleep 600")]
    while not all(status.terminal for status in provider.status(jobs[:2])):
        time.sleep(0.1)
    assert provider.cancel(jobs[2:]) == [True]
    assert [status.state.name for status in provider.status(jobs)] == ["COMPLETED", "FAILED", "CANCELLED"]


def with_parsl_array() -> None:
    """One block of two elements. Parsl can't read the state of an array, from Slurm either: it knows no job `42_0`."""
    import parsl
    from parsl.launchers import SimpleLauncher
    from parsl.providers import SlurmProvider

    provider = SlurmProvider(scheduler_options="#SBATCH --array=3,5", exclusive=False, launcher=SimpleLauncher(), cmd_timeout=60)
    executor = parsl.HighThroughputExecutor(provider=provider, address="127.0.0.1", max_workers_per_node=1)
    with parsl.load(parsl.Config(executors=[executor], strategy="none", strategy_period=0.5)):
        os.mkdir("met")
        calls = [parsl.python_app(meet)(os.path.abspath("met")) for _ in range(2)]
        assert {call.result() for call in calls} == {"3", "5"}
        assert repr(parsl.python_app(fail)("spoilt").exception()) == "ValueError('bad spoilt')"


def meet(folder: str) -> str:
    """The index of the element that runs this call, once another element runs one too."""
    # Parsl may send a function without its module's names.
    import os
    import time

    index = os.environ["SLURM_ARRAY_TASK_ID"]
    os.mkdir(os.path.join(folder, index))
    while len(os.listdir(folder)) < 2:
        time.sleep(0.1)
    return index


def dask_cluster(**more: Any) -> Any:
    from dask_jobqueue import SLURMCluster

    scheduler = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
    worker = ["--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
    return SLURMCluster(cores=2, processes=1, memory="1GB", nanny=False, scheduler_options=scheduler, worker_extra_args=worker, **more)


def with_dask() -> None:
    from distributed import Client

    with dask_cluster() as cluster, Client(cluster) as client:
        # The grid has room for two of these jobs, so the third ends only by `scancel`.
        cluster.scale(jobs=3)
        client.wait_for_workers(2)
        assert client.gather(client.map(add, range(20), b=1)) == list(range(1, 21))
        assert len(set(client.run(os.getenv, "SLURM_JOB_ID").values())) == 2
        assert repr(client.submit(fail, "spoilt").exception()) == "ValueError('bad spoilt')"


def with_dask_array() -> None:
    from distributed import Client

    # Dask's workers need distinct names. The grid has room for two elements, so the third waits until `scancel`.
    cluster = dask_cluster(name="element-${SLURM_ARRAY_TASK_ID}", job_extra_directives=["--array=1-3"])
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=1)
        client.wait_for_workers(2)
        assert client.gather(client.map(add, range(20), b=1)) == list(range(1, 21))
        assert set(client.run(os.getenv, "SLURM_ARRAY_TASK_ID").values()) == {"1", "2"}
        assert repr(client.submit(fail, "spoilt").exception()) == "ValueError('bad spoilt')"
