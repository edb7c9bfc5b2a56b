"""The side of a call that runs on workers. It travels with every job as source, and imports nothing of the client.

`maker.py` is a program of its own. The client imports `pickles`, `bulk`, `failures` and `versions` too.
"""

#: The files that are joined, in this order, into the program that tasks run; `runner.py` says more.
PROGRAM = (
    "pickles.py",
    "marks.py",
    "seeds.py",
    "caches.py",
    "namespaces.py",
    "state.py",
    "versions.py",
    "failures.py",
    "ending.py",
    "crashes.py",
    "bulk.py",
    "upstream.py",
    "runner.py",
    "traces.py",
    "keeping.py",
    "returning.py",
    "server.py",
)
