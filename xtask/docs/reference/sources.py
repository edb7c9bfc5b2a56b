"""Access to the repository and to the built programs."""

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_SECONDS = 900
#: The sources of the crates that make up `millgrid`.
CLI = ("cli/src", "cli/base/src", "cli/batch-gateway/src", "cli/installer/src", "cli/submission/src")


@dataclass(frozen=True)
class Programs:
    """The directory of the built programs."""

    directory: Path

    def run(self, program: str, *arguments: str, home: Path | None = None) -> str:
        """Returns a program's standard output. It gets none of the caller's variables, which help texts would show."""
        environment = {"PATH": "/usr/bin:/bin", "COLUMNS": "1000", "AWS_EC2_METADATA_DISABLED": "true"}
        if home:
            environment["HOME"] = str(home)
        done = subprocess.run(
            [self.directory / program, *arguments],
            env=environment,
            cwd=home or "/",
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"`{program} {' '.join(arguments)}` exited with {done.returncode}: {done.stderr}")
        return done.stdout


def rust_sources(*places: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the text, without unit tests, of each Rust file in these files and directories."""
    for place in places:
        start = ROOT / place
        if not start.exists():
            raise FileNotFoundError(f"{place} has moved; update xtask/docs")
        for path in sorted(start.rglob("*.rs")) if start.is_dir() else [start]:
            relative = path.relative_to(ROOT)
            if "tests" not in relative.with_suffix("").parts:
                yield relative.as_posix(), path.read_text().partition("#[cfg(test)]\nmod tests {")[0]
