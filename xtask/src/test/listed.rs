//! The step `listed` of `soak`: the tests in `tests/soak.txt`.

use super::{
    StepContext, Tally, e2e,
    soak_list::{Part, SoakList},
    units,
};

/// Runs the listed tests, one program at a time, each as its step of CI would.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let mut tally = Tally::EMPTY;
    for program in &context.build()?.tests {
        if SoakList::read(context.workspace, &program.target)?.is_empty() {
            continue;
        }

        tally += if e2e::is_grid(&program.target) {
            e2e::run_grid(context, Part::Listed)?
        } else if e2e::is_timed(&program.target) {
            e2e::run_timed(context, Part::Listed)?
        } else {
            units::run_program(context, program, Part::Listed)?
        };
    }
    Ok(tally)
}
