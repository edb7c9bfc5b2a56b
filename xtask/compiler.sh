#!/usr/bin/env bash
# Compiles the workspace's crates in the profile `ci`; see docs/design/builds.md. Cargo passes the command line of rustc.
# It needs bash, because dash drops variables such as CARGO_BIN_EXE_millgrid-worker.
for argument in "$@"; do
    if [ "$argument" = --test ]; then
        # A profile sets one level for a library and its tests, but only the library's code is hot.
        exec clippy-driver "$@" -C opt-level=0
    fi
done

if [ "${CARGO_BIN_NAME:-}" = millgrid ] && [ "$(uname)" = Linux ]; then
    # Tests start this program thousands of times. Unoptimised, it would relocate 400,000 addresses at each start.
    exec clippy-driver "$@" -C relocation-model=static
fi
exec clippy-driver "$@"
