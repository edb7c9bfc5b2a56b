#!/bin/sh
# Cargo's RUSTC_WRAPPER while tests are compiled. Test programs take the optimiser minutes and run for seconds, so they are
# compiled without it, which no profile of cargo can say. The libraries and programs that they test stay as they ship.
case "$CARGO_PKG_NAME: $* " in
    # These tests compute for longer than they compile.
    proto:* | replication:*) ;;
    *" --test "*) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
esac
exec "$@"
