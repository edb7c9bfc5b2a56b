"""Runs the calls of one task.

This and the files beside it that `__init__.py` names are the program that tasks run. It travels to workers with every
job of functions, as one file, and stands alone there: what one part uses of another is simply there, and is imported
for type checkers only. It loads nothing that isn't needed, so that a task starts as fast as its interpreter.

The program writes frames to standard output, a line each; what the functions write goes to standard error:

    N ok BASE64               the pickled result of call N of this task, or the file of an earlier `stored`
    N stored NAME SIZE        the result is in the file NAME, which is published on S3
    N raised BASE64 TEXT      pickled: the pickled exception or None, its traceback, and all of it as text;
                              then the start of the arguments
    N refused WORD TEXT       the call was not tried, crashed, or its result can't be sent; `*` for N: none was tried
    wrote N SIZE              calls up to N, of several, have written SIZE bytes through Python's standard streams
    end COUNT SECONDS         every call was answered
    copied PADDING            the frames before this one are also in a file: see `bulk.py`
    loading                   the initializer begins
    loaded SECONDS            it has returned
    warmed SECONDS            the first call took this long, and has filled a cache that stays
    shared                    the process has served another task with files of its own
    reload TEXT               the reason why a process with a loaded state is or was not kept
    seeds MODULE              a module of the user's has seeded a global random generator when it was imported
    differs TEXT              the process has imported a package in another major version than the client's

A call is answered before the next one begins, so that the first call without an answer is the one that ended the
interpreter.
"""

from __future__ import annotations

import io
import os
import pickle
import sys
import time
from binascii import a2b_base64, b2a_base64
from types import CoroutineType

# Importing `typing` takes a fifth of the time in which a small task runs.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any, NoReturn

    from .bulk import FramesCopy
    from .crashes import count_isolated, run_isolated, run_marked
    from .ending import shut_down
    from .failures import MAX_CHARACTERS, complain, raised, said, told
    from .head import Head
    from .namespaces import Delivery
    from .seeds import SEEDS
    from .pickles import INLINE_BYTES, MAGIC, SHARED_FOLDER, copier, dumps, gather_files, load_file, read_parts, store_file
    from .state import STATE, list_tree
    from .upstream import Upstream
    from .versions import LATE_IMPORTS, is_difference, is_major_difference

#: The most bytes of large results that a failing chunk writes into its log.
MAX_RESCUED_BYTES = 16 << 20
#: The reason for a reload in a process that the worker has started by itself.
NO_FORK_SERVER = (
    "it didn't come from a fork server, as with an `entrypoint`, with placeholders in `env`, or on a worker before 0.6.0"
)


class Refused(Exception):
    """The call can't be tried, or its result can't be sent; the word says why."""

    def __init__(self, word: str, text: str) -> None:
        Exception.__init__(self, text)
        self.word = word


class Runner:
    """The calls of one task, whose files are in `folder`. `head` is a pickled `Head`;
    `frames` is the descriptor that frames are written to."""

    #: The duration of the first call.
    first_seconds = 0.0
    #: Whether the task has files of its own, and its process has served another.
    is_shared = False
    #: The number of the process's differences in versions that this task has reported.
    told_differences = 0

    def __init__(self, folder: str, head: bytes, frames: int) -> None:
        self.folder = folder
        self.head: Head = pickle.loads(head)
        self.frames = frames
        self.function: Callable[..., Any] = print
        #: The versions of those of the client's modules that were not compared yet.
        self.versions: dict[str, str] = dict(self.head["modules"])
        #: Bytes that the calls have printed, and how many of them a frame has reported.
        self.printed = self.reported = 0
        #: The duration of all calls.
        self.seconds = 0.0
        self.frames_copy: FramesCopy | None = None
        self.upstream = Upstream(folder)
        self.is_prepared = False

    def frame(self, *words: object) -> None:
        if self.printed > self.reported and isinstance(words[0], int):
            self.reported = self.printed
            self.frame("wrote", words[0], self.reported)
        line = " ".join(map(str, words)).encode() + b"\n"
        if self.frames_copy:
            self.frames_copy.add(line)
            if words[0] == "end":
                line += self.frames_copy.finish()
        while line:
            line = line[os.write(self.frames, line) :]

    def prepare(self) -> None:
        """Compares this Python with the client's before anything is unpickled, then gets the function."""
        if self.is_prepared:
            return
        head = self.head
        ours = "%s %d.%d" % (sys.implementation.name, *sys.version_info[:2])
        if ours != head["python"]:
            raise Refused("mismatch", "the client's Python is %s, this worker's is %s (%s)" % (
                head["python"], ours, sys.executable))
        for path in head["path"]:
            if path not in sys.path and os.access(path, os.F_OK):
                sys.path.append(path)
        if head["compiled"] and (here := " ".join((os.uname().sysname, os.uname().machine))) != head["platform"]:
            raise Refused("mismatch", "the shipped code is compiled for %s, this worker is %s" % (
                head["platform"], here))
        for name in head["archives"]:
            path = os.path.join(self.folder, name)
            sys.path.insert(0, unpacked(path) if name in head["unpack"] else path)
        sys.path[:0] = [os.path.normpath(os.path.join(self.folder, path)) for path in head.get("project", ())]
        if head["chdir"]:
            os.chdir(head["chdir"])
        if head["cloudpickle"]:
            import cloudpickle

            if cloudpickle.__version__.split(".")[0] != head["cloudpickle"].split(".")[0]:
                raise Refused("mismatch", "the client's cloudpickle is %s, this worker's is %s (%s)" % (
                    head["cloudpickle"], cloudpickle.__version__, sys.executable))
        if self.is_shared:
            self.frame("shared")
        STATE.persists = bool(head.get("persists"))
        STATE.resume()
        try:
            if head.get("initializes") and not STATE.is_initialized:
                self.initialize()
            self.function = STATE.function(head.get("function_hash"), self.load_function)
        finally:
            # Where the function can't be loaded, other versions of modules are the better reason to give.
            self.compare_modules()
        if head["file"]:
            name_file(self.function, head["file"])
        self.is_prepared = True

    def initialize(self) -> None:
        self.frame("loading")
        begun = time.perf_counter()
        paths = list_tree(self.folder)
        initializer = self.load_function("initializer")
        self.compare_modules()
        try:
            STATE.initialize(initializer)
        except BaseException as error:
            complain(told(error))
            self.compare_late_imports()
            raise Refused("initializer", "%s: %s" % (type(error).__name__, said(error))) from None
        STATE.created |= list_tree(self.folder) - paths
        self.frame("loaded", "%.6f" % (time.perf_counter() - begun))

    def load_function(self, role: str = "function") -> Any:
        is_function = role == "function"
        code: Any = self.head["function" if is_function else "initializer"]
        if code is None and (shared := self.head["shared_function" if is_function else "shared_initializer"]):
            code = load_shared(self.folder, shared)
        if code is None:
            with open(os.path.join(self.folder, "call." + role), "rb") as file:
                return Classes(file).load()
        return Classes(io.BytesIO(code)).load()

    def tell_reload(self, reason: str) -> None:
        """Tells the client, and the task's log, why a loaded state is lost."""
        if self.head.get("max_tasks") != 1:
            reason = " ".join(reason.encode("utf-8", "backslashreplace").decode().split())
            self.frame("reload", reason)
            if STATE.is_initialized:
                complain("millgrid: the initializer has to run again: %s\n" % reason)

    def reason(self, error: BaseException) -> BaseException:
        """Why arguments can't be unpickled: because of other versions of modules, if there are any, else the error."""
        try:
            self.compare_modules()
        except Refused as refused:
            return refused
        return error

    def compare_modules(self) -> None:
        """Compares the versions of what was loaded by now with the client's; each once."""
        for name in [name for name in self.versions if name in sys.modules and name not in LATE_IMPORTS.tolerated]:
            theirs = self.versions.pop(name)
            LATE_IMPORTS.seen.add(name)
            ours = sys.modules[name].__dict__.get("__version__", theirs)
            if is_major_difference(theirs, str(ours)):
                raise Refused("mismatch", "the client's %s is %s, this worker's is %s (%s)" % (
                    name, theirs, ours, sys.executable))
            if is_difference(theirs, str(ours)):
                complain("millgrid: the client's %s is %s, this worker's is %s\n" % (name, theirs, ours))

    def compare_late_imports(self) -> None:
        """Reports the differences in what calls have imported. Each task repeats them, since not all are read."""
        if len(sys.modules) != LATE_IMPORTS.count and "packages" in self.head:
            try:
                for sentence in LATE_IMPORTS.compare(self.head["modules"], self.head["packages"]):
                    complain("millgrid: %s\n" % sentence)
            except Exception:
                # A module can be any object, and a warning must not fail a call.
                pass
        if len(LATE_IMPORTS.differences) > self.told_differences:
            for sentence in LATE_IMPORTS.differences[self.told_differences :]:
                self.frame("differs", " ".join(sentence.encode("utf-8", "backslashreplace").decode().split()))
            self.told_differences = len(LATE_IMPORTS.differences)

    def calls(self) -> Sequence[str | bytes]:
        """The pickled arguments of each call; of a single call that has large ones, the file that they are in."""
        large = os.path.join(self.folder, "call.arguments")
        if os.access(large, os.F_OK):
            return [large]
        chunk = os.path.join(self.folder, "call.chunk")
        if os.access(chunk, os.F_OK):
            with open(chunk, "rb") as file:
                return [bytes(part) for part in read_parts(file)]
        # In a row with readable arguments, the pickle follows them. Decoding skips the quotes and the brace.
        entry = os.environb[b"MILLGRID_ENTRY"].rpartition(b'"millgrid.call":')[2].partition(b",")[0]
        calls: list[bytes] = pickle.loads(a2b_base64(entry))
        return calls

    def arguments(self, call: str | bytes) -> Any:
        if isinstance(call, str) or call.startswith(MAGIC):
            with open(call, "rb") if isinstance(call, str) else io.BytesIO(call) as file:
                data, *buffers = read_parts(file)
            loaded = Values(data, self.upstream, buffers).load()
        else:
            loaded = Values(call, self.upstream).load()
        if type(loaded) is dict:
            # The call brings its own function: see `snapshots.py`.
            self.function = Classes(io.BytesIO(loaded["function"])).load()
            if self.head["file"]:
                name_file(self.function, self.head["file"])
            return self.arguments(loaded["arguments"])
        if type(loaded) is not list:
            return loaded
        # These are consecutive pickles or their names, and the last has the arguments: see `packing.py`.
        pieces = (load_shared(self.folder, one) if isinstance(one, str) else one for one in loaded)
        values = Values(b"".join(pieces), self.upstream)
        return [values.load() for _ in loaded][-1]

    def run(self) -> bool:
        """Runs every call in turn; returns whether any raised."""
        calls = self.calls()
        if self.head.get("counted_by"):
            count = count_isolated(self) if self.isolates() else self.count_items()
            if count < 0:
                return True
            calls = [calls[0]] * count
        # The calls share one log. Counting their bytes lets the client tell whose lines are whose.
        streams = (sys.stdout, sys.stderr) if len(calls) > 1 else ()
        counted = [stream.buffer for stream in streams if type(stream) is io.TextIOWrapper]
        for stream in counted:
            vars(stream)["write"] = self.counting(stream.write)
        try:
            return self.run_each(calls)
        finally:
            for stream in counted:
                vars(stream).pop("write", None)

    def count_items(self) -> int:
        """The number of calls in a map over a step's result; -1 if that can't be read."""
        try:
            self.prepare()
            return len(self.upstream.column(self.head["counted_by"]))
        except BaseException as error:
            self.refuse("*", error)
            return -1

    def counting(self, write: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def counted(data: Any) -> Any:
            count = write(data)
            self.printed += count or 0
            return count

        return counted

    def isolates(self) -> bool:
        """Whether this is a chunk of a map whose earlier attempt may have crashed."""
        return bool(self.head.get("chunks")) and int(os.environ.get("MILLGRID_ATTEMPT", 1)) > self.head["plain_attempts"]

    def run_each(self, calls: Sequence[str | bytes]) -> bool:
        if self.head.get("store") and not self.head["value"] and not self.isolates():
            self.frames_copy = FramesCopy(os.path.dirname(self.result_path(0)))
        any_raised = run_isolated(self, calls) if calls and self.isolates() else not all(list(self.answer_each(calls, 0)))
        if any_raised and self.head.get("chunks"):
            self.rescue_results(len(calls))
        elif self.head["value"] and self.head.get("chunks"):
            gather_files(f"{self.folder}/millgrid_values/chunk", [self.result_path(at) for at in range(len(calls))])
        if SEEDS.module and (self.head.get("max_tasks") != 1 or len(calls) > 1):
            self.frame("seeds", SEEDS.module)
        self.frame("end", len(calls), "%.6f" % self.seconds)
        return any_raised

    def rescue_results(self, count: int) -> None:
        """Repeats large results as frames, because a task that fails publishes no files."""
        room = MAX_RESCUED_BYTES
        for number in range(count):
            path = self.result_path(number)
            if os.path.isfile(path) and INLINE_BYTES < (size := os.path.getsize(path)) <= room:
                room -= size
                with open(path, "rb") as file:
                    data = file.read()
                if data.startswith(MAGIC):
                    self.frame(number, "ok", encode(data))

    def result_path(self, number: int) -> str:
        return os.path.join(self.folder, self.head.get("own", "") + "results", str(number))

    def answer_each(self, calls: Sequence[str | bytes], first: int) -> Iterator[bool]:
        """Answers the calls from number `first` on; yields for each whether it has a result."""
        # Unpickling may import any module, which may call `sys.exit()`.
        try:
            self.prepare()
            copy = copier(self.function) if len(calls) > 1 and self.head.get("copies") else None
        except BaseException as error:
            for number in range(first, len(calls)):
                self.refuse(number, error)
                yield False
            return
        begun = time.perf_counter()
        for number, call in enumerate(calls[first:], first):
            try:
                if copy and number:
                    self.function = copy()
                self.upstream.number = number
                args, kwargs = self.arguments(call)
                if number == first:
                    self.compare_modules()
            except BaseException as error:
                self.refuse(number, self.reason(error))
                yield False
                continue
            try:
                value = self.function(*args, **kwargs)
                if type(value) is CoroutineType:
                    import asyncio

                    value = STATE.run_on_loop(value) if STATE.is_initialized else asyncio.run(value)
                if not number:
                    self.first_seconds = time.perf_counter() - begun
            except BaseException as error:
                self.compare_late_imports()
                self.frame(number, "raised", encode(raised(error, __file__)), shown_arguments(args, kwargs))
                yield False
                continue
            self.compare_late_imports()
            try:
                self.answer(number, value)
            except BaseException as error:
                self.refuse(number, error, "result")
                yield False
                continue
            yield True
        self.seconds = time.perf_counter() - begun

    def refuse(self, number: int | str, error: BaseException, word: str = "unpickle") -> None:
        if isinstance(error, Refused):
            word = error.word
        elif isinstance(error, ImportError) and word == "unpickle":
            word = "module"
        text = type(error).__name__
        try:
            text = str(error) if isinstance(error, (Refused, ImportError)) else "%s: %s" % (text, error)
        except Exception:
            # The error's own code failed to describe it: its class has to be enough.
            pass
        text = " ".join(text[:MAX_CHARACTERS].split())
        self.frame(number, "refused", word, text.encode("utf-8", "backslashreplace").decode())

    def answer(self, number: int, value: Any) -> None:
        buffers: list[memoryview] = []
        data = dumps(value, buffers)
        size = len(data) + sum(buffer.nbytes for buffer in buffers)
        gathers = self.head["value"] and self.head.get("chunks")
        if gathers:
            store_file(self.result_path(number), data, buffers)
        elif self.head["value"]:
            store_file(os.path.join(self.folder, self.head.get("own", "") + "values", "value"), data, buffers)
            if self.is_shared:
                # A task that reuses this value gets the files, but not the frames.
                store_file(f"{self.folder}/millgrid_values/shared", b"", ())
        if size <= INLINE_BYTES:
            if buffers:
                data = dumps(value, None)
            self.frame(number, "ok", encode(data))
        elif self.head["value"]:
            self.frame(number, "stored", "chunk" if gathers else "value", size)
        elif not self.head["store"]:
            raise Refused("large", "the result has %d bytes, and the grid has no place for it" % size)
        else:
            store_file(self.result_path(number), data, buffers)
            self.frame(number, "stored", number, size)


class Classes(pickle.Unpickler):
    """Defines each class that travels by value only once, and gives functions the globals of their process."""

    delivery: Delivery | None = None

    def load(self) -> Any:
        loaded = pickle.Unpickler.load(self)
        return self.delivery.finish(loaded) if self.delivery else loaded

    def persistent_load(self, name: Any) -> Any:
        # A sorted set is its own ID: see `stable.py`.
        return name

    def find_class(self, module: str, name: str) -> Any:
        found = pickle.Unpickler.find_class(self, module, name)
        if LATE_IMPORTS.tolerated:
            found = LATE_IMPORTS.noting_use(module, name, found)
        if module != "cloudpickle.cloudpickle":
            return found
        if name != "_make_skeleton_class":
            if STATE.persists and self.delivery is None:
                self.delivery = Delivery(STATE.open_namespaces())
            return self.delivery.intercept(name, found) if self.delivery else found
        # A class that is here already must not run `__init_subclass__` again: see `classes.py`.
        known = sys.modules[module]._DYNAMIC_CLASS_TRACKER_BY_ID
        return lambda *arguments: known.get(arguments[-2]) or found(*arguments)


class Values(Classes):
    """Unpickles arguments; a reference to another job's result is read from the file staged for it."""

    def __init__(self, data: bytes | bytearray, upstream: Upstream, buffers: Sequence[bytearray] = ()) -> None:
        pickle.Unpickler.__init__(self, io.BytesIO(data), buffers=buffers)
        self.upstream = upstream

    def persistent_load(self, name: Any) -> Any:
        if isinstance(name, tuple):
            return load_shared(self.upstream.folder, name[0])
        return self.upstream.value(name) if isinstance(name, str) else name


def shown_arguments(args: Sequence[Any], kwargs: dict[str, Any]) -> str:
    """The start of a failed call's arguments, on one line."""
    import reprlib

    short = reprlib.Repr()
    short.maxstring = short.maxother = 120
    short.maxlevel = 2
    # The whole text of large bytes could take the task's remaining memory.
    vars(short).update(repr_bytes=short.repr_str, repr_bytearray=short.repr_str)
    try:
        text = ", ".join([*map(short.repr, args[:8]), *(f"{name}={short.repr(one)}" for name, one in kwargs.items())])
    except Exception:
        return ""
    return " ".join(text[:400].splitlines()).encode("utf-8", "backslashreplace").decode()


def load_shared(folder: str, name: str) -> Any:
    return load_file(os.path.join(folder, SHARED_FOLDER, name))


def unpacked(archive: str) -> str:
    """A folder with what is in an archive: compiled modules and data files need one."""
    import zipfile

    folder = archive[: -len(".zip")]
    zipfile.ZipFile(archive).extractall(folder)
    return folder


def name_file(function: Any, file: str) -> None:
    """Gives a function that came by value, and those beside it, the name of their file back, for tracebacks."""
    function = getattr(function, "__func__", function)
    if type(function) is not type(name_file):
        return
    # Only functions and classes are looked at: asking any other object for an attribute may run its code.
    for one in [function, *function.__globals__.values()]:
        for code in vars(one).values() if type(one) is type else [one]:
            if type(code) is type(name_file) and code.__code__.co_filename.startswith("<"):
                code.__code__ = renamed(code.__code__, file)


def renamed(code: Any, file: str) -> Any:
    inner = tuple(renamed(one, file) if isinstance(one, type(code)) else one for one in code.co_consts)
    return code.replace(co_filename=file, co_consts=inner)


def encode(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def main() -> None:
    """The process of a task that the worker has started by itself."""
    task = load_task(os.path.dirname(os.path.abspath(__file__)))
    reason = os.environ.pop("MILLGRID_RENEWED", NO_FORK_SERVER)
    failed = run_task(task)
    try:
        if STATE.is_initialized or STATE.has_cache():
            task.tell_reload(reason)
    finally:
        end(failed)


def load_task(folder: str) -> Runner:
    """The task whose files are in this folder."""
    with open(os.path.join(folder, "call.head"), "rb", buffering=0) as file:
        return Runner(folder, file.read(), 1)


def run_task(task: Runner) -> bool:
    """Runs a task's calls; whether it has failed. A task of several calls succeeds when each has its answer, one of a
    single call fails as its function does."""
    # Frames alone go to standard output: nothing that the function writes, or a program that it starts.
    task.frames = os.dup(1)
    os.dup2(2, 1)
    # The directory of this file is no place for modules.
    sys.path[0] = ""
    # `-u` isn't passed on to interpreters that a call starts, such as joblib's, and a stop would lose their output.
    os.environ.setdefault("PYTHONUNBUFFERED", "1")
    any_raised = run_marked(task) if task.head["marks"] and not task.isolates() else task.run()
    flush()
    return any_raised and bool(task.head["alone"])


def flush() -> None:
    """Flushes the standard streams, which a call may have closed."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except Exception:
            pass


def end(failed: bool) -> NoReturn:
    """Ends the process of a task."""
    # The interpreter isn't taken apart: every answer is written, and threads that a function left are not waited for.
    shut_down(lambda: os._exit(1 if failed else 0))


if __name__ == "__main__":
    # The client's cloudpickle and tblib (`support.py`) come before any that the worker has.
    sys.path.insert(1, os.path.join(os.path.dirname(os.path.abspath(__file__)), "millgrid_libraries.zip"))

# A fork server isn't the process of a task: there `server.py`, which follows in the same file, takes over.
if __name__ == "__main__" and not os.environ.get("MILLGRID_FORK_SERVER"):
    main()
