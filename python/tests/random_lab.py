"""The files of `random_calls.py`, and the model of what a call must see of them.

Each *subject* is a file or a global that holds one token. The model is the token that each had at a call's submit.
"""

from __future__ import annotations

import mmap
import os
import random
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import millgrid

SAMPLES = ("a", "b", "c")
#: Few tokens, so that files often return to an earlier content, and `reuse` finds results.
TOKENS = tuple(f"token-{number}" for number in range(4))
#: The token in the shared library from which all others are made.
BLANK = b"token-x"

#: The subjects that are data files, each with its path without the ending, here and in a task's directory.
DATA = {
    "small input": ("small", "small"),
    "large input": ("large", "large"),
    "input directory": ("folder/inner", "folder/inner"),
    "project file": ("project/data", "data"),
    "own input": ("samples/{sample}", "own"),
    "remote input": ("", "remote"),
    "mapped input": ("mapped", "mapped"),
    # The file stays as it is. A link or a parent directory changes.
    "linked project": ("current/src/data", "data"),
    "moved project": ("parent/src/data", "data"),
}
#: The subjects that are modules, and the name of each.
MODULES = {"project module": "in_project", "listed module": "listed", "wheel": "in_wheel", "import path": "on_path"}
#: The value of `ship` for each subject that needs one.
SHIPPED: dict[str, str | list[str]] = {
    "project file": "project",
    "project module": "project",
    "listed module": ["listed.py"],
    "linked project": "current/src",
    "moved project": "parent/src",
    # Its token is the number of its files.
    "pruned project": "pruned",
    "seeding module": "seeding",
}
#: The subjects that an executor's `submit` doesn't read, and a part of the name by which a warning calls each.
READ_LATER = {
    "large input": "large.",
    "input directory": "inner.",
    "project file": "project/data.",
    "project module": "in_project.py",
    "listed module": "listed.py",
    "wheel": "in_wheel-",
    "mapped input": "mapped.",
    "moved project": "parent",
    "pruned project": "pruned",
}
CACHED = ("cached global", "cached attribute", "cached subclass", "cached argument")
GLOBALS = ("global", "config module", "deleted attribute", *CACHED)
#: The subjects that an executor copies when it is made, and a remote function reads at each submit.
OF_INITIALIZER = ("initializer's global", "initializer's argument")
IN_OPTIONS = (*OF_INITIALIZER, "variable")
#: The subjects that no edit changes.
CONSTANT = ("own output", "scratch file", "seeding module")
OWN_FILES = ("own input", "own output")
WHEEL = "in_wheel-1-py3-none-any.whl"

#: The options that no setup has, by the reason. `test_call_setups.py` shows that every option is copied.
EXEMPT_OPTIONS = {
    "it chooses the grid": "client",
    "it decides where and when a task runs, and no call reads it": (
        "queue priority cpus mem gpus scratch alternatives constraints prefer licenses hold max_running max_workers "
        "after after_any after_failed after_exit after_element at"
    ),
    "it decides when a task ends or runs again": (
        "time stall queue_time total_time grace retries retry_on backoff mem_growth at_most_once max_failures max_cost"
    ),
    "it only describes or reports the job": "name labels webhook stream_output",
    "it names something on the workers, which a task reads when it starts": (
        "chdir python secrets cache image image_secret image_user entrypoint mounts shm_size"
    ),
    "it selects a part of the shipped project, which is a subject": "uv extras groups package pixi pixi_env",
    "it is read in the same way as `requirements`, and needs a download": "conda",
    "it has no content that can change": "fresh_env keep_links max_tasks_per_child",
}


@dataclass(frozen=True)
class Setup:
    """The options of some calls, and what they read."""

    subjects: tuple[str, ...]
    #: `open`, or a library that caches by path: `linecache` in Python, or `dlopen` in C.
    reader: str
    reuses: bool

    @classmethod
    def draw(cls, dice: random.Random, *, with_wheels: bool) -> Setup:
        candidates = [*DATA, *MODULES, *GLOBALS, *IN_OPTIONS, "pruned project", "own output", "scratch file"]
        chosen = {subject for subject in candidates if dice.random() < 0.25} | {"global"}
        if not with_wheels:
            chosen.discard("wheel")
        if shipped := sorted(chosen & SHIPPED.keys()):
            ship = SHIPPED[dice.choice(shipped)]
            chosen -= {subject for subject in shipped if SHIPPED[subject] != ship}
        if "wheel" in chosen:
            chosen.discard("variable")
        if chosen & {*OWN_FILES, "scratch file"}:
            # An initializer keeps a process whatever its files are.
            chosen -= set(OF_INITIALIZER)

        # With `reuse`, only shipped code can be imported.
        reuses = dice.random() < 0.4 and "import path" not in chosen
        reader = dice.choice(["open", "linecache", "linecache", "dlopen", "dlopen"])
        return cls(tuple(sorted(chosen)), reader, reuses)

    @property
    def ending(self) -> str:
        return ".so" if self.reader == "dlopen" else ".txt"

    @property
    def shares_own_files(self) -> bool:
        """Whether an executor may keep a process for its cache, although each call has files of its own."""
        has_cache = any(subject in CACHED for subject in self.subjects)
        return has_cache and any(subject in OWN_FILES for subject in self.subjects)


class Lab:
    """The current directory with a user's files, and a prefix on S3."""

    def __init__(self, client: millgrid.Client) -> None:
        self._client = client
        self._name = os.urandom(8).hex()
        #: The present token of each subject, and of each sample's own input.
        self.tokens: dict[str, str] = {}
        #: Every setup has these same objects in its options.
        self.variables = {"TOKEN": ""}
        self.initializer_arguments = [[""]]
        self._mapped: dict[str, mmap.mmap] = {}
        self._memory = tempfile.TemporaryDirectory(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None)

        for folder in "folder", "project", "samples", "pruned", "seeding":
            Path(folder).mkdir()
        Path("requirements.txt").write_text("# No packages.\n")
        Path("blank.c").write_text(f'char token[] = "{BLANK.decode()}";')
        subprocess.run(["cc", "-shared", "-fPIC", "-nostdlib", "-s", "-o", "blank.so", "blank.c"], check=True)
        self.library = Path("blank.so").read_bytes()

        Path("pruned/.millgridignore").write_text("*.log\n")
        Path("seeding/seeding.py").write_text("import random\nrandom.seed(42)\n")
        sys.path.append("")
        for token in TOKENS:
            for folder in f"versions/{token}/src", f"parents/{token}/src":
                Path(folder).mkdir(parents=True)
                for ending, content in self._contents(token).items():
                    Path(f"{folder}/data{ending}").write_bytes(content)
            Path(f"versions/{token}/on_path.py").write_text(f"TOKEN = {token!r}\n")

    def options(self, setup: Setup) -> dict[str, Any]:
        """The options with which calls and commands get the files of a setup."""
        inputs = {}
        for subject in DATA.keys() & set(setup.subjects) - {"input directory", *SHIPPED}:
            here, there = DATA[subject]
            inputs[there + setup.ending] = (here or f"s3://dev/{self._name}/remote") + setup.ending
        if "input directory" in setup.subjects:
            inputs["folder"] = "folder"

        options: dict[str, Any] = {"inputs": dict(sorted(inputs.items())), "reuse": setup.reuses}
        for subject in SHIPPED.keys() & set(setup.subjects):
            options["ship"] = SHIPPED[subject]
        return options

    def call_options(self, setup: Setup, initializer: Callable[[list[str]], None]) -> dict[str, Any]:
        """The same, with those that only calls need."""
        options = {**self.options(setup), "version": self._name}
        if "own output" in setup.subjects:
            options["outputs"] = [f"written{setup.ending}"]
        if "scratch file" in setup.subjects:
            options["fresh"] = True
        if set(OF_INITIALIZER) & set(setup.subjects):
            options.update(initializer=initializer, initargs=self.initializer_arguments)
        if "variable" in setup.subjects:
            options["env"] = self.variables
        if "wheel" in setup.subjects:
            options["env"] = millgrid.Env.of(os.path.abspath(WHEEL))
        elif setup.reuses:
            options["requirements"] = "requirements.txt"
        return options

    def expected(self, subjects: tuple[str, ...], sample: str) -> dict[str, str]:
        """The model: what a call must see if it is submitted now."""
        own = {"own input": self.tokens[sample], "own output": f"token-{sample}", "scratch file": f"token-{sample}"}
        own["seeding module"] = str(random.Random(42).random())
        return {subject: own.get(subject) or self.tokens[subject] for subject in subjects}

    def write(self, subject: str, token: str) -> None:
        """Gives a subject, or a sample's own input, a token. The caller sets globals."""
        earlier, self.tokens[subject] = self.tokens.get(subject), token
        contents = self._contents(token)
        source = f"TOKEN = {token!r}\n"

        if subject in SAMPLES or subject == "small input":
            # A rewrite in place empties the file for a moment.
            stem = f"samples/{subject}" if subject in SAMPLES else "small"
            for ending, content in contents.items():
                Path(stem + ending).write_bytes(content)
        elif subject == "remote input":
            self._upload(contents)
        elif subject == "mapped input":
            self._write_mapped(contents)
        elif subject == "linked project":
            os.symlink(f"versions/{token}", "next")
            os.replace("next", "current")
        elif subject == "moved project":
            if earlier:
                os.rename("parent", f"parents/{earlier}")
            os.rename(f"parents/{token}", "parent")
        elif subject == "pruned project":
            _prune(TOKENS.index(token))
        elif subject == "import path":
            old = os.path.abspath(f"versions/{earlier}") if earlier else ""
            sys.path[sys.path.index(old)] = os.path.abspath(f"versions/{token}")
        elif subject == "variable":
            self.variables["TOKEN"] = token
        elif subject == "initializer's argument":
            self.initializer_arguments[0][0] = token
        elif subject in DATA:
            padding = b"\n" * (1 << 20) if subject == "large input" else b""
            for ending, content in contents.items():
                _replace(DATA[subject][0] + ending, content + padding)
        elif subject == "wheel":
            write_wheel(Path("next"), MODULES[subject], source)
            os.replace("next", WHEEL)
        elif subject in MODULES:
            _replace("project/in_project.py" if subject == "project module" else "listed.py", source.encode())

    def _contents(self, token: str) -> dict[str, bytes]:
        return {".txt": f"{token}\n".encode(), ".so": self.library.replace(BLANK, token.encode())}

    def _write_mapped(self, contents: dict[str, bytes]) -> None:
        """The files are on `tmpfs`. On a disk, their times would change whenever the kernel has written a page back."""
        for ending, content in contents.items():
            if ending not in self._mapped:
                os.symlink(f"{self._memory.name}/mapped{ending}", f"mapped{ending}")
                Path(f"mapped{ending}").write_bytes(b"\n" * (2 << 20))
                with open(f"mapped{ending}", "r+b") as file:
                    self._mapped[ending] = mmap.mmap(file.fileno(), 0)
            self._mapped[ending][: len(content)] = content

    def _upload(self, contents: dict[str, bytes]) -> None:
        for ending, content in contents.items():
            Path(f"upload{ending}").write_bytes(content)

        command = ["sh", "-c", "cp upload.txt remote.txt; cp upload.so remote.so"]
        outputs = {"remote.*": f"s3://dev/{self._name}/"}
        self._client.submit(command, inputs=["upload.txt", "upload.so"], outputs=outputs).wait(120).raise_for_status()


def write_wheel(path: Path, module: str, source: str) -> None:
    """Writes version 1 of a package with one module."""
    files = {
        f"{module}.py": source,
        f"{module}-1.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {module}\nVersion: 1\n",
        f"{module}-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{module}-1.dist-info/RECORD": "",
    }
    with zipfile.ZipFile(path, "w") as wheel:
        for name, text in files.items():
            wheel.writestr(zipfile.ZipInfo(name), text)


def _prune(count: int) -> None:
    """Leaves this many files in the project, and writes a log beside them that isn't shipped."""
    for number in range(len(TOKENS)):
        file = Path(f"pruned/{number}.part")
        if number >= count:
            file.unlink(missing_ok=True)
        elif not file.exists():
            file.touch()
    Path(f"pruned/{os.urandom(4).hex()}.log").touch()


def _replace(path: str, content: bytes) -> None:
    Path("next").write_bytes(content)
    os.replace("next", path)
