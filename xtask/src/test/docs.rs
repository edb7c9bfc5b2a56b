//! The manual: its generated pages are current, the site builds, and its search finds the answers.

use super::{StepContext, Tally, pytest};
use crate::docs;

/// Runs the tests in `xtask/docs`, which change no file of the repository.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    pytest::run(
        context,
        &mut docs::python(context.workspace, context.interrupt)?,
        &["-q", "xtask/docs"],
    )
}
