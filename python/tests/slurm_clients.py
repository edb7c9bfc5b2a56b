"""What users of Parsl and of dask-jobqueue write for a Slurm cluster; `test_slurm.py` runs it. Neither submits arrays."""

from __future__ import annotations

import os
import time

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


def with_dask() -> None:
    from dask_jobqueue import SLURMCluster
    from distributed import Client

    scheduler = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0"}
    worker = ["--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
    cluster = SLURMCluster(cores=2, processes=1, memory="1GB", nanny=False, scheduler_options=scheduler, worker_extra_args=worker)
    with cluster, Client(cluster) as client:
        # The grid has room for two of these jobs, so the third ends only by `scancel`.
        cluster.scale(jobs=3)
        client.wait_for_workers(2)
        assert client.gather(client.map(add, range(20), b=1)) == list(range(1, 21))
        assert len(set(client.run(os.getenv, "SLURM_JOB_ID").values())) == 2
        assert repr(client.submit(fail, "spoilt").exception()) == "ValueError('bad spoilt')"
