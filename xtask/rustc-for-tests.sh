#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER while tests are compiled. Test programs take the optimiser minutes and run for seconds, so they are
# compiled without it, which no profile of cargo can say. The libraries and programs that they test stay as they ship.
# Not `sh`: dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_millgrid-worker.
case "$CARGO_PKG_NAME: $* " in
    # These tests compute for longer than they compile.
    proto:* | replication:*) ;;
    *" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
