"""Makes a directory a copy of the current clone, and dates only the files that differ.

Usage: mirror.py DIRECTORY. Cargo trusts modification times, which say nothing between two clones. In the mirror they
say whether a file has changed since the last build, whichever clone that was of.
"""

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

#: Cargo runs this script, but doesn't notice when it changes.
COMPILER = Path("xtask/compiler.sh")


def git(*arguments: str) -> str:
    return os.fsdecode(subprocess.check_output(["git", *arguments]))


def files_of_clone() -> set[Path]:
    """The files and links that git doesn't ignore, whether committed or not."""
    names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    files = {path for path in map(Path, names) if path.is_symlink() or path.is_file()}
    # The index may still have the files of a directory that a link has replaced.
    return {file for file in files if files.isdisjoint(file.parents)}


def is_directory(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()


def delete_others(mirror: Path, files: set[Path]) -> None:
    """Deletes all but these files and their directories, such as what the last run's tests have written."""
    directories = {parent for file in files for parent in file.parents}
    unvisited = [mirror]

    while unvisited:
        for entry in unvisited.pop().iterdir():
            name = entry.relative_to(mirror)
            if not is_directory(entry):
                if name not in files:
                    entry.unlink()
            elif name in directories:
                unvisited.append(entry)
            else:
                shutil.rmtree(entry)


def describe(path: Path) -> tuple[int, bytes] | None:
    """The type and mode of a file or link, and its content or target. `None` if there is none."""
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return None
    return mode, os.readlink(bytes(path)) if stat.S_ISLNK(mode) else path.read_bytes()


def replace(file: Path, copy: Path) -> None:
    """Copies a file with its mode, or a link. The copy has the current time."""
    copy.unlink(missing_ok=True)
    copy.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(file, copy, follow_symlinks=False)


def date_target(link: Path, mirror: Path) -> None:
    """Gives the current time to what a new link leads to, because Cargo follows links to read a time."""
    target = Path(os.path.realpath(link))
    if not target.is_relative_to(mirror) or not target.exists():
        return
    for path in (target, *target.rglob("*")):
        os.utime(path, follow_symlinks=False)


def main(mirror: Path) -> None:
    files = files_of_clone()
    mirror.mkdir(parents=True, exist_ok=True)
    delete_others(mirror, files)

    changed = [file for file in sorted(files) if describe(file) != describe(mirror / file)]
    if COMPILER in changed:
        changed = sorted(files)
    for file in changed:
        replace(file, mirror / file)
    for link in filter(Path.is_symlink, changed):
        date_target(mirror / link, mirror)

    # Some tests read released commits.
    (mirror / ".git").write_bytes(os.fsencode(f"gitdir: {git('rev-parse', '--absolute-git-dir')}"))
    print(f"Testing in {mirror}, where {len(changed)} of {len(files)} files have changed.")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
