//! The manual: its generated pages are current, the site builds, and its search finds the answers.

use super::{StepContext, Tally, pytest};
use crate::docs;

/// Runs the tests in `xtask/docs`, which change no file of the repository.
pub fn run(surroundings: &StepContext) -> anyhow::Result<Tally> {
    pytest::run(
        surroundings,
        &mut docs::python(surroundings.workspace, surroundings.interrupt)?,
        &["-q", "xtask/docs"],
    )
}
