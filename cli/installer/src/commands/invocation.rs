//! What every verb that works on one grid is given.

use std::time::Duration;

use cli_base::view::output::Formatter;

use crate::{console::Console, state::StateDirectory};

/// One run of a verb: its grid, its user, and the global options.
pub struct Invocation {
    /// The grid's state directory.
    pub state: StateDirectory,
    /// Progress and questions.
    pub console: Console,
    /// The format of the result.
    pub output: Formatter,
    /// The limit of each wait for machines.
    pub timeout: Duration,
}
