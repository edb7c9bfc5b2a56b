"""A script whose functions load a state. Its argument names the case to run, on a grid with one worker."""

from __future__ import annotations

import asyncio
import functools
import importlib
import os
import subprocess
import sys
import threading
import time
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import millgrid

MODEL: Any = None
BIAS: Any = None
THRESHOLD = 0
SHIPPED = """
import functools, os, pathlib, millgrid

HERE = pathlib.Path(__file__).resolve().parent
(HERE / "out").mkdir()
MODEL = None

@functools.cache
def model():
    return os.urandom(8), b"x" * (40 << 20)

def write(number):
    assert not os.listdir("out")
    (HERE / "out/result").write_text(__import__(f"late{number}").TEXT)
    return model()[0]

def load():
    global MODEL
    MODEL = os.urandom(8)

@millgrid.remote(initializer=load, ship=str(HERE), max_running=1)
def decorated(_):
    return MODEL
"""
REACHED = """
import contextlib, dataclasses, functools, os

@contextlib.contextmanager
def opened():
    yield PATH

@functools.cache
def through_decorator():
    with opened() as path:
        return path, os.urandom(8)

READERS = {"path": functools.partial(lambda: PATH)}
through_table = functools.cache(lambda: (READERS["path"](), os.urandom(8)))
hidden = (lambda cached: lambda: cached())(functools.cache(lambda: (PATH, os.urandom(8))))

@dataclasses.dataclass
class Settings:
    size: int = 1

    @classmethod
    @functools.cache
    def method(cls):
        return cls.path, os.urandom(8)

through_class = functools.cache(lambda: (Settings.path, os.urandom(8)))

def load_all():
    CUT
    return [through_decorator(), through_table(), hidden(), Settings.method(), through_class()]
"""
LIBRARY = """
import functools, os

result_of = functools.cache(lambda function: (function(), os.urandom(8)))

class Base:
    @classmethod
    @functools.cache
    def method(cls):
        return cls.path, os.urandom(8)
"""
KEYED = """
import dataclasses, functools, os, library

PATH = "a"
CUT = 0

def read():
    return PATH

@dataclasses.dataclass(frozen=True)
class Reader:
    def __call__(self):
        return PATH

BOUND = functools.partial(read)
result_of = functools.lru_cache(8)(lambda function: (function(), os.urandom(8)))
of_instance = functools.cache(lambda reader: (reader(), os.urandom(8)))
of_keyword = functools.cache(lambda readers: (readers[0](), os.urandom(8)))

class Base:
    @classmethod
    @functools.cache
    def method(cls):
        return cls.path, os.urandom(8)

    @staticmethod
    @functools.cache
    def of_registry():
        return Base.__subclasses__()[0].path, os.urandom(8)

class Derived(Base):
    path = "a"

class Imported(library.Base):
    path = "a"

def load_all():
    CUT
    by_keys = [result_of(read), of_instance(Reader()), of_keyword(readers=(BOUND,)), library.result_of(read)]
    return [*by_keys, Derived.method(), Base.of_registry(), Imported.method()]
"""


class Model:
    """Has what real models have: much memory, a thread, an open file, and no way to be pickled."""

    def __init__(self, mib: int) -> None:
        self.token = os.urandom(8).hex()
        self.weights = b"x" * (mib << 20)
        self.file = open(os.devnull)
        threading.Thread(target=time.sleep, args=(600,), daemon=True).start()


class Prediction:
    def token(self) -> str:
        return str(MODEL.token)


def load(mib: int = 1, _: object = None) -> None:
    global MODEL
    MODEL = Model(mib)


def predict(_: object = None) -> tuple[str, int]:
    if MODEL is None:
        load(120)
    return MODEL.token, THRESHOLD


def token(_: object = None) -> str:
    return str(MODEL.token)


def executors() -> None:
    global THRESHOLD
    ways: list[dict[str, Any]] = [{}, {"initializer": load, "initargs": (120,)}]
    for options in ways:
        with client.executor(mem="200Mi", **options) as ex:
            first, _ = ex.submit(predict).result()
            for number in range(3):
                THRESHOLD = number
                assert ex.submit(predict).result() == (first, number)
            assert isinstance(ex.submit(int, "x").exception(), ValueError)
            assert ex.submit(Prediction.token, ex.submit(Prediction).result()).result() == first
            assert len({first, *(one for one, _ in ex.map(predict, range(12), chunksize=1))}) <= 2


def maps_and_flows() -> None:
    remote = millgrid.remote(client=client, initializer=load, initargs=(1, bytes(3 << 20)), max_running=1)
    tokens = {*remote(token).map(range(3)).results(), *remote(token).map(range(4), chunksize=2).results()}
    with client.flow("loaded") as flow:
        made = flow.submit(remote(lambda: Prediction()))
        last = flow.submit(remote(lambda prediction: prediction.token()), made)
        again = flow.submit(remote(token), last)
    assert last.result() == again.result()
    assert tokens == {remote(token).partial(0).submit().result()}

    is_loaded = millgrid.remote(max_running=1)(lambda _: [MODEL is not None, load()][0])  # type: ignore[func-returns-value]
    assert is_loaded.map(range(2)).results() == [False, False]


def shipped_modules() -> None:
    project = Path("project").resolve()
    project.mkdir()
    (project / "shipped.py").write_text(SHIPPED)
    for number in range(3):
        (project / f"late{number}.py").write_text(f"TEXT = '{number}'")
    sys.path.insert(0, str(project))
    shipped = importlib.import_module("shipped")
    (project / "out").rmdir()

    with client.executor(ship=project, outputs=["out/"], max_workers=1) as ex:
        futures = [ex.submit(shipped.write, number) for number in range(3)]
    assert len({future.result() for future in futures}) == 1
    assert [future.fetch(str(id(future)))[0].read_text() for future in futures] == ["0", "1", "2"]

    (model,) = set(shipped.decorated.map(range(3)).results())
    assert model is not None


def replaced_inputs() -> None:
    def read() -> None:
        global MODEL
        MODEL = Path("model").read_text(), os.urandom(8)

    for source in "model", "s3://dev/loaded/model":
        remote = millgrid.remote(initializer=read, inputs={"model": source}, max_running=1)(lambda _: MODEL)
        for text in "old", "new":
            Path("model").write_text(text)
            client.submit(["sh", "-c", f"printf {text} > model"], outputs={"model": "s3://dev/loaded/"}).wait(120)
            assert [model for model, _ in set(remote.map(range(2)).results())] == [text]


def evictions() -> None:
    def lives(pid: int, **needs: Any) -> bool:
        return client.submit(["grep", "VmRSS", f"/proc/{pid}/status"], **needs).wait(120).state == "succeeded"

    with client.executor(initializer=load, gpus=1, mem="200Mi") as ex:
        pid = ex.submit(os.getpid).result()
        assert lives(pid, gpus=1)
        assert ex.submit(os.getpid).result() == pid
        assert not lives(pid, gpus=2)
        assert not lives(ex.submit(os.getpid).result(), mem=f"{client.workers()[0].memory_mib - 100}Mi")
        ex.submit(os.getpid).result()


def cards() -> None:
    def note_card() -> None:
        global MODEL
        MODEL = os.environ["CUDA_VISIBLE_DEVICES"]

    def look(_: int) -> tuple[int, bool]:
        return os.getpid(), MODEL == os.environ["CUDA_VISIBLE_DEVICES"]

    with client.executor(initializer=note_card, gpus=1) as ex:
        assert [is_same for _, is_same in set(ex.map(look, range(20), chunksize=1))] == [True, True]


def children() -> None:
    with client.executor(initializer=subprocess.Popen, initargs=(["sleep", "600"],)) as ex:
        assert len({ex.submit(os.getpid).result() for _ in range(3)}) == 3


def written_files() -> None:
    with client.executor(initializer=Path("index").write_text, initargs=("text",)) as ex:
        assert [ex.submit(Path("index").read_text).result() for _ in range(2)] == ["text"] * 2


def cached_paths() -> None:
    def read() -> str:
        global MODEL
        if MODEL is None:
            MODEL = {"path": Path("download")}
            MODEL["path"].write_text("text")
        return str(MODEL["path"].read_text())

    with client.executor() as ex:
        assert [ex.submit(read).result() for _ in range(2)] == ["text"] * 2


def changing_globals() -> None:
    global THRESHOLD
    futures = []
    with client.executor(initializer=load, max_workers=1) as ex:
        for number in range(300):
            THRESHOLD = number
            futures.append(ex.submit(predict))

    first, _ = futures[0].result()
    assert [future.result() for future in futures] == [(first, number) for number in range(300)]
    assert len({future.job_id for future in futures}) < 100


def filled_in_place() -> None:
    import numpy

    global MODEL, BIAS, THRESHOLD
    # The arrays share a `dtype`, and a name is both an attribute and a value.
    MODEL, BIAS = SimpleNamespace(first_layer=numpy.zeros(1), layers=["first_layer"]), numpy.ones(1)

    def fill(threshold: int = 0) -> None:
        global THRESHOLD
        THRESHOLD = threshold
        MODEL.first_layer[:] = 7

    with client.executor() as ex:
        ex.submit(functools.partial(fill)).result()
        ex.submit(lambda: BIAS).result()
        assert ex.submit(lambda: BIAS + MODEL.first_layer).result() == 8

    with client.executor(initializer=fill) as ex:
        MODEL, THRESHOLD = None, 1
        assert ex.submit(lambda: THRESHOLD + MODEL.first_layer).result() == 7


def notebook_cells() -> None:
    cells: dict[str, Any] = {"__name__": "__main__", "functools": functools, "os": os}
    exec("def read(): return PATH\n@functools.cache\ndef model(): return read(), os.urandom(8)", cells)

    with client.executor() as ex:

        def run(cell: str, function: str) -> Any:
            exec(cell, cells)
            return ex.submit(eval(function, cells)).result()

        first = run("PATH = 'a'; CUT = 0", "lambda: model()[CUT:]")
        assert run("CUT = 1", "lambda: model()[CUT:]") == first[1:]
        assert run("", "model") == first
        assert run("PATH = 'b'", "lambda: model()[0]") == "b"

        assert run("abs = str", "lambda: abs(-1)") == "-1"
        assert run("del abs", "lambda: abs(-1)") == 1


def reached_caches() -> None:
    cells: dict[str, Any] = {"__name__": "__main__"}
    exec(REACHED, cells)

    for options in {}, {"initializer": cells["load_all"]}:
        exec("PATH = Settings.path = 'a'; CUT = 0", cells)
        with client.executor(**options) as ex:
            first = ex.submit(cells["load_all"]).result()
            # The first pickle of an instance adds an attribute to its class.
            exec("CUT = Settings()", cells)
            assert ex.submit(cells["load_all"]).result() == first

            exec("PATH = 'b'", cells)
            second = ex.submit(cells["load_all"]).result()
            assert [path for path, _ in second] == ["b", "b", "b", "a", "a"]
            assert second[3:] == first[3:]

            exec("Settings.path = 'c'", cells)
            third = ex.submit(cells["load_all"]).result()
            assert [path for path, _ in third] == ["b", "b", "b", "c", "c"]
            assert third[:3] == second[:3]


def keyed_caches() -> None:
    Path("library.py").write_text(LIBRARY)
    sys.path.insert(0, os.getcwd())
    cells: dict[str, Any] = {"__name__": "__main__"}
    exec(KEYED, cells)

    with client.executor() as ex:
        first = ex.submit(cells["load_all"]).result()
        exec("CUT = 1\nclass Unused(Base): pass\nCUT = Unused", cells)
        assert ex.submit(cells["load_all"]).result() == first

        exec("PATH = 'b'", cells)
        second = ex.submit(cells["load_all"]).result()
        assert [path for path, _ in second] == list("bbbbaaa")
        assert second[4:] == first[4:]

        exec("Derived.path = Imported.path = 'c'", cells)
        assert [path for path, _ in ex.submit(cells["load_all"]).result()] == list("bbbbccc")


def deletions() -> None:
    cells: dict[str, Any] = {"__name__": "__main__", "functools": functools}
    exec("class Base: size = 1\nclass Derived(Base): size = 2\nRATE = 3", cells)
    exec("size = functools.cache(lambda: Derived.size)", cells)

    with client.executor() as ex:
        assert ex.submit(eval("lambda: (size(), RATE)", cells)).result() == (2, 3)
        exec("del Derived.size, RATE", cells)
        assert ex.submit(eval("lambda: size()", cells)).result() == 1
        assert isinstance(ex.submit(eval("lambda: RATE", cells)).exception(), NameError)


def config_modules() -> None:
    cells: dict[str, Any] = {"__name__": "__main__", "functools": functools, "os": os, "config": ModuleType("config")}
    exec("model = functools.cache(lambda: (config.RATE, os.urandom(8)))", cells)
    predict = eval("lambda: (CUT, model())[1]", cells)

    with client.executor() as ex:
        exec("config.RATE = CUT = 1", cells)
        first = ex.submit(predict).result()
        exec("CUT = 2", cells)
        assert ex.submit(predict).result() == first
        exec("config.RATE = 2", cells)
        assert ex.submit(predict).result()[0] == 2


def changing_initializers() -> None:
    global THRESHOLD

    def note() -> None:
        global MODEL
        MODEL = THRESHOLD, os.urandom(8)

    remote = millgrid.remote(initializer=note, max_running=1)(lambda: MODEL)
    with client.executor(initializer=note) as ex:
        for THRESHOLD in 1, 2:
            (model,) = {remote.submit().result() for _ in range(3)}
            assert model[0] == THRESHOLD
            assert ex.submit(lambda: MODEL).result()[0] == 0


def edited_modules() -> None:
    sys.path.insert(0, os.getcwd())
    for number in 1, 22:
        Path("edited.py").write_text(f"def number(): return {number}")
        edited = importlib.reload(importlib.import_module("edited"))
        assert millgrid.remote(initializer=load)(edited.number).submit().result() == number


def paths_into_caches() -> None:
    def download() -> Path:
        Path("models/one").write_bytes(os.urandom(8))
        return Path("models/one").absolute()

    def read() -> bytes:
        global MODEL
        MODEL = MODEL or download()
        return bytes(MODEL.read_bytes())

    with client.executor(cache="models") as ex:
        assert len({ex.submit(read).result() for _ in range(3)}) == 1


def flagged_files() -> None:
    def read() -> str:
        global MODEL
        if not MODEL:
            Path("download").write_text("text")
            MODEL = True
        return Path("download").read_text()

    with client.executor() as ex:
        assert [ex.submit(read).result() for _ in range(2)] == ["text"] * 2


def leaks() -> None:
    def leak() -> int:
        global MODEL
        MODEL = MODEL, b"x" * (30 << 20)
        return os.getpid()

    with client.executor(mem="150Mi") as ex:
        assert 1 < len({ex.submit(leak).result() for _ in range(7)}) < 7


def failed_initializers() -> None:
    failures: list[tuple[Any, object, str]] = [(open, "/no/model", "/no/model"), (os._exit, 7, "exit code 7")]
    for initializer, argument, text in failures:
        with client.executor(initializer=initializer, initargs=(argument,)) as ex:
            try:
                list(ex.map(abs, range(1000)))
            except BrokenProcessPool as error:
                assert "initializer" in str(error)
                assert text in str(error)
            assert not ex.usable()


def coroutines() -> None:
    async def connect() -> None:
        global MODEL
        MODEL = asyncio.get_running_loop()

    async def is_connected() -> bool:
        return MODEL is asyncio.get_running_loop()

    with client.executor(initializer=connect) as ex:
        assert all(ex.submit(is_connected).result() for _ in range(2))


def editable_projects() -> None:
    Path("lab/src/lab").mkdir(parents=True)
    Path("lab/src/lab/__init__.py").write_text("import os\nTOKEN = os.urandom(8)")
    backend = "[build-system]\nrequires = ['hatchling']\nbuild-backend = 'hatchling.build'\n"
    Path("lab/pyproject.toml").write_text(f"[project]\nname = 'lab'\nversion = '1'\n{backend}")

    for initializer in None, load:
        with client.executor(ship="lab", uv=True, initializer=initializer) as ex:
            assert len({ex.submit(lambda: __import__("lab").TOKEN).result() for _ in range(3)}) == 1


if __name__ == "__main__":
    client = millgrid.Client()
    globals()[sys.argv[1]]()
