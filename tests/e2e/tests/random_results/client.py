"""The commands `submit`, `retry` and `fetch` of the random test, carried out by the Python package.

They take the options of the command line, exit with its codes, and print warnings on stderr. `spec` prints the specs of
jobs as the grid has them.
"""

from __future__ import annotations

import argparse
import json
import sys
import warnings
from collections.abc import Iterable
from typing import Any

import millgrid
from google.protobuf.json_format import MessageToDict

NOT_FOUND, CONFLICT = 3, 6
#: The options that have a value, and the same meaning in both clients.
PLAIN_OPTIONS = ("ship", "checkpoint", "after", "after_any", "mem", "mem_growth", "time")


def parse(words: list[str]) -> argparse.Namespace:
    """Reads a command's words. Those after `--` are a job's command."""
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("verb")
    parser.add_argument("jobs", nargs="*")
    for name in ("wait", "out-optional", "failed", "unfinished", "discard-checkpoint", "replace", "strict"):
        parser.add_argument(f"--{name}", action="store_true")
    for name in ("in", "out", "sweep", "env"):
        parser.add_argument(f"--{name}", action="append", default=[])
    for name in ("reuse", "dependents"):
        parser.add_argument(f"--{name}", nargs="?", const=True, default=False)
    for name in PLAIN_OPTIONS:
        is_flag = name == "checkpoint" and words[0] == "fetch"
        parser.add_argument(f"--{name.replace('_', '-')}", action="store_true" if is_flag else "store")
    parser.add_argument("--to")
    parser.add_argument("--revision", type=int)

    end = words.index("--") if "--" in words else len(words)
    return parser.parse_args(words[:end], argparse.Namespace(command=words[end + 1 :]))


def pairs(words: Iterable[str]) -> dict[str, str]:
    """The values of words such as `a=1`, by their names."""
    return dict(word.split("=", 1) for word in words)


def submit(client: millgrid.Client, given: argparse.Namespace) -> int:
    """Submits a job, waits for it, and prints its id."""
    options: dict[str, Any] = {name: value for name in PLAIN_OPTIONS if (value := vars(given)[name])}
    for name in options.keys() & {"after", "after_any"}:
        options[name] = int(options[name])
    # The command line reads one number as a list of one.
    if sweep := {name: [int(text)] if text.isdigit() else text for name, text in pairs(given.sweep).items()}:
        options["sweep"] = sweep

    inputs = (word.rpartition(":") for word in vars(given)["in"])
    options["inputs"] = {path: source for source, _, path in inputs}
    options["outputs"] = dict.fromkeys(given.out, millgrid.Output(optional=given.out_optional))

    job = client.submit(given.command, reuse=given.reuse, env=pairs(given.env), **options).wait()
    print(job.id)
    return 0 if job.info().state == "succeeded" else 1


def retry(client: millgrid.Client, given: argparse.Namespace) -> int:
    """Retries a job or one of its tasks."""
    job, _, index = given.jobs[0].partition(".")
    names = ("failed", "unfinished", "ship", "discard_checkpoint", "dependents")
    options = {name: vars(given)[name] for name in names}

    client.job(int(job)).retry(index or None, env=pairs(given.env) or None, **options)
    return 0


def fetch(client: millgrid.Client, given: argparse.Namespace) -> int:
    """Fetches a job or one of its tasks."""
    job, _, index = given.jobs[0].partition(".")
    options = {name: vars(given)[name] for name in ("failed", "revision", "replace", "checkpoint", "strict")}

    client.job(int(job)).fetch(given.to, index or None, **options)
    return 0


def spec(client: millgrid.Client, given: argparse.Namespace) -> int:
    """Prints a list of specs."""
    print(json.dumps([MessageToDict(client.job(int(job))._get().spec) for job in given.jobs]))
    return 0


def main() -> int:
    """Runs one command, and returns its exit code."""
    given = parse(sys.argv[1:])
    verbs = {"submit": submit, "retry": retry, "fetch": fetch, "spec": spec}
    warnings.showwarning = lambda message, *_: print(f"warning: {message}", file=sys.stderr)

    try:
        with millgrid.Client() as client:
            return verbs[given.verb](client, given)
    except (millgrid.NotFound, millgrid.Conflict) as error:
        print(f"error: {error}", file=sys.stderr)
        return NOT_FOUND if isinstance(error, millgrid.NotFound) else CONFLICT


if __name__ == "__main__":
    sys.exit(main())
