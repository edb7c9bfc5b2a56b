"""A process that makes call after call: what one does, the next can't see. Without a grid."""

from __future__ import annotations

import ast
import itertools
import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from calls import add, evaluate
from forkserver import ForkServer
from millgrid._calls import payload


@pytest.fixture
def server(tmp_path: Path) -> Iterator[ForkServer]:
    server = ForkServer(tmp_path)
    try:
        yield server
    finally:
        server.close()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ForkServer]:
    """Calls that change settings, one after the other in the same process as far as it returns."""
    server = ForkServer(tmp_path_factory.mktemp("shared"))
    try:
        yield server
    finally:
        server.close()


SETTINGS = {
    "time zone": ("os.environ['TZ'] = 'Asia/Tokyo'; time.tzset()", "time.localtime(0).tm_hour, time.tzname"),
    "time zone without its variable": (
        "os.environ['TZ'] = 'Asia/Tokyo'; time.tzset(); del os.environ['TZ']", "time.localtime(0).tm_hour, time.tzname",
    ),
    "variables": ("os.environ['LEFT'] = '1'; del os.environ['PATH']", "dict(os.environ, MILLGRID_ENTRY='')"),
    "locale": ("import locale; locale.setlocale(locale.LC_ALL, 'C')", "__import__('locale').setlocale(0)"),
    "umask": ("os.umask(0o77)", "os.stat(open('made', 'w').name).st_mode"),
    "path": ("sys.path.insert(0, '/left'); sys.path.append('/left')", "sys.path"),
    "arguments": ("sys.argv.append('left')", "sys.argv"),
    "recursion limit": ("sys.setrecursionlimit(3210)", "sys.getrecursionlimit()"),
    "garbage collection": ("import gc; gc.disable(); gc.set_threshold(5)", "gc.isenabled(), gc.get_threshold()"),
    "warnings' filters": ("import warnings; warnings.simplefilter('error')", "__import__('warnings').filters[:]"),
    "signal handlers": (
        "import signal; signal.signal(signal.SIGTERM, print); signal.signal(signal.SIGINT, signal.SIG_IGN)",
        "str([signal.getsignal(one) for one in (signal.SIGTERM, signal.SIGINT)])",
    ),
    "decimal context": ("import decimal; decimal.getcontext().prec = 5", "__import__('decimal').getcontext().prec"),
    "decimal context in its place": (
        "import decimal; decimal.setcontext(decimal.Context(prec=5))", "__import__('decimal').getcontext().prec",
    ),
    "context variables": ("LEFT.set(5)", "LEFT.get(None)"),
    "loggers": (
        "import logging; logging.basicConfig(level=5); logging.getLogger('left').setLevel(7); logging.disable(3)",
        "len(logging.root.handlers), logging.root.level, logging.getLogger('left').level, logging.root.manager.disable",
    ),
    "thread's name": ("threading.current_thread().name = 'left'", "threading.current_thread().name"),
    "sockets' patience": ("import socket; socket.setdefaulttimeout(3)", "__import__('socket').getdefaulttimeout()"),
    "numpy's errors": ("import numpy; numpy.seterr(all='raise')", "__import__('numpy').geterr()"),
    "numpy's printing": ("import numpy; numpy.set_printoptions(precision=2)", "str(__import__('numpy').ones(1) / 3)"),
    "temporary directory": ("import tempfile; tempfile.tempdir = '/left'", "__import__('tempfile').gettempdir()"),
    "start method": (
        "import multiprocessing; multiprocessing.set_start_method('spawn')",
        "__import__('multiprocessing').get_start_method(allow_none=True)",
    ),
}  # fmt: skip
#: What they use is there before the first of them.
IMPORTS = "import gc, os, sys, time, signal, logging, threading; LEFT = sys.modules['calls'].__dict__.setdefault('LEFT', "
IMPORTS += "__import__('contextvars').ContextVar('LEFT')); "


@pytest.mark.parametrize("name", SETTINGS)
def test_what_a_call_sets_holds_for_itself_alone(shared: ForkServer, name: str) -> None:
    code, expression = SETTINGS[name]
    before = shared.call(evaluate, IMPORTS, expression)
    during = shared.call(evaluate, IMPORTS + code, expression)
    after = shared.call(evaluate, IMPORTS, expression)
    assert before.returned, before.said
    assert during.value != before.value == after.value
    assert during.returned and during.pid == after.pid, during.said


LEFT_BEHIND = {
    "a thread": "import threading, time; threading.Thread(target=time.sleep, args=(9,), daemon=True).start()",
    "a child": "import subprocess; subprocess.Popen(['sleep', '9'])",
    "a child's child": "import os; os.system('sleep 9 & exit')",
    "a file": "sys.kept = open('/dev/null')",
    "an exit function": "import atexit; atexit.register(print)",
    "a finalizer": "import weakref; weakref.finalize(sys, print)",
    "a limit": "import resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0))",
    "memory": "sys.kept = b'x' * (40 << 20)",
    "a blocked signal": "import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])",
    "a stream": "sys.stdout = open('/dev/null', 'w')",
    "a timer": "import signal; signal.alarm(9)",
    "a module": "sys.modules['made_by_hand'] = type(sys)('made_by_hand')",
    "a trace function": "sys.setprofile(lambda *_: None)",
}


@pytest.mark.parametrize("name", LEFT_BEHIND)
def test_a_process_ends_with_a_call_that_leaves_something(shared: ForkServer, name: str) -> None:
    assert not shared.call(evaluate, "import sys; " + LEFT_BEHIND[name], "1").returned


PASSING = {
    "children": "import subprocess; subprocess.run(['true'])",
    "a temporary directory": "import tempfile\nwith tempfile.TemporaryDirectory(): pass",
    "threads": "from concurrent.futures import ThreadPoolExecutor\nwith ThreadPoolExecutor() as ex: ex.submit(int).result()",
    "a progress bar": "import tqdm\nfor _ in tqdm.tqdm(range(3)): pass",
    "memory": "x = b'x' * (40 << 20); y = [bytes(1000) for _ in range(50000)]",
}


@pytest.mark.parametrize("name", PASSING)
def test_what_has_ended_with_its_call_keeps_no_process_from_the_next(shared: ForkServer, name: str) -> None:
    answer = shared.call(evaluate, PASSING[name], "1")
    assert answer.returned, answer.said


LIBRARIES = {
    "numpy": "import numpy; value = float((numpy.ones((200, 200)) @ numpy.ones((200, 200))).sum())",
    "pandas": "import pandas; value = int(pandas.DataFrame({'a': [1, 2], 'b': ['x', 'y']}).groupby('b').a.sum().sum())",
    "polars": "import polars; value = polars.DataFrame({'a': [1, 2]}).lazy().select(polars.col('a').sum()).collect().item()",
    "scikit-learn": """
import numpy
from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier
x, y = numpy.arange(80).reshape(-1, 1), numpy.arange(80) > 40
value = [one.fit(x, y).score(x, y) > 0.9 for one in (
    HistGradientBoostingClassifier(max_iter=2), RandomForestClassifier(3, n_jobs=2, random_state=0))]
""",
    "pandas with pyarrow": """
import pandas, pyarrow
table = pandas.DataFrame({'a': [1, 2], 'b': pandas.array(['x', 'y'], dtype='string[pyarrow]')})
value = int(table.groupby('b').a.sum().sum())
""",
    "scikit-learn with pyarrow": """
import pandas, pyarrow
from sklearn.linear_model import LinearRegression
table = pandas.DataFrame({'x': [1.0, 2.0, 3.0]})
value = round(float(LinearRegression().fit(table, 2 * table.x).coef_[0]))
""",
}


@pytest.mark.parametrize("name", LIBRARIES)
def test_what_a_library_starts_for_all_calls_stays(server: ForkServer, name: str) -> None:
    limit = {"MILLGRID_MEMORY_MIB": "1000"}
    calls = (server.call(evaluate, LIBRARIES[name], "value", env=limit) for _ in range(23))
    # On a busy machine, new threads may not come to rest in time, and their process ends.
    runs = (list(itertools.islice(run, 4)) for _, run in itertools.groupby(calls, lambda answer: answer.pid))
    found = next((run for run in runs if len(run) == 4), [])
    assert found, "no process took four calls in a row"
    assert not isinstance(found[0].value, BaseException), found
    assert all(answer.value == found[0].value for answer in found)


def test_what_a_module_sets_when_it_is_imported_stays_with_it(server: ForkServer, tmp_path: Path) -> None:
    (tmp_path / "config_of_mine.py").write_text(
        "import decimal, logging, os, sys, warnings\nos.environ['MINE'] = 'set'\nsys.path.append('/mine')\n"
        "decimal.getcontext().prec = 9\nlogging.basicConfig(level=7)\nwarnings.simplefilter('ignore')\n"
    )
    # As if it had been there for long.
    os.utime(tmp_path / "config_of_mine.py", (1, 1))
    code = f"import sys; sys.path.append({str(tmp_path)!r}); import config_of_mine as m; sys.path.remove({str(tmp_path)!r})"
    expression = "m.os.environ.get('MINE'), '/mine' in sys.path, m.decimal.getcontext().prec, m.logging.root.level, m.warnings.filters[0]"
    first, second = (server.call(evaluate, code, expression) for _ in range(2))
    assert first.pid == second.pid and first.value == second.value
    assert first.value[:4] == ("set", True, 9, 7)


@dataclass
class Counter:
    count: int = 0


def by_value(function: Callable[..., Any]) -> Callable[..., Any]:
    """As a function or class of a script."""
    function.__module__ = "__main__"
    return function


def test_a_class_that_came_by_value_is_a_new_one_for_each_call(server: ForkServer) -> None:
    class Model:
        fitted: list[int] = []

        def fit(self, number: int) -> list[int]:
            self.fitted.append(number)
            return list(self.fitted)

    Model.__module__ = Counter.__module__ = "__main__"
    try:
        found = [server.call(Model().fit, number) for number in range(5)]
        assert [answer.value for answer in found] == [[number] for number in range(5)], "nobody sees another's"
        assert len({answer.pid for answer in found}) == 1, found
        found = [server.call(by_value(lambda one: one.count + 1), Counter(number)) for number in range(5)]
        assert [answer.value for answer in found] == [1, 2, 3, 4, 5]
        assert len({answer.pid for answer in found}) == 1, found
    finally:
        Counter.__module__ = __name__


def test_a_class_that_something_keeps_is_met_by_nobody(server: ForkServer) -> None:
    class Kept:
        seen: list[int] = []

    Kept.__module__ = "__main__"

    def keep(kept: Any, number: int) -> int:
        sys.__dict__["kept"] = type(kept)
        type(kept).seen.append(number)
        return len(type(kept).seen)

    assert [server.call(by_value(keep), Kept(), number).value for number in range(4)] == [1] * 4


def test_modules_may_take_much_of_the_limit_of_calls_that_need_them(server: ForkServer) -> None:
    limit = {"MILLGRID_MEMORY_MIB": "400"}
    found = [server.call(evaluate, "import pandas", "len(sys.modules)" and "1", env=limit) for _ in range(3)]
    assert len({answer.pid for answer in found}) == 1, found
    other = server.call(add, 1, env=limit)
    assert other.value == 1 and not other.returned, "it has a new program, which has all of the memory"


def test_what_travels_in_one_file_has_different_names() -> None:
    tree = ast.parse(payload._source())
    names = [node.name for node in tree.body if isinstance(node, (ast.FunctionDef, ast.ClassDef))]
    assert len(names) > 50 and len(names) == len(set(names))
