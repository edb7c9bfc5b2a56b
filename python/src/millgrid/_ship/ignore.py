"""Decides which files of a project are shipped. The rules are those of `millgrid submit --ship`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .._grammar import refuse

#: Projects often keep these out of git, but their environment depends on them.
_ENVIRONMENT_FILES = ("uv.lock", ".python-version")
_ENV_TEMPLATES = (".env.example", ".env.sample", ".env.template")


@dataclass(frozen=True)
class _Rule:
    """One line of an ignore file."""

    directory: str
    regex: re.Pattern[str]
    ignores: bool
    directories_only: bool

    def matches(self, path: str, is_directory: bool) -> bool:
        found = self.regex.search(path[len(self.directory) :])
        # pathspec also matches everything below a matching directory, and marks that with this group. It doesn't count
        # here: `!data/` includes the directory, but not a private key in it.
        return found is not None and not found.groupdict().get("ps_d") and (is_directory or not self.directories_only)


@dataclass(frozen=True)
class Rules:
    """The ignore rules in force in one directory, those of the nearest file last."""

    project: Path
    own: tuple[_Rule, ...] = ()
    git: tuple[_Rule, ...] = ()
    #: `.millgridignore` has re-included this directory or one above it, so `.gitignore` has no say here.
    reincluded: bool = False

    @classmethod
    def above(cls, project: Path) -> Rules:
        """The rules of the `.gitignore` files above a project, up to the root of its repository."""
        root = next((one for one in (project, *project.parents) if os.path.lexists(one / ".git")), project)
        parents = [one for one in reversed(project.parents) if one.is_relative_to(root)]
        return cls(project, git=tuple(rule for one in parents for rule in _read(one, ".gitignore")))

    def inside(self, directory: Path) -> Rules:
        """These rules, and those of a directory's own files."""
        return replace(
            self,
            own=(*self.own, *_read(directory, ".millgridignore")),
            git=(*self.git, *_read(directory, ".gitignore")),
            reincluded=self.reincluded or _verdict(self.own, directory, True) is False,
        )

    def ships(self, path: Path, secrets: list[Path]) -> bool:
        """Whether an entry is shipped. One that is left out only because it looks secret is added to `secrets`."""
        if path.name == ".git":
            return False
        is_link = path.is_symlink()
        is_directory = not is_link and path.is_dir()
        if (ignored := _verdict(self.own, path, is_directory)) is not None:
            return not ignored
        if path.name in _ENVIRONMENT_FILES and path.parent == self.project:
            return True
        if not self.reincluded and _verdict(self.git, path, is_directory):
            return False
        if is_directory:
            is_environment = os.path.lexists(path / "pyvenv.cfg") or os.path.isdir(path / "conda-meta")
            return not is_environment and path.name != "__pycache__"
        if not is_link and (_is_dotenv(path.name) or _is_private_key(path)):
            secrets.append(path)
            return False
        return True


def _verdict(rules: tuple[_Rule, ...], path: Path, is_directory: bool) -> bool | None:
    text = path.as_posix()
    return next((rule.ignores for rule in reversed(rules) if rule.matches(text, is_directory)), None)


def _read(directory: Path, name: str) -> Iterator[_Rule]:
    if not os.path.isfile(directory / name):
        return
    # `import millgrid` must work on a worker that lacks it.
    from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

    prefix = directory.as_posix().rstrip("/") + "/"
    text = (directory / name).read_text("utf-8-sig", "surrogateescape")
    if "\0" in text:
        raise refuse("ship", f"`{directory / name}` is not UTF-8 text", "save it as UTF-8")
    for number, line in enumerate(text.split("\n"), 1):
        directories_only = line.rstrip(" ").endswith("/")
        try:
            pattern = GitIgnoreSpecPattern(line.rstrip(" ")[:-1] if directories_only else line)
        except ValueError:
            if name == ".gitignore":
                continue  # Git skips a malformed line too.
            hint = "write patterns as in `.gitignore`"
            raise refuse("ship", f"{directory / name}:{number}: `{line}` is not a valid pattern", hint) from None
        if pattern.regex is not None:
            yield _Rule(prefix, pattern.regex, bool(pattern.include), directories_only)


def _is_dotenv(name: str) -> bool:
    return name == ".env" or (name.startswith(".env.") and name not in _ENV_TEMPLATES)


def _is_private_key(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return re.search(rb"^-----BEGIN .*PRIVATE KEY", file.read(100), re.MULTILINE) is not None
