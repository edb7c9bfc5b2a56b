"""Edits files and globals, and submits, maps, retries, cleans and fetches, in a random order: `SEED STEPS [wheels]`.

Every result must equal the model of `random_lab.py`, unless a warning or an error has named the cause. This is a
script, so that its functions travel with their globals. It uses only the public interface of any release.
"""

from __future__ import annotations

import ctypes
import functools
import importlib
import importlib.util
import linecache
import logging
import os
import random
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import millgrid
from random_lab import (
    BLANK,
    CONSTANT,
    DATA,
    GLOBALS,
    IN_OPTIONS,
    MODULES,
    OWN_FILES,
    READ_LATER,
    SAMPLES,
    TOKENS,
    Lab,
    Setup,
)

TIMEOUT = 300
#: An episode has this many steps, and its own setups and executors.
EPISODE_STEPS, EPISODE_SETUPS = 24, 2
MAX_UNREAD = 5
#: Every run begins with a short episode for each of these, in which a shortcut is known to go wrong easily.
AIMS = [
    ("remote_map", Setup(("own input",), "linecache", reuses=False)),
    ("remote_map", Setup(("small input",), "dlopen", reuses=True)),
    ("remote_map", Setup(("remote input",), "linecache", reuses=False)),
    ("submit", Setup(("global", "own output"), "dlopen", reuses=False)),
    ("submit", Setup(("small input",), "open", reuses=False)),
    ("executor_map", Setup(("project module",), "open", reuses=False)),
    ("submit", Setup(("cached attribute", "cached global"), "open", reuses=False)),
    ("submit", Setup(("cached argument", "cached subclass", "deleted attribute"), "open", reuses=False)),
    ("remote_submit", Setup(("initializer's argument", "initializer's global", "variable"), "open", reuses=False)),
    ("submit", Setup(("config module",), "open", reuses=False)),
    ("submit", Setup(("import path", "linked project"), "open", reuses=False)),
    ("submit", Setup(("moved project",), "open", reuses=False)),
    ("submit", Setup(("pruned project",), "open", reuses=False)),
    ("remote_map", Setup(("mapped input",), "open", reuses=False)),
    ("executor_map", Setup(("global", "scratch file"), "linecache", reuses=False)),
    ("submit", Setup(("global", "seeding module"), "open", reuses=False)),
]
AIMED_STEPS = 3

Seen = dict[str, str]

# The code that runs on workers.

PLAIN = HIDDEN = OF_ARGUMENT = FOR_INITIALIZER = ""
LIBRARY = b""
#: A module that was loaded by its path.
CONFIG: Any = None
LOADED: Seen = {}


class Settings:
    level = ""

    @classmethod
    @functools.cache
    def loaded_level(cls) -> str:
        return cls.level


class Base:
    level = ""
    override = TOKENS[0]

    @classmethod
    @functools.cache
    def loaded_level(cls) -> str:
        return cls.level


class Derived(Base):
    pass


class Overriding(Base):
    pass


@functools.cache
def result_of(function: Callable[[], str]) -> str:
    return function()


def argument() -> str:
    return OF_ARGUMENT


def load(arguments: list[str]) -> None:
    global LOADED
    LOADED = {"initializer's global": FOR_INITIALIZER, "initializer's argument": arguments[0]}


def decorated(function: Callable[[], str]) -> Callable[[], str]:
    @functools.wraps(function)
    def wrapper() -> str:
        return function()

    return wrapper


@decorated
def helper() -> str:
    return HIDDEN


@functools.cache
def model() -> str:
    return helper()


def read(reader: str, stem: str) -> str:
    if reader == "dlopen":
        return ctypes.string_at(ctypes.addressof(ctypes.c_char.in_dll(ctypes.CDLL(f"./{stem}.so"), "token"))).decode()
    if reader == "linecache":
        return linecache.getline(f"{stem}.txt", 1).strip()
    return Path(f"{stem}.txt").read_text().strip()


def look_at(subject: str, reader: str, sample: str) -> str:
    if subject in DATA:
        return read(reader, DATA[subject][1])
    if subject in MODULES:
        return str(importlib.import_module(MODULES[subject]).TOKEN)
    if subject in ("own output", "scratch file"):
        token = f"token-{sample}"
        stem = "written" if subject == "own output" else "scratch"
        Path(f"{stem}.txt").write_text(token)
        Path(f"{stem}.so").write_bytes(LIBRARY.replace(BLANK, token.encode()))
        return read(reader, stem)
    if subject == "seeding module":
        return str(importlib.import_module("seeding").random.random())

    ways: dict[str, Callable[[], str]] = {
        "global": lambda: PLAIN,
        "cached global": model,
        "cached attribute": Settings.loaded_level,
        "cached subclass": Derived.loaded_level,
        "cached argument": lambda: result_of(argument),
        "deleted attribute": lambda: Overriding.override,
        "config module": lambda: CONFIG.TOKEN,
        "variable": lambda: os.environ["TOKEN"],
        "pruned project": lambda: f"token-{len(list(Path().glob('*.part')))}",
    }
    return ways[subject]() if subject in ways else LOADED[subject]


def observe_config(sample: str) -> Seen:
    """This function uses only modules, so a client may take it for a constant."""
    return {"config module": CONFIG.TOKEN, "job": os.environ["MILLGRID_JOB_ID"]}


def observe(subjects: tuple[str, ...], reader: str, sample: str) -> Seen:
    seen = {subject: look_at(subject, reader, sample) for subject in subjects}
    return {**seen, "job": os.environ["MILLGRID_JOB_ID"]}


# The user.


@dataclass(eq=False)
class Batch:
    """Calls or tasks that were submitted together."""

    way: str
    setup: Setup
    #: The model's answer for each. A lazy map adds to it while it is read.
    expected: list[Seen]
    #: Waits for the results.
    results: Callable[[], list[Seen]]
    job: millgrid.Job | None = None
    #: The subjects that were edited before the results were read.
    edited: set[str] = field(default_factory=set)
    #: The task that was retried last.
    retried: int | None = None

    @property
    def is_sent_later(self) -> bool:
        return self.way in ("submit", "remote submit")


#: Starts a call or a task for each sample.
Way = Callable[[Setup, list[str]], Batch]


class Warnings(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(record.getMessage())

    def mention(self, *words: str) -> bool:
        return any(all(word in text for word in words) for text in self.texts)


class User:
    def __init__(self, seed: int, *, with_wheels: bool) -> None:
        global LIBRARY, CONFIG
        self.dice = random.Random(seed)
        self.with_wheels = with_wheels
        self.client = millgrid.Client()
        self.lab = Lab(self.client)
        LIBRARY = self.lab.library
        Path("config.py").touch()
        spec = importlib.util.spec_from_file_location("config", "config.py")
        assert spec
        CONFIG = importlib.util.module_from_spec(spec)

        self.warnings = Warnings()
        logging.getLogger("millgrid").addHandler(self.warnings)
        self.executors: dict[Setup, millgrid.GridExecutor] = {}
        #: The tokens when each executor was made.
        self.copied: dict[Setup, Seen] = {}
        self.remotes: dict[Setup, millgrid.RemoteFunction[..., Seen]] = {}
        self.unread: list[Batch] = []
        self.finished: list[Batch] = []
        self.faults: Counter[str] = Counter()
        self.counts: Counter[str] = Counter()
        #: The subjects that a warning of this episode may name, and whether one may name `fresh=`.
        self.raced: set[str] = set()
        self.may_share = False

        for subject in {*DATA, *MODULES, *GLOBALS, *IN_OPTIONS, *SAMPLES, "pruned project"} - {"own input"}:
            self.set(subject, TOKENS[0])
        for sample, token in zip(SAMPLES, TOKENS, strict=False):
            self.set(sample, token)

    def run(self, steps: int) -> None:
        for way, setup in AIMS:
            self.aim(getattr(self, way), setup)
            self.episode({setup: [getattr(self, way)]}, AIMED_STEPS)

        ways = [self.submit, self.remote_submit, self.executor_map, self.remote_map, self.flow, self.command]
        for _ in range(steps // EPISODE_STEPS):
            setups = [Setup.draw(self.dice, with_wheels=self.with_wheels) for _ in range(EPISODE_SETUPS)]
            # Each setup has only two ways, since most shortcuts need a repetition.
            self.episode({setup: self.dice.sample(ways, 2) for setup in setups}, EPISODE_STEPS)

    def aim(self, way: Way, setup: Setup) -> None:
        """Changes every subject right after a start, twice. Shortcuts need a repetition, and late reads a race."""
        for token in TOKENS[3], TOKENS[0], None:
            batch = way(setup, list(SAMPLES))
            self.unread.append(batch)
            for subject in setup.subjects:
                if token and subject not in CONSTANT:
                    self.change(SAMPLES[0] if subject == "own input" else subject, token)
            if batch in self.unread:
                self.check(batch)

    def episode(self, ways: Mapping[Setup, Sequence[Way]], steps: int) -> None:
        earlier: list[tuple[Way, Setup, Seen]] = []
        for _ in range(steps):
            setup = self.dice.choice(list(ways))
            action = self.dice.choices(["start", "repeat", "edit", "read", "revisit"], [4, 2, 1, 2, 2])[0]
            if action == "repeat" and earlier:
                self.repeat(*self.dice.choice(earlier))
            elif action in ("start", "repeat"):
                way = self.dice.choice(ways[setup])
                earlier.append((way, setup, dict(self.lab.tokens)))
                self.start(way, setup)
            elif action == "edit":
                self.edit(setup)
            elif action == "revisit" and self.finished:
                self.dice.choice([self.retry, self.retry, self.clean, self.fetch])(self.dice.choice(self.finished))
            elif self.unread:
                self.check(self.dice.choice(self.unread))

        while self.unread:
            self.check(self.unread[0])
        while self.executors:
            self.executors.popitem()[1].shutdown()
        self.remotes.clear()
        self.finished.clear()
        self.check_warnings()

    def start(self, way: Way, setup: Setup) -> None:
        if len(self.unread) >= MAX_UNREAD:
            self.check(self.unread[0])

        batch = way(setup, self.dice.sample(SAMPLES, self.dice.randint(1, len(SAMPLES))))
        print(f"{batch.way}: {setup}")
        self.unread.append(batch)
        while self.dice.random() < 0.6:
            self.edit(setup)

    def repeat(self, way: Way, setup: Setup, tokens: Seen) -> None:
        """Undoes the edits since an earlier start and starts it again, so that `reuse` finds its results."""
        for subject, token in sorted(tokens.items() - self.lab.tokens.items()):
            self.change(subject, token)
        self.start(way, setup)

    # Edits

    def edit(self, setup: Setup) -> None:
        subject = self.dice.choice([subject for subject in setup.subjects if subject not in CONSTANT])
        if subject == "own input":
            subject = self.dice.choice(SAMPLES)
        self.change(subject, self.dice.choice([token for token in TOKENS if token != self.lab.tokens[subject]]))

    def change(self, subject: str, token: str) -> None:
        if subject == "remote input":
            # A task reads it when it starts, which the model can't know.
            for batch in [batch for batch in self.unread if subject in batch.setup.subjects]:
                self.check(batch)
        if subject == "moved project":
            # A directory that is moved away and back while a file is opened leaves no trace.
            for batch in [batch for batch in self.unread if subject in batch.edited and batch.is_sent_later]:
                self.check(batch)

        print(f"edit: {subject} = {token}")
        self.set(subject, token)
        for batch in self.unread:
            batch.edited.add(subject)
            if batch.is_sent_later:
                self.raced.add(subject)

    def set(self, subject: str, token: str) -> None:
        global PLAIN, HIDDEN, OF_ARGUMENT, FOR_INITIALIZER
        self.lab.write(subject, token)
        if subject == "global":
            PLAIN = token
        elif subject == "cached global":
            HIDDEN = token
        elif subject == "cached attribute":
            Settings.level = token
        elif subject == "cached subclass":
            Derived.level = token
        elif subject == "cached argument":
            OF_ARGUMENT = token
        elif subject == "initializer's global":
            FOR_INITIALIZER = token
        elif subject == "config module":
            CONFIG.TOKEN = token
        elif subject == "deleted attribute":
            Overriding.override = token
            if token == Base.override:
                del Overriding.override

    # The ways to start work

    def submit(self, setup: Setup, samples: list[str]) -> Batch:
        futures = [self.executor(setup).submit(function_of(setup), sample) for sample in samples]
        expected = [{**seen, **self.copied[setup]} for seen in self.model(setup, samples)]
        return Batch("submit", setup, expected, lambda: [one.result(TIMEOUT) for one in futures])

    def remote_submit(self, setup: Setup, samples: list[str]) -> Batch:
        self.may_share = self.may_share or setup.shares_own_files
        futures = [self.remote(setup).submit(sample) for sample in samples]
        expected = self.model(setup, samples)
        return Batch("remote submit", setup, expected, lambda: [one.result(TIMEOUT) for one in futures])

    def executor_map(self, setup: Setup, samples: list[str]) -> Batch:
        at_start = {sample: self.lab.expected(setup.subjects, sample) for sample in samples}
        expected: list[Seen] = []

        def items() -> Iterator[str]:
            # Only many calls share a task.
            for sample in samples * (6 if "scratch file" in setup.subjects else 2):
                # A call's own input counts from when the map takes its item.
                own = {"own input": self.lab.tokens[sample]} if "own input" in setup.subjects else {}
                expected.append({**at_start[sample], **self.copied[setup], **own})
                yield sample

        buffersize = self.dice.choice([None, 1, 2])
        results = self.executor(setup).map(function_of(setup), items(), timeout=TIMEOUT, buffersize=buffersize)
        return Batch("executor map", setup, expected, lambda: list(results))

    def remote_map(self, setup: Setup, samples: list[str]) -> Batch:
        expected: list[Seen] = []
        calls = self.remote(setup).map(self.rewriting(setup, samples, expected))
        return Batch("remote map", setup, expected, lambda: calls.results(TIMEOUT), calls)

    def flow(self, setup: Setup, samples: list[str]) -> Batch:
        with self.client.flow("random") as flow:
            expected: list[Seen] = []
            calls = flow.map(self.remote(setup), self.rewriting(setup, samples, expected))
            gathered: millgrid.FlowCall[list[Seen]] = flow.submit(list, calls)
            self.edit(Setup(tuple(one for one in setup.subjects if one != "remote input"), setup.reader, setup.reuses))
        return Batch("flow", setup, expected, lambda: gathered.result(TIMEOUT))

    def rewriting(self, setup: Setup, samples: list[str], expected: list[Seen]) -> Iterator[str]:
        """The items of a map, which may rewrite a call's own input just before. Adds the model's answer for each."""
        rewrites = "own input" in setup.subjects and self.dice.random() < 0.5
        for sample in samples * (2 if rewrites else 1):
            if rewrites:
                self.change(sample, self.dice.choice(TOKENS))
            expected.append(self.lab.expected(setup.subjects, sample))
            yield sample

    def command(self, setup: Setup, samples: list[str]) -> Batch:
        subjects = tuple(subject for subject in setup.subjects if subject in DATA)
        reads = [f"grep -aom1 'token-.' {DATA[subject][1]}{setup.ending}" for subject in subjects]
        script = "; ".join([*reads, "echo $MILLGRID_JOB_ID"])
        rows = [{"sample": sample} for sample in samples]
        options = {**self.lab.options(setup), "env": {"SAMPLE": "{sample}"}}
        job = self.client.submit(["sh", "-c", f"({script}) > seen"], each=rows, outputs=["seen"], **options)

        def results() -> list[Seen]:
            # Every job goes into one directory, over the files of the others.
            job.wait(TIMEOUT).raise_for_status().fetch("fetched")
            files = [Path(f"fetched/{index}/seen") for index in range(len(samples))]
            return [dict(zip([*subjects, "job"], file.read_text().split(), strict=True)) for file in files]

        return Batch("command", setup, [self.lab.expected(subjects, sample) for sample in samples], results, job)

    def executor(self, setup: Setup) -> millgrid.GridExecutor:
        if setup not in self.executors:
            self.executors[setup] = self.client.executor(**self.lab.call_options(setup, load))
            self.copied[setup] = {one: self.lab.tokens[one] for one in setup.subjects if one in IN_OPTIONS}
            self.may_share = self.may_share or setup.shares_own_files
        return self.executors[setup]

    def remote(self, setup: Setup) -> millgrid.RemoteFunction[..., Seen]:
        if setup not in self.remotes:
            decorator = millgrid.remote(client=self.client, **self.lab.call_options(setup, load))
            self.remotes[setup] = decorator(function_of(setup))
        return self.remotes[setup]

    def model(self, setup: Setup, samples: list[str]) -> list[Seen]:
        return [self.lab.expected(setup.subjects, sample) for sample in samples]

    # What becomes of a finished job

    def retry(self, batch: Batch) -> None:
        assert batch.job
        batch.retried = self.dice.randrange(len(batch.expected))
        print(f"retry: {batch.job.id}.{batch.retried}")
        batch.job.retry(batch.retried)

        if "remote input" in batch.setup.subjects:
            batch.expected[batch.retried]["remote input"] = self.lab.tokens["remote input"]
        self.finished.remove(batch)
        self.unread.append(batch)
        self.counts["retries"] += 1

    def clean(self, batch: Batch) -> None:
        assert batch.job
        print(f"clean: {batch.job.id}")
        batch.job.clean()
        self.finished.remove(batch)
        self.counts["cleans"] += 1

    def fetch(self, batch: Batch) -> None:
        assert batch.job
        print(f"fetch: {batch.job.id}")
        self.finished.remove(batch)
        self.unread.append(batch)
        self.check(batch)
        if batch.way == "command" or "own output" not in batch.setup.subjects:
            return

        batch.job.fetch("fetched")
        for index, expected in enumerate(batch.expected):
            content = Path(f"fetched/{index}/written{batch.setup.ending}").read_bytes()
            if re.findall(b"token-.", content) != [expected["own output"].encode()]:
                self.fault(batch, "fetched file", f"task {index}")

    # The comparison

    def check(self, batch: Batch) -> None:
        self.unread.remove(batch)
        try:
            results = batch.results()
        except Exception as error:
            is_raced = batch.is_sent_later and batch.edited & READ_LATER.keys()
            # A moved directory is missing for a moment.
            if not (is_raced and re.search("changed during its upload|parent/src", str(error))):
                self.fault(batch, "error", repr(error))
            return

        for index, (seen, expected) in enumerate(zip(results, batch.expected, strict=True)):
            self.counts["results"] += 1
            for subject in expected:
                if seen[subject] != expected[subject] and not self.was_warned(
                    batch, subject, is_less=seen[subject] < expected[subject]
                ):
                    self.fault(batch, subject, f"call {index} saw {seen[subject]!r} for {expected[subject]!r}")

        if batch.job:
            self.counts["reused"] += sum(seen["job"] != str(batch.job.id) for seen in results)
            if batch.retried is not None and results[batch.retried]["job"] != str(batch.job.id):
                self.fault(batch, "retry", f"task {batch.retried} didn't run")
            self.finished.append(batch)

    def was_warned(self, batch: Batch, subject: str, *, is_less: bool) -> bool:
        """Whether the rules allow another answer than the model's, and a warning has named the cause."""
        if subject in OWN_FILES:
            is_kept = (batch.is_sent_later or batch.way == "executor map") and batch.setup.shares_own_files
            is_excused = is_kept and batch.setup.reader != "open" and self.warnings.mention("fresh=")
        elif subject == "seeding module":
            is_excused = self.warnings.mention("`seeding`", "seed in the call")
        elif not (batch.is_sent_later and subject in batch.edited and subject in READ_LATER):
            is_excused = False
        elif subject == "mapped input" and self.warnings.mention("mapped for writing"):
            is_excused = True
        else:
            # For a deleted file, a warning names the directory.
            name = "pruned`" if subject == "pruned project" and is_less else READ_LATER[subject]
            is_excused = any(self.warnings.mention("changed after", word) for word in (name, " more ", "no further"))
        self.counts["warned"] += is_excused
        return is_excused

    def fault(self, batch: Batch, subject: str, detail: str) -> None:
        print(f"WRONG: {batch.way}, {subject}: {detail}; {batch.setup}")
        self.faults[f"{batch.way}, {subject}, read by {batch.setup.reader}"] += 1

    def check_warnings(self) -> None:
        """A warning without a cause would excuse anything."""
        for subject, name in READ_LATER.items():
            if subject not in self.raced and self.warnings.mention("changed after", name):
                self.faults[f"needless warning, {subject}"] += 1
        if self.warnings.mention("fresh=") and not self.may_share:
            self.faults["needless warning, fresh="] += 1

        # The next episode has other executors, which warn again.
        self.raced.clear()
        self.warnings.texts = [text for text in self.warnings.texts if "changed after" not in text]


def function_of(setup: Setup) -> Callable[[str], Seen]:
    if setup.subjects == ("config module",):
        return observe_config
    return functools.partial(observe, setup.subjects, setup.reader)


def main() -> None:
    seed, steps = map(int, sys.argv[1:3])
    user = User(seed, with_wheels="wheels" in sys.argv)
    user.run(steps)

    print(f"seed {seed}: {dict(user.counts)}", file=sys.stderr)
    for fault, count in sorted(user.faults.items()):
        print(f"wrong {count} times: {fault}", file=sys.stderr)
    sys.exit(bool(user.faults) or not user.counts["results"])


if __name__ == "__main__":
    main()
