//! The process's answer to a panic. It aborts, since half a coordinator is worse than none; but a panic of the rules
//! unwinds first, so that its cause can be named or skipped.

use std::{
    backtrace::Backtrace,
    cell::{Cell, RefCell},
    panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind},
};

use millgrid_config::log;
use scheduler::Panic;
use tracing::error;

thread_local! {
    /// Whether this thread is inside [`catch`].
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// The source location of this thread's last panic.
    static LAST_LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Logs every panic, and aborts unless it happens inside [`catch`].
pub fn set_hook() {
    std::panic::set_hook(Box::new(|panic| {
        let is_catching = IS_CATCHING.get();
        // The search for a faulty job runs into the same panic many times.
        if is_catching && is_repeat(panic) {
            return;
        }

        error!(%panic, backtrace = %Backtrace::capture(), "bug");
        log::print(format_args!("millgrid-coordinator: bug: {panic}"));
        if !is_catching {
            log::flush();
            std::process::abort();
        }
    }));
}

/// Notes a panic's location, and returns whether this thread's last panic had the same.
fn is_repeat(panic: &PanicHookInfo<'_>) -> bool {
    let location = panic.location().map(ToString::to_string);
    LAST_LOCATION.replace(location.clone()) == location
}

/// Runs work that applies or plans. Any panic that the rules haven't described aborts the process.
///
/// # Errors
/// The panic of the rules. The state that `work` used must be discarded.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    IS_CATCHING.set(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(false);

    result.map_err(|payload| match payload.downcast::<Panic>() {
        Ok(panic) => *panic,
        Err(_) => {
            error!("aborting because of the last bug in this log");
            log::flush();
            std::process::abort()
        }
    })
}

/// The setting that gets past a panic, as the configuration file has it.
pub fn setting(panic: &Panic) -> String {
    format!("skip_panics_from = {}", panic.index())
}
