"""A process that does one task after another, as long as none leaves anything behind but modules that it has imported.
Once it has loaded a state, it stays with all that its tasks leave: see `keeping.py`.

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
    from .keeping import Growth, NotKept, changed_variables, check_inputs_compared, restart, settle_files
    from .marks import INSTALLED, LIBRARY, is_users_module
    from .runner import Runner, end
    from .state import STATE, list_tree
    from .traces import Memory, Traces, has_children, read_file, reseed, variables_now, write_file

#: The most tasks of one process that isn't kept.
MAX_TASKS = 1_000
#: A process isn't reused once its growth (modules aside) or its total memory exceeds these limits.
MAX_GROWTH_KIB, MAX_MEMORY_KIB = 16 << 10, 512 << 10
#: The user's modules have loaded a state if importing them took longer than this. It may lie on a GPU, or be mapped.
MAX_IMPORT_SECONDS = 0.5
#: The memory limit of tasks that have none.
NO_LIMIT_KIB = 1 << 50
#: A shipped module is recognized by its size and this many of its first bytes.
COMPARED_BYTES = 1 << 20
#: The first number that a process tells its keeper: its task is over, or it can't begin, for want of the file for its
#: output or of its directory, or its task has failed.
OVER, NO_OUTPUT, NO_DIRECTORY, FAILED = range(4)
#: The reason for a reload where the keeper counts no idle process.
OLD_WORKER = "the worker or the coordinator is older than 0.6.0; upgrade it, or give `map` a large `chunksize`"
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
        self.frames = os.dup(nowhere)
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
        #: Whether the present task is the first of its function, and whether it has failed.
        self.is_first_call = self.has_failed = False
        #: The present task's variables, and those that replace them in every task.
        self.given: dict[bytes, bytes] = {}
        self.overrides: dict[bytes, bytes | None] = {}
        #: Whether the keeper counts this process's resources while it is idle, and gives all its tasks one `folder`.
        self.is_kept = self.has_same_path = False
        #: Whether the process stays with all that its tasks leave.
        self.is_loaded = False
        self.growth: Growth | None = None
        self.context: Context | None = None
        #: The descriptors that libraries have copied from standard error.
        self.log_copies: list[int] = []
        #: The files of the modules that were imported from `folder`, each with its `content`.
        self.shipped: dict[str, tuple[int, int]] = {}
        #: The paths in `folder` before a call that may fill a cache.
        self.staged: set[str] | None = None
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

    def become_next(self) -> None:
        """Waits for a task, and becomes its process. Ends the process when no task will come."""
        strings = read_strings(self.stream)
        if strings is None:
            end(self.has_failed)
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
        for descriptor in self.log_copies:
            os.dup2(2, descriptor, inheritable=False)

        self.given = {name: value for name, _, value in (entry.partition(b"=") for entry in environment)}
        self.has_same_path = b"MILLGRID_KEPT" in self.given and os.path.islink(directory)
        if self.has_same_path:
            folder = os.getcwdb()
            self.given = {name: value.replace(directory, folder) for name, value in self.given.items()}
        self.set_variables()

        if not self.count and (script := os.environ.get("MILLGRID_RESTART")):
            restart(script, self.stream.fileno(), (self.given, self.has_same_path))
        self.begin()

    def resume(self, given: dict[bytes, bytes], has_same_path: bool) -> None:
        """Goes on with the task for which the program was restarted."""
        self.begun = time.time_ns()
        self.given, self.has_same_path = given, has_same_path
        self.overrides = changed_variables(given)
        self.begin()

    def set_variables(self) -> None:
        # Most variables are already set as they should be, by the server or for the task before.
        now = variables_now()
        for variable, value in {**self.given, **self.overrides}.items():
            if value is not None and now.pop(variable, None) != value:
                os.environb[variable] = value
        for variable in now:
            del os.environb[variable]

    def begin(self) -> None:
        if self.traces and self.count:
            is_edited = any(version(source) != known for source, known in self.sources.items())
            if self.stale or is_edited or any(content(file) != known for file, known in self.shipped.items()):
                self.renew("a module that it had imported has changed")
            if not self.is_loaded:
                self.traces.begin(self.path)
        if not self.count:
            self.is_kept = b"MILLGRID_KEPT" in self.given
            # All tasks of one process have the same limit.
            limit = os.environ.get("MILLGRID_MEMORY_MIB", "")
            if limit.isdecimal() and int(limit):
                self.limit_kib = int(limit) << 10
        self.count += 1
        # Not `directory`, which may have links in it: the paths of modules have none.
        self.folder = os.getcwd()

    def renew(self, reason: str) -> None:
        """Replaces this process's program by a new one, which does the present task alone."""
        os.environ["MILLGRID_RENEWED"] = reason
        shut_down(lambda: os.execv(sys.executable, sys.orig_argv))

    def admit(self, task: Runner) -> None:
        """Renews the process if modules that other functions have needed could leave too little memory for this one."""
        function = task.head["called"]
        self.is_first_call = function not in self.called
        self.called.add(function)
        task.is_shared = task.head["own_files"] and self.count > 1
        STATE.imports.is_weighed = task.head["own_files"]
        if not self.traces or not self.is_first_call:
            return

        if self.count > 1 and self.traces.modules_kib > self.limit_kib // 16 and not self.is_worth_keeping():
            self.renew("another function's modules took much of its `mem`")
        if task.head.get("initializes"):
            self.traces.watches = False
        elif task.head.get("persists"):
            self.staged = list_tree(self.folder)
            self.traces.folder = self.folder if self.has_same_path else ""

    def new_context(self) -> Context:
        """Context variables for a task as modules have set them; what the task sets is in this copy alone, unless the
        process is loaded."""
        import contextvars

        if self.context is None or not self.is_loaded:
            self.context = self.traces.context.copy() if self.traces else contextvars.copy_context()
        return self.context

    def holds_state(self) -> bool:
        """Whether the user would mind the loss of this process."""
        if not STATE.persists:
            return False
        return self.is_loaded or STATE.is_initialized or STATE.has_cache() or memory_now().resident > MAX_MEMORY_KIB

    def is_worth_keeping(self) -> bool:
        """Whether the process stays after a failure. A shipped module may load a state when it is imported."""
        return self.is_kept and (bool(self.shipped) or self.holds_state())

    def hand_in(self, task: Runner) -> bool:
        """Tells the keeper that the task is over and that the next one may come. Or returns false, where the task
        has left something: then the process must end."""
        max_tasks = task.head.get("max_tasks") or (sys.maxsize if self.is_kept else MAX_TASKS)
        # Another pid: a call has forked, and this is its child, which has returned from the call as well.
        if self.traces is None or self.count >= max_tasks or os.getpid() != self.pid:
            return False
        try:
            # The frames go on through a descriptor that doesn't count as left open.
            os.dup2(task.frames, self.frames, inheritable=False)
            os.close(task.frames)
            task.frames = self.frames
            highest = self.inspect(task, self.traces)
            if highest is None:
                return False
            # Text that C code has printed may still be in the C library's buffers.
            self.system.fflush(None)
            # Resets the highest memory of the process, so that the next task has its own.
            write_file("/proc/self/clear_refs", b"5")
            # A thread that stays must not write to a closed pipe.
            for descriptor in (1, 2, self.frames, *self.log_copies):
                os.dup2(self.nowhere, descriptor, inheritable=descriptor <= 2)
            self.say(FAILED if self.has_failed else OVER, -(-(spent_ns() - self.begun_cpu) // 1_000_000), highest)
        except Exception:
            # A check has failed, not the task: the task now ends with the process.
            return False
        os.chdir("/")
        if not self.is_loaded:
            self.context = None
            self.forget()
            reseed()
        return True

    def inspect(self, task: Runner, traces: Traces) -> int | None:
        """The highest memory of the task in KiB; none if the process must end."""
        if task.head.get("initializes") and not STATE.is_initialized:
            return None
        try:
            check_inputs_compared(task.head["input_checks"], self.given)
            self.check_directory(task)
            is_clean = not (self.is_loaded or STATE.is_initialized)
            highest = traces.context.run(self.left_nothing, traces) if is_clean else None
            if highest is None and (self.holds_state() or self.has_library_cache(traces)):
                highest = self.stay_loaded(task, traces)
        except NotKept as error:
            if self.holds_state() or STATE.created or self.has_library_cache(traces):
                task.tell_reload(str(error))
            return None

        has_imported_state = STATE.imports.kept_kib > MAX_GROWTH_KIB or STATE.imports.seconds > MAX_IMPORT_SECONDS
        if task.head["own_files"] and not (has_imported_state or self.holds_state()):
            return None
        if self.is_first_call and self.holds_state():
            if not STATE.is_initialized:
                task.frame("warmed", "%.6f" % task.first_seconds)
            if b"MILLGRID_EVICTED" in self.given:
                task.tell_reload("another task needed its CPUs, memory or GPU while it was idle")
        return None if self.has_failed and not self.is_worth_keeping() else highest

    def check_directory(self, task: Runner) -> None:
        """Raises `NotKept` if the process depends on something that the next task's directory lacks."""
        if self.staged is not None:
            new_paths, self.staged = list_tree(self.folder) - self.staged, None
            unpacked = tuple(f"{self.folder}/{name.removesuffix('.zip')}/" for name in task.head["unpack"])
            STATE.note_cached_paths(self.folder, {path for path in new_paths if not path.startswith(unpacked)})

            # A flag such as `DOWNLOADED = True` may stand for any of the new files.
            written = {path for path in new_paths if not path.startswith(f"{self.folder}/{task.head['own']}")}
            if written and not task.head.get("outputs") and any(value is True for value in STATE.cached_values()):
                STATE.created |= written

        # Directories are made again for each task, if its path is the same.
        if file := min((one for one in STATE.created if not (one.endswith("/") and self.has_same_path)), default=""):
            raise NotKept(
                f"loading wrote `{os.path.relpath(file, self.folder)}` into the working directory, which each task has "
                "for itself; write it below `~` or a temporary directory"
            )

        needs_path = STATE.is_initialized or task.head.get("outputs") or b"MILLGRID_RESTART" in self.given
        if needs_path and not self.has_same_path:
            raise NotKept("it has a streamed output or a checkpoint" if self.is_kept else OLD_WORKER)

    def has_library_cache(self, traces: Traces) -> bool:
        """Whether the first call of an executor's function has kept much memory outside the user's globals."""
        is_first = STATE.persists and self.is_first_call
        return is_first and memory_now().private - traces.private_kib > MAX_GROWTH_KIB

    def stay_loaded(self, task: Runner, traces: Traces) -> int:
        """Readies a loaded process for its next task. Returns the highest memory in KiB, or raises `NotKept`."""
        if not self.is_kept:
            raise NotKept(OLD_WORKER)
        if has_children():
            raise NotKept("a child process outlives its calls; end it in each call, or use threads")
        self.log_copies = settle_files(self.folder if task.head.get("outputs") else "")

        memory = memory_now()
        if STATE.is_initialized:
            self.note_editable_modules()
        else:
            self.check_cache(memory, traces)

        self.is_loaded = True
        traces.watches = False
        self.overrides = changed_variables(self.given)
        STATE.path = list(sys.path)
        return memory.highest

    def note_editable_modules(self) -> None:
        """Remembers the versions of the user's new modules that were neither shipped nor generated by the task."""
        if len(sys.modules) == len(self.modules):
            return

        for name in filter(is_users_module, sys.modules.keys() - self.modules - {"__main__", "__mp_main__"}):
            file = vars(sys.modules[name])["__file__"]
            known = version(file)
            if os.path.isabs(file) and not file.startswith(self.folder + "/") and 0 < known[0] < self.begun:
                self.sources[file] = known
        self.modules = set(sys.modules)

    def check_cache(self, memory: Memory, traces: Traces) -> None:
        """Raises `NotKept` if what looks like a cache may be a leak, or may go out of date."""
        if len(sys.modules) != len(self.modules):
            # Libraries make modules without a file, too.
            new = {name for name in sys.modules.keys() - self.modules if is_users_module(name)}
            if not self.take_note_of(new):
                raise NotKept("it has imported a module that the next task may not have; use `initializer=`")
            self.modules = set(sys.modules)

        if self.growth is None:
            fits_twice = memory.private + memory.private_peak - traces.private_kib <= self.limit_kib
            if not fits_twice and not STATE.has_cache():
                raise NotKept("a call kept more than half of its `mem`; raise that, or use `initializer=`")
            self.growth = Growth(memory)
        else:
            self.growth.check(memory, None if self.limit_kib == NO_LIMIT_KIB else self.limit_kib, self.is_first_call)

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
        if memory is None or (memory.resident > MAX_MEMORY_KIB and not self.is_kept):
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

        classes = () if STATE.persists else getattr(sys.modules.get(CLASSES[0]), CLASSES[1], ())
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
            if name == "__mp_main__" and STATE.persists:
                continue
            if self.has_same_path and file.startswith(os.path.join(self.folder, "")):
                # The runner's own archives are the same for all tasks of a process, and are unpacked later.
                is_unpacked = os.path.exists(f"{self.folder}/{os.path.relpath(file, self.folder).split('/')[0]}.zip")
                source = self.folder if is_unpacked else file
                self.shipped[source] = content(source)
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


def content(file: str) -> tuple[int, int]:
    """Like `version`, for a file of which each task has another copy."""
    try:
        with open(file, "rb") as opened:
            return hash(opened.read(COMPARED_BYTES)), os.fstat(opened.fileno()).st_size
    except OSError:
        return 0, 0


def memory_now() -> Memory:
    return Memory(read_file("/proc/self/status"))


def give_back(system: Any) -> Memory:
    """Has libraries give back the memory that they keep for later; returns the process's memory then."""
    import gc

    gc.collect()
    pool: Any = getattr(sys.modules.get("pyarrow"), "default_memory_pool", None)
    if pool is not None:
        pool().release_unused()
    system.malloc_trim(0)
    return memory_now()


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
