"""What others built on executors and backends, with the real packages."""

from __future__ import annotations

import math
import os

import joblib
import numpy
import pytest
from dask.delayed import delayed
from sklearn.datasets import load_iris
from sklearn.model_selection import GridSearchCV, cross_val_score
from sklearn.tree import DecisionTreeClassifier

import millgrid
import millgrid.joblib
from calls import add


@pytest.fixture(autouse=True)
def backend(client: millgrid.Client) -> None:
    millgrid.joblib.register(client)


def test_joblib_runs_on_the_grid(client: millgrid.Client) -> None:
    before = client.submit("true").id
    with joblib.parallel_config(backend="millgrid", n_jobs=2):
        assert joblib.Parallel()(joblib.delayed(math.sqrt)(n) for n in range(20)) == [n**0.5 for n in range(20)]
    assert client.submit("true").id > before + 1, "jobs were made"
    with joblib.parallel_config(backend="millgrid", n_jobs=2), pytest.raises(ValueError, match="math domain"):
        joblib.Parallel()(joblib.delayed(math.sqrt)(n) for n in (1, -1, 2))
    with joblib.parallel_config(backend="millgrid", n_jobs=-1, cpus=0.5, name="halves"):
        assert joblib.effective_n_jobs() == 4
        assert joblib.Parallel()([joblib.delayed(add)(1, 2)]) == [3]


def test_joblib_never_makes_calls_in_this_process(client: millgrid.Client) -> None:
    # As many as there are at once may be one.
    with joblib.parallel_config(backend="millgrid", n_jobs=-1, cpus=1):
        found = joblib.Parallel(n_jobs=-2)(joblib.delayed(os.getpid)() for _ in range(3))
    assert os.getpid() not in found
    for n_jobs in (2, -1):
        with joblib.parallel_config(backend="millgrid", n_jobs=n_jobs, mem="900G"):
            with pytest.raises(millgrid.Infeasible):
                joblib.Parallel()(joblib.delayed(os.getpid)() for _ in range(3))


def test_jobs_have_the_name_of_the_function_that_joblib_calls(client: millgrid.Client) -> None:
    with joblib.parallel_config(backend="millgrid", n_jobs=2):
        joblib.Parallel()(joblib.delayed(add)(n) for n in range(3))
    assert client.job("last").info().name == "add"


@pytest.mark.soak
def test_an_array_is_sent_once_for_all_fits(client: millgrid.DevClient) -> None:
    def large() -> int:
        return sum(file.stat().st_size >= 2 << 20 for file in (client.grid.state / "s3").rglob("*") if file.is_file())

    x = numpy.random.default_rng(0).random((4000, 100))
    y = x[:, 0] > 0.5
    before = large()
    with joblib.parallel_config(backend="millgrid", n_jobs=2):
        for _ in range(2):
            GridSearchCV(DecisionTreeClassifier(max_features=1), {"max_depth": [1, 2]}, cv=2).fit(x, y)
        assert cross_val_score(DecisionTreeClassifier(random_state=0), x, y, cv=2).min() > 0.9
    assert large() == before + 1


@pytest.mark.soak
def test_a_grid_search_gives_the_same_as_serial() -> None:
    x, y = load_iris(return_X_y=True)
    space = {"max_depth": [1, 2], "min_samples_leaf": [1, 5]}
    serial = GridSearchCV(DecisionTreeClassifier(random_state=0), space, cv=2).fit(x, y)
    with joblib.parallel_config(backend="millgrid", n_jobs=2):
        parallel = GridSearchCV(DecisionTreeClassifier(random_state=0), space, cv=2).fit(x, y)
    assert parallel.best_params_ == serial.best_params_ and parallel.best_score_ == serial.best_score_
    assert numpy.array_equal(parallel.cv_results_["mean_test_score"], serial.cv_results_["mean_test_score"])


def test_dask_takes_the_executor(client: millgrid.Client) -> None:
    parts = [delayed(add)(n, 1) for n in range(6)]
    with client.executor() as executor:
        assert delayed(sum)(parts).compute(scheduler=executor) == 21
