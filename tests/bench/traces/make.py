"""Writes the traces beside this file; `README.md` there says what they are. The same seeds give the same traces.

`make.py FOLDER N` writes the N-th other draw of them into a folder.
"""

import math
import random
import sys
from collections.abc import Iterator
from pathlib import Path

DAY = 86_400
Job = tuple[float, int, int, int, float]


def arrivals(chance: random.Random, days: int, by_day: float, by_night: float) -> Iterator[float]:
    """Seconds of submits, so many in an hour at three in the afternoon and at three in the morning."""
    most, now = max(by_day, by_night), 0.0
    while (now := now + chance.expovariate(most / 3600)) < days * DAY:
        share = (1 - math.cos(2 * math.pi * (now / DAY - 3 / 24))) / 2
        if chance.random() * most < by_night + (by_day - by_night) * share:
            yield now


def day_and_night(chance: random.Random) -> Iterator[Job]:
    for at in arrivals(chance, 3, 120, 6):
        yield at, chance.choice([1, 1, 1, 2, 4, 8]), chance.choice([1, 1, 2]), 2048, chance.lognormvariate(6, 0.8)


def bursts(chance: random.Random) -> Iterator[Job]:
    at = 0.0
    while (at := at + chance.expovariate(1 / 5400)) < 4 * DAY:
        seconds = chance.lognormvariate(5.3, 0.7)
        yield at, chance.randint(20, 300), 1, 1024, seconds


def heavy_tail(chance: random.Random) -> Iterator[Job]:
    for at in arrivals(chance, 4, 40, 40):
        yield at, chance.choice([1, 1, 2, 3]), 1, 3072, min(30 * chance.paretovariate(0.9), 12 * 3600)


def like_kth_sp2(chance: random.Random) -> Iterator[Job]:
    for at in arrivals(chance, 28, 6.1, 1):
        hour, weekend = at % DAY / 3600, at // DAY % 7 >= 5
        longest = 60 if weekend else 4 if 7 <= hour < 16 else 15
        nodes = min(100, 2 ** int(chance.triangular(0, 7, 0)))
        yield at, nodes, 1, 0, min(chance.lognormvariate(7.6, 2.0), longest * 3600)


def main() -> None:
    folder, draw = (Path(sys.argv[1]), int(sys.argv[2])) if sys.argv[1:] else (Path(__file__).parent, 0)
    folder.mkdir(exist_ok=True)
    for seed, make in enumerate((day_and_night, bursts, heavy_tail, like_kth_sp2), start=4 * draw):
        jobs = make(random.Random(seed))
        rows = [f"{at:.0f},{tasks},{cpus},{memory},{seconds:.0f}" for at, tasks, cpus, memory, seconds in jobs]
        name = make.__name__.replace("_", "-")
        (folder / f"{name}.csv").write_text("\n".join(["submit_seconds,tasks,cpus,memory_mib,seconds", *rows, ""]))


if __name__ == "__main__":
    main()
