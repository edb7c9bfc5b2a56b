"""A reader's terminal, into which the blocks of `docs/deploy/aws.md` are typed as they are written."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path

from shell import Failed

GUIDE = Path(__file__).parents[3] / "docs/deploy/aws.md"
BLOCKS: list[str] = re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.S)


class Terminal:
    """Variables and the working directory last from one command to the next. A question is answered with yes."""

    def __init__(self, folder: Path, variables: dict[str, str], functions: str = "") -> None:
        self.variables, self._functions = {**variables, "PWD": str(folder)}, functions
        self.followed: list[str] = []

    def follow(self, words: str) -> str:
        """Runs the one block of the guide that has these words, and returns its standard output."""
        (block,) = [block for block in BLOCKS if words in block]
        self.followed.append(block)
        return self.run(block)

    def run(self, lines: str) -> str:
        """Runs lines of bash, each of which must succeed."""
        with tempfile.NamedTemporaryFile("r") as kept:
            command = ["bash", "-aeuo", "pipefail", "-c", f"{self._functions}\n{lines}\nenv -0 > {kept.name}"]
            place = {"cwd": self.variables["PWD"], "env": self.variables}
            ended = subprocess.run(command, input="yes\n", capture_output=True, text=True, timeout=600, **place)
            if ended.returncode != 0:
                raise Failed(f"{lines}\nended with {ended.returncode}: {ended.stdout[-5000:]}{ended.stderr}")
            self.variables = dict(one.split("=", 1) for one in kept.read().split("\0") if one)
        return ended.stdout
