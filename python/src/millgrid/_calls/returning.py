"""A process that does one task after another, as long as none leaves anything behind but modules that it has imported.

A part of the program that tasks run (see `runner.py`), which is used where they come from a fork server.
"""

from __future__ import annotations

import os
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from contextvars import Context
    from typing import Any

    from .ending import shut_down
    from .runner import end
    from .traces import Memory, Traces, read_file, reseed, variables_now, write_file

#: The most tasks of one process.
MAX_TASKS = 1_000
#: A process isn't reused once its growth (modules aside) or its total memory exceeds these limits.
MAX_GROWTH_KIB, MAX_MEMORY_KIB = 16 << 10, 512 << 10
#: The memory limit of tasks that have none.
NO_LIMIT_KIB = 1 << 50
#: The folder of Python's own modules.
LIBRARY = os.path.join(os.path.dirname(os.__file__), "")
#: The path components that mark installed modules.
INSTALLED = "/site-packages/", "/dist-packages/"
#: The first number that a process tells its keeper: its task is over, or it can't begin, for want of the file for its
#: output or of its directory.
OVER, NO_OUTPUT, NO_DIRECTORY = range(3)
#: The module and the attribute in which cloudpickle keeps classes that came by value.
CLASSES = "cloudpickle.cloudpickle", "_DYNAMIC_CLASS_TRACKER_BY_ID"


class Tasks:
    """The tasks of one process that a fork server has made."""

    def __init__(self, stream: int, nowhere: int, system: Any) -> None:
        """`stream` leads to the keeper, `nowhere` is `/dev/null`, open for writing, and `system` the C library."""
        import gc

        os.set_inheritable(stream, False)
        self.stream = os.fdopen(stream, "rb", closefd=False)
        self.nowhere = nowhere
        self.system = system
        self.pid = os.getpid()
        self.path = list(sys.path)
        #: Tasks that have begun here.
        self.count = 0
        #: The present task's directory, and at which time and processor time of this process it began, in nanoseconds.
        self.folder = ""
        self.begun, self.begun_cpu = 0, 0
        #: Files and folders that imported modules came from, each with its version.
        self.sources: dict[str, tuple[int, int]] = {}
        #: A class of the last task lives on, and could be met by the next.
        self.stale = False
        #: The memory limit of each of the process's tasks.
        self.limit_kib = NO_LIMIT_KIB
        #: The functions that were called here, and the memory of the modules that the first of them needed.
        self.called: set[str] = set()
        self.needed_kib = 0
        gc.enable()
        #: None with a kernel or Python that isn't known here: nobody could say whether a task has left anything.
        self.traces: Traces | None = None
        try:
            self.traces = Traces()
        except Exception:
            pass
        self.modules = set(sys.modules)
        #: The number of modules when all objects were last exempted from garbage collection.
        self.settled = len(self.modules)

    def become_next(self) -> str:
        """Waits for a task, and becomes its process; returns its directory. Ends the process when no task will come."""
        strings = read_strings(self.stream)
        if strings is None:
            end(False)
        directory, stdout, stderr, *environment = strings
        self.begun, self.begun_cpu = time.time_ns(), spent_ns()
        word = NO_OUTPUT
        try:
            for path, descriptor in ((stdout, 1), (stderr, 2)):
                opened = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
                os.dup2(opened, descriptor)
                os.close(opened)
            word = NO_DIRECTORY
            os.chdir(directory)
        except OSError as error:
            self.say(word, error.errno or 0, 0)
            os._exit(1)
        # Most variables are already set as they should be, by the server or for the task before.
        now = variables_now()
        for entry in environment:
            variable, _, value = entry.partition(b"=")
            if now.pop(variable, None) != value:
                os.environb[variable] = value
        for variable in now:
            del os.environb[variable]
        if self.traces and self.count:
            if self.stale or any(version(source) != known for source, known in self.sources.items()):
                self.renew()
            self.traces.begin(self.path)
        if not self.count:
            # All tasks of one process have the same limit.
            limit = os.environ.get("MILLGRID_MEMORY_MIB", "")
            if limit.isdecimal() and int(limit):
                self.limit_kib = int(limit) << 10
        self.count += 1
        # Not `directory`, which may have links in it: the paths of modules have none.
        self.folder = os.getcwd()
        return self.folder

    def renew(self) -> None:
        """Replaces this process's program by a new one, which does the present task alone."""
        shut_down(lambda: os.execv(sys.executable, sys.orig_argv))

    def admit(self, function: str) -> None:
        """Renews the process if modules that other functions have needed could leave too little memory for this one."""
        if self.traces and self.called and function not in self.called and self.traces.modules_kib > self.limit_kib // 16:
            self.renew()
        self.called.add(function)

    def new_context(self) -> Context:
        """Context variables for a task as modules have set them; what the task sets is in this copy alone."""
        import contextvars

        return self.traces.context.copy() if self.traces else contextvars.copy_context()

    def hand_in(self) -> bool:
        """Tells the keeper that the task has succeeded and that the next one may come. Or returns false, where the task
        has left something: then the process must end."""
        # Another pid: a call has forked, and this is its child, which has returned from the call as well.
        if self.traces is None or self.count >= MAX_TASKS or os.getpid() != self.pid:
            return False
        try:
            highest = self.traces.context.run(self.left_nothing, self.traces)
            if highest is None:
                return False
            # Text that C code has printed may still be in the C library's buffers.
            self.system.fflush(None)
            # Resets the highest memory of the process, so that the next task has its own.
            write_file("/proc/self/clear_refs", b"5")
            self.say(OVER, -(-(spent_ns() - self.begun_cpu) // 1_000_000), highest)
        except Exception:
            # A check has failed, not the task: the task now ends with the process.
            return False
        for descriptor in (1, 2):
            os.dup2(self.nowhere, descriptor)
        os.chdir("/")
        self.forget()
        reseed()
        return True

    def left_nothing(self, traces: Traces) -> int | None:
        """The highest memory of the task in KiB; none if it has left something behind."""
        # There may be thousands of modules: they are compared only where their number has changed.
        if traces.imported or len(sys.modules) != len(self.modules):
            new = sys.modules.keys() - self.modules
            # A module that was not imported was made by the call, and the next one can't import it.
            if new - traces.imported or not self.take_note_of(new):
                return None
            self.modules, traces.imported = set(sys.modules), set()
        memory = traces.restore()
        if memory is None or memory.resident > MAX_MEMORY_KIB:
            return None
        if self.count == 1:
            self.needed_kib = traces.modules_kib
        share_kib = self.limit_kib // 16
        if traces.modules_kib > self.needed_kib + share_kib:
            return None
        most = traces.private_kib + min(MAX_GROWTH_KIB, share_kib)
        if memory.private > most and give_back(self.system).private > most:
            return None
        return memory.highest

    def forget(self) -> None:
        """Collects the classes that came by value with the task. If one lives on, the process is renewed for the next
        task, which would otherwise be given the same class, as this one has changed it."""
        import gc

        classes = getattr(sys.modules.get(CLASSES[0]), CLASSES[1], ())
        if len(self.modules) != self.settled:
            # Objects of modules are exempted from all later collections: they are many, and they stay.
            gc.collect()
            gc.freeze()
            self.settled = len(self.modules)
        elif classes:
            gc.collect()
        if classes:
            for clean in getattr(sys.modules.get("typing"), "_cleanups", ()):
                clean()
            gc.collect()
        self.stale = len(classes) > 0

    def say(self, *numbers: int) -> None:
        os.write(self.stream.fileno(), b"".join(number.to_bytes(4, "little") for number in numbers))

    def take_note_of(self, modules: set[str]) -> bool:
        """Remembers the versions of modules that were imported; whether the next task may use these modules, too."""
        for name in modules:
            file = getattr(sys.modules[name], "__file__", None)
            if not file or (file.startswith(LIBRARY) and name.partition(".")[0] in sys.stdlib_module_names):
                continue
            # A module that came along with the task isn't there for the next one.
            if not os.path.isabs(file) or file.startswith(os.path.join(self.folder, "")):
                return False
            for installed in INSTALLED:
                if installed in file:
                    # Installing a package changes the folder that all installed packages are in.
                    file = file[: file.index(installed) + len(installed)]
            self.sources[file] = known = version(file)
            # A file that has changed since the task began may have been loaded before. Where there is none, as for a
            # module in an archive, changes can't be seen.
            if known[0] >= self.begun or known == (0, 0):
                return False
        return True


def spent_ns() -> int:
    """Processor time, in nanoseconds, of this process and of the children that it has waited for."""
    import resource

    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time_ns() + int((children.ru_utime + children.ru_stime) * 1e9)


def version(source: str) -> tuple[int, int]:
    """The time of a file's or folder's last change, in nanoseconds, and its size; zeros if it isn't there."""
    try:
        found = os.stat(source)
    except OSError:
        return 0, 0
    return found.st_mtime_ns, found.st_size


def give_back(system: Any) -> Memory:
    """Has libraries give back the memory that they keep for later; returns the process's memory then."""
    import gc

    gc.collect()
    pool: Any = getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)
    if pool is not None:
        pool().release_unused()
    system.malloc_trim(0)
    return Memory(read_file("/proc/self/status"))


def read_strings(file: Any) -> list[bytes] | None:
    """Reads a count, and so many byte strings, each behind its length; none where the stream ends before."""
    read, number = file.read, int.from_bytes
    count = read(4)
    strings = []
    for _ in range(number(count, "little")):
        length = read(4)
        if len(length) < 4:
            return None
        strings.append(read(number(length, "little")))
    return strings if len(count) == 4 else None
