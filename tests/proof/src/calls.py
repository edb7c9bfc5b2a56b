"""Makes function calls on the grid and checks their results."""

import sys

import millgrid

CALLS = 40
UNAVAILABLE = 5

try:
    with millgrid.Client() as client, client.executor(queue="calls", cpus=0.5, python=sys.executable) as executor:
        squares = list(executor.map(lambda number: number * number, range(CALLS), chunksize=10))
except (millgrid.Unreachable, millgrid.Unavailable, millgrid.TimedOut):
    # The client retries for 30 s, and not at all if no coordinator listens when it starts.
    sys.exit(UNAVAILABLE)
if squares != [number * number for number in range(CALLS)]:
    sys.exit(f"wrong results: {squares}")
