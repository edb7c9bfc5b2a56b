"""Finds out what a call has left behind in its process, so that the next call meets none of it.

Side effects of imports don't count: they stay with their modules, as if these had been there from the start. A part of
the program that tasks run (see `runner.py`), which is used where they come from a fork server.
"""

from __future__ import annotations

import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .marks import is_users_file
    from .seeds import SEEDS
    from .state import STATE, list_tree

#: The time after a call for its own threads to end, and for a library's threads to become idle.
END_OF_THREADS_SECONDS, REST_SECONDS = 0.005, 0.05
#: System calls in which a thread waits for others of its process, each with the argument that is its time limit, and
#: what that is where there is none: futex, epoll_wait and epoll_pwait.
WAITS = {
    "x86_64": {b"202": (4, 0), b"232": (4, 0xFFFFFFFF), b"281": (4, 0xFFFFFFFF)},
    "aarch64": {b"98": (4, 0), b"22": (4, 0xFFFFFFFF)},
}
#: Threads that wake by themselves, to give memory back.
HOUSEKEEPERS = {b"jemalloc_bg_thd\n"}
#: Files through which the threads of a library wake each other. Nobody outside of the process has their other ends.
WAKERS = ("anon_inode:[eventfd]", "anon_inode:[eventpoll]")
#: The C library's own signals, 32 and 33, which it handles from the first thread on. Nobody else can.
OWN_SIGNALS = 0b11 << 31
#: Signals that Python can handle.
SIGNALS = range(1, 32)


class Traces:
    """Tells what calls have left from what was there before, and from what came with modules."""

    def __init__(self) -> None:
        import contextvars
        import weakref

        # The first finalizer of a process registers an exit function, which would seem to be a call's.
        weakref.finalize(look, look).detach()
        #: Variables of the context in which calls are made: each has a copy.
        self.context = contextvars.copy_context()
        #: The state that is allowed after a call, and the memory, in KiB, that doesn't count as left by one.
        self.kept, memory = look()
        self.private_kib = memory.private
        #: Modules that were imported since `Tasks` has looked at them.
        self.imported: set[str] = set()
        #: The numbers of threads that no call has left.
        self.threads = set(os.listdir("/proc/self/task"))
        #: Memory of modules, in KiB.
        self.modules_kib = 0
        #: Variables that modules have set or removed (none), and folders that they have put at both ends of the path.
        self.variables: dict[bytes, bytes | None] = {}
        self.first: list[str] = []
        self.last: list[str] = []
        #: While a module was imported, something has changed that can't be told from what a call does.
        self.spoiled = False
        self.importing = False
        #: Whether imports are looked at, and the task's directory, if what they create there matters to later tasks.
        self.watches = True
        self.folder = ""
        self.watch_imports()

    def watch_imports(self) -> None:
        """Looks before and after each module is loaded, with all that it loads itself."""
        bootstrap: Any = sys.modules["_frozen_importlib"]
        load = bootstrap._load_unlocked

        def watched(spec: Any) -> Any:
            if not self.watches:
                return load(spec)
            outer = STATE.imports.begin(spec)
            if self.importing:
                try:
                    return load(spec)
                finally:
                    STATE.imports.switch(outer)
            self.importing = True
            try:
                paths = list_tree(self.folder) if self.folder and is_users_file(spec.origin) else None
                before = self.before_import()
                try:
                    return load(spec)
                finally:
                    self.after_import(before)
                    if paths is not None:
                        STATE.created |= list_tree(self.folder) - paths
            finally:
                self.importing = False
                STATE.imports.switch(outer)

        outermost: Any = SEEDS.watching(watched)
        # Python leaves frames of this name, in this file, out of tracebacks.
        for one in (watched, outermost):
            one.__code__ = one.__code__.replace(co_filename=load.__code__.co_filename, co_name="_call_with_frames_removed")
        bootstrap._load_unlocked = outermost

    def before_import(self) -> Any:
        import contextvars

        try:
            return look(), set(sys.modules), variables_now(), list(sys.path), os.getcwd(), contextvars.copy_context()
        except Exception:
            self.spoiled = True
            return None

    def after_import(self, before: Any) -> None:
        import contextvars

        if before is None:
            return
        try:
            (seen, had), modules, variables, path, directory, context = before
            self.imported |= sys.modules.keys() - modules
            if STATE.persists:
                STATE.watch(sys.modules.keys() - modules - {"__mp_main__"})
            now, has = look()
            if seen["Python's threads"] != self.kept["Python's threads"] and now != seen:
                # The change may come from another thread, which the call has started.
                self.spoiled = True
            self.kept = {name: merged(self.kept[name], seen[name], now[name]) for name in now}
            self.threads |= set(os.listdir("/proc/self/task"))
            self.private_kib += max(0, has.private - had.private)
            self.modules_kib += max(0, has.resident - had.resident)
            if (after := variables_now()) != variables:
                for variable in variables.keys() | after.keys():
                    if after.get(variable) != variables.get(variable):
                        self.variables[variable] = after.get(variable)
            if sys.path != path:
                begin = next((at for at, folder in enumerate(sys.path) if folder in path), 0)
                self.first = [folder for folder in sys.path[:begin] if folder not in self.first] + self.first
                self.last += [folder for folder in sys.path[begin:] if folder not in path]
            for one, value in contextvars.copy_context().items():
                if context.get(one) is not value:
                    self.context.run(one.set, value)
            # A module that changes the directory would have to do so for each task, which has one of its own.
            self.spoiled = self.spoiled or os.getcwd() != directory
        except Exception:
            self.spoiled = True

    def begin(self, path: list[str]) -> None:
        """Resets a used process for the next task, whose variables are already set."""
        find: Any = sys.modules.get
        for variable, value in self.variables.items():
            if value is None:
                os.environb.pop(variable, None)
            else:
                os.environb[variable] = value
        sys.path[:] = [*self.first, *path, *self.last]
        time.tzset()
        if find("tempfile"):
            # The module has chosen a folder by the last task's variables.
            find("tempfile").tempdir = None
        if find("warnings"):
            # A warning that is shown once is shown once for each task.
            find("warnings").onceregistry.clear()
            find("warnings")._filters_mutated()

    def restore(self) -> Memory | None:
        """Restores all restorable state. Returns the memory of the process, or none where something else is left."""
        if self.spoiled or has_children():
            return None
        now, memory = look()
        if now == self.kept:
            return memory
        if now["threads"] != self.kept["threads"] or now["Python's threads"] != self.kept["Python's threads"]:
            now = self.rest()
        for name, put in PUTS.items():
            if now[name] != self.kept[name]:
                put(self.kept[name])
        now, memory = look()
        return memory if now == self.kept else None

    def rest(self) -> dict[str, Any]:
        """Gives threads a moment to end, or to wait until somebody in this process asks something of them: of those
        that a library made for all calls to come, nothing can be seen by the next.
        """
        if end_progress_bars():
            # The bar has registered an exit function, which does nothing any more.
            count, *others = self.kept["exit functions"]
            self.kept["exit functions"] = (count + 1, *others)
        begun = time.monotonic()
        while True:
            now, _ = look()
            new = set(os.listdir("/proc/self/task")) - self.threads
            ended = now["Python's threads"] == self.kept["Python's threads"]
            resting = ended and all(map(is_resting, new))
            if resting or time.monotonic() > begun + (REST_SECONDS if ended else END_OF_THREADS_SECONDS):
                break
            time.sleep(0.001)
        if resting:
            self.kept["threads"] = now["threads"]
            self.threads |= new
            if new:
                self.kept["files"] |= {file for file in now["files"] if is_waker(file)}
        return now


class Memory:
    """The memory of this process, in KiB."""

    def __init__(self, status: bytes) -> None:
        self.resident = int(read_field(status, b"VmRSS:"))
        self.highest = int(read_field(status, b"VmHWM:"))
        #: Without the pages of files, which the kernel can take back.
        self.private = int(read_field(status, b"RssAnon:")) + int(read_field(status, b"RssShmem:"))
        self.private_peak = self.private + self.highest - self.resident


def look() -> tuple[dict[str, Any], Memory]:
    """A snapshot of the process's observable state, each kind under its name."""
    import _locale
    import _thread
    import atexit
    import gc

    find: Any = sys.modules.get
    threading, socket, processes = find("threading"), find("socket"), find("multiprocessing.context")
    # `signal` would make an enumeration of each.
    signal = find("_signal")
    status = read_file("/proc/self/status")
    caught = status.index(b"SigCgt:")
    seen: dict[str, Any] = {
        # State that can't be restored: a change ends the process with its task.
        "Python's threads": _thread._count(),
        "threads": int(read_field(status, b"Threads:")),
        "blocked and ignored signals": status[status.index(b"SigBlk:") : caught],
        "handled signals": int(status[caught + 7 : caught + 25], 16) & ~OWN_SIGNALS,
        "rights and processors": status[status.index(b"CapInh:") : status.index(b"voluntary_ctxt")],
        "files": open_files(),
        # The last limit is a worker's mark of the process, which it may get after the first look.
        "limits": read_file("/proc/self/limits").partition(b"Max realtime timeout")[0],
        "priority and group": (os.getpriority(os.PRIO_PROCESS, 0), os.getpgrp()),
        "timer": signal.getitimer(signal.ITIMER_REAL),
        "streams": (sys.stdin, sys.stdout, sys.stderr, sys.stdout.closed, sys.stderr.closed),
        "hooks": (sys.excepthook, sys.displayhook, sys.gettrace(), sys.getprofile(), len(sys.meta_path)),
        "exit functions": (atexit._ncallbacks(), *finalizers(find)),
        # State that `PUTS` restores.
        "umask": int(read_field(status, b"Umask:"), 8),
        "name": status[len(b"Name:\t") : status.index(b"\n")],
        "handlers": list(map(signal.getsignal, SIGNALS)),
        "locale": _locale.setlocale(_locale.LC_ALL, None),
        "recursion": sys.getrecursionlimit(),
        "switches": sys.getswitchinterval(),
        "digits": sys.get_int_max_str_digits() if hasattr(sys, "get_int_max_str_digits") else 0,
        "garbage": (gc.isenabled(), gc.get_threshold(), gc.get_debug()),
        "arguments": list(sys.argv),
        "thread": threading and threading.main_thread().name,
        "patience": socket and socket.getdefaulttimeout(),
        "processes": processes and processes._default_context._actual_context,
        "warnings": warning_filters(find("warnings")),
        "loggers": loggers(find("logging")),
        "decimal": decimal_context(find("decimal")),
        "numpy": numpy_settings(find("numpy")),
    }
    return seen, Memory(status)


def reseed() -> None:
    """Seeds the global random generators, so that the next task doesn't continue the last one's sequence."""
    for name in ("random", "numpy.random"):
        if module := sys.modules.get(name):
            module.seed()


def variables_now() -> dict[bytes, bytes]:
    """A copy of the environment, with its variables as bytes, as `os.environ` has them."""
    data: dict[bytes, bytes] = os.environ._data.copy()  # type: ignore[attr-defined]
    return data


def merged(kept: Any, before: Any, now: Any) -> Any:
    """The state that is allowed after a call, with the changes from `before` to `now` added."""
    if kept == before or before == now:
        return now if kept == before else kept
    if isinstance(kept, frozenset):
        return (kept - (before - now)) | (now - before)
    if isinstance(kept, dict):
        changed = {name for name in before.keys() | now.keys() if before.get(name) != now.get(name)}
        others = {name: value for name, value in kept.items() if name not in changed}
        return others | {name: value for name, value in now.items() if name in changed}
    if isinstance(kept, list) and len(now) > len(before):
        # New entries are put in front.
        return [one for one in now if one not in before] + kept
    # A call had changed this before the module was imported: nobody knows what the module alone would have made of it.
    return kept


def has_children() -> bool:
    """Whether any process is left that a call has started, or one of those."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def end_progress_bars() -> bool:
    """Ends the thread of `tqdm`, which starts it again for the next bar; whether there was one."""
    bars: Any = getattr(sys.modules.get("tqdm"), "tqdm", None)
    if getattr(bars, "monitor", None) is None:
        return False
    bars.monitor.exit()
    bars.monitor = None
    return True


def is_resting(thread: str) -> bool:
    """Whether a thread does nothing until somebody in this process asks it to."""
    folder = f"/proc/self/task/{thread}/"
    try:
        if read_file(folder + "comm") in HOUSEKEEPERS:
            return True
        words = read_file(folder + "syscall").split()
    except FileNotFoundError:
        # The thread has ended.
        return True
    at, endless = WAITS[os.uname().machine].get(words[0], (0, -1))
    return at > 0 and int(words[at], 16) & 0xFFFFFFFFFFFFFFFF == endless


def open_files() -> frozenset[str]:
    """The numbers of all open files, as text."""
    # The listing itself uses the lowest free descriptor.
    free = os.dup(2)
    os.close(free)
    return frozenset(os.listdir("/proc/self/fd")) - {str(free)}


def is_waker(file: str) -> bool:
    try:
        return os.readlink("/proc/self/fd/" + file) in WAKERS
    except FileNotFoundError:
        return False


def finalizers(find: Any) -> tuple[int, int]:
    """The number of finalizers that wait for the end of the process."""
    processes = find("multiprocessing.util")
    return len(find("weakref").finalize._registry), len(processes._finalizer_registry) if processes else 0


def warning_filters(warnings: Any) -> list[object]:
    return [*warnings.filters, warnings.showwarning] if warnings else []


def put_warning_filters(kept: list[Any]) -> None:
    import warnings

    warnings.filters[:] = kept[:-1]  # type: ignore[index]
    warnings.showwarning = kept[-1]
    warnings._filters_mutated()  # type: ignore[attr-defined]


def loggers(logging: Any) -> dict[str, Any]:
    """The settings of each logger that isn't as `getLogger` has made it."""
    if not logging:
        return {}
    manager = logging.root.manager
    found = {"": state_of(logging.root), "\n": manager.disable}
    for name, logger in manager.loggerDict.items():
        if "level" in logger.__dict__ and (state := state_of(logger)) != (0, [], [], True, False):
            found[name] = state
    return found


def state_of(logger: Any) -> tuple[Any, ...]:
    return logger.level, list(logger.handlers), list(logger.filters), logger.propagate, logger.disabled


def put_loggers(kept: dict[str, Any]) -> None:
    import logging

    now = loggers(logging)
    logging.disable(kept.get("\n", 0))
    for name in (now.keys() | kept.keys()) - {"\n"}:
        logger = logging.getLogger(name)
        level, handlers, filters, logger.propagate, logger.disabled = kept.get(name, (0, [], [], True, False))
        logger.handlers[:], logger.filters[:] = handlers, filters
        logger.setLevel(level)


def decimal_context(decimal: Any) -> Any:
    if not decimal:
        return None
    now = decimal.getcontext()
    now.clear_flags()
    traps = [signal for signal, trapped in now.traps.items() if trapped]
    return now.prec, now.rounding, now.Emin, now.Emax, now.capitals, now.clamp, [], traps


def put_decimal_context(kept: Any) -> None:
    import decimal

    if kept:
        decimal.setcontext(decimal.Context(*kept))


def numpy_settings(numpy: Any) -> Any:
    """The settings of numpy for floating-point errors and for printing arrays."""
    if not hasattr(numpy, "get_printoptions"):
        return None
    return numpy.geterr(), numpy.geterrcall(), numpy.get_printoptions()


def put_numpy_settings(kept: Any) -> None:
    import numpy

    if kept:
        errors, call, printed = kept
        numpy.seterr(**errors)
        numpy.seterrcall(call)
        numpy.set_printoptions(**{name: value for name, value in printed.items() if name != "override_repr"})


def put_handlers(kept: list[Any]) -> None:
    import signal

    for number, handler in zip(SIGNALS, kept):
        # None: the handler isn't Python's.
        if handler is not None and signal.getsignal(number) != handler:
            signal.signal(number, handler)


def put_garbage(kept: tuple[bool, tuple[int, int, int], int]) -> None:
    import gc

    on, threshold, debug = kept
    (gc.enable if on else gc.disable)()
    gc.set_threshold(*threshold)
    gc.set_debug(debug)


def put_locale(kept: str) -> None:
    import _locale

    _locale.setlocale(_locale.LC_ALL, kept)


def put_thread(kept: str | None) -> None:
    if kept is not None:
        sys.modules["threading"].main_thread().name = kept


def put_patience(kept: float | None) -> None:
    sys.modules["socket"].setdefaulttimeout(kept)


def put_processes(kept: object) -> None:
    sys.modules["multiprocessing.context"]._default_context._actual_context = kept


def put_arguments(kept: list[str]) -> None:
    sys.argv[:] = kept


PUTS: dict[str, Callable[[Any], object]] = {
    "umask": os.umask,
    "name": lambda kept: write_file("/proc/self/comm", kept),
    "handlers": put_handlers,
    "locale": put_locale,
    "recursion": sys.setrecursionlimit,
    "switches": sys.setswitchinterval,
    "digits": lambda kept: sys.set_int_max_str_digits(kept),
    "garbage": put_garbage,
    "arguments": put_arguments,
    "thread": put_thread,
    "patience": put_patience,
    "processes": put_processes,
    "warnings": put_warning_filters,
    "loggers": put_loggers,
    "decimal": put_decimal_context,
    "numpy": put_numpy_settings,
}


def read_file(path: str) -> bytes:
    """A small file of the kernel's."""
    file = os.open(path, os.O_RDONLY)
    try:
        return os.read(file, 1 << 16)
    finally:
        os.close(file)


def write_file(path: str, data: bytes) -> None:
    file = os.open(path, os.O_WRONLY)
    try:
        os.write(file, data)
    finally:
        os.close(file)


def read_field(status: bytes, name: bytes) -> bytes:
    """The first word behind a name."""
    begin = status.index(name) + len(name)
    return status[begin : begin + 40].split(None, 1)[0]
