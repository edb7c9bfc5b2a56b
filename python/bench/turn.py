"""One system's turn in `cargo xtask bench peers`: `python turn.py millgrid|ray|dask`.

Prints one line of JSON with the system's version, its calls a second by the way of calling, and the
milliseconds of single calls.
"""

import json
import sys
import time
from functools import partial
from importlib.metadata import version

from rates import ALONE, SYSTEMS, WARM_UP, Way, alone, echo

CALLS = 5_000


def rate(way: Way) -> float:
    way(WARM_UP)
    start = time.perf_counter()
    results = way(CALLS)
    seconds = time.perf_counter() - start
    if results != list(range(CALLS)):
        sys.exit("a call had a wrong result")
    return CALLS / seconds


def main() -> None:
    package, start = SYSTEMS[sys.argv[1]]
    with start() as system:
        rates = {name: rate(way) for name, way in system.calls.items()}
        call_ms = alone(partial(system.one, echo), ALONE)
    print(json.dumps({"version": version(package), "rates": rates, "call_ms": call_ms}))


if __name__ == "__main__":
    main()
