"""Lists Millgrid's public interface. Run it with a checkout and its programs to record a release."""

import argparse
from collections.abc import Iterable, Iterator
from pathlib import Path

import grid
import programs
import sources

RELEASED = Path(__file__).with_name("released.txt")
#: Precedes the names that a caller must pass. That list may shrink, but not grow.
REQUIRES = " requires:"


def listing(checkout: Path, built: Path, released: Iterable[str]) -> Iterator[str]:
    """Yields every item of the interface. `released` supplies configuration keys to try."""
    yield from sources.protos(checkout)
    yield from sources.terraform(checkout)
    yield from sources.python(checkout)
    flags = [line for name in programs.NAMES for line in programs.flags(built / name)]
    yield from flags
    yield from programs.config_keys(built, [*flags, *released])
    yield from grid.json_and_metrics(built / "millgrid")


def missing(released: Iterable[str], current: Iterable[str]) -> list[str]:
    """Returns the released items that the current interface no longer offers."""
    lines = set(current)
    required = {name: set(rest.split()) for name, found, rest in (line.partition(REQUIRES) for line in lines) if found}

    def holds(line: str) -> bool:
        name, _, rest = line.partition(REQUIRES)
        return line in lines or (name in required and required[name] <= set(rest.split()))

    return [line for line in released if not holds(line)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", type=Path, help="a checkout of the release")
    parser.add_argument("programs", type=Path, help="the directory of its four built programs")
    arguments = parser.parse_args()
    before = RELEASED.read_text().splitlines() if RELEASED.exists() else []
    lines = sorted(set(listing(arguments.checkout.resolve(), arguments.programs.resolve(), before)))
    RELEASED.write_text("".join(f"{line}\n" for line in lines))
    print(f"{RELEASED}: {len(lines)} items")


if __name__ == "__main__":
    main()
