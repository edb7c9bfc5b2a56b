//! Checks the GitHub workflows with actionlint.

use std::{fs, process::Command};

use super::{StepContext, Tally};
use crate::tools;

/// One check for all workflows.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    let mut actionlint = match tools::conda(workspace, "actionlint", "actionlint=1.7.12", interrupt)
    {
        Ok(prefix) => Command::new(prefix.join("bin/actionlint")),
        Err(error) => return Ok(context.skip(error)),
    };
    // The result must not depend on which other linters the machine has.
    actionlint
        .args(["-shellcheck=", "-pyflakes="])
        .current_dir(&workspace.root);
    for workflow in fs::read_dir(workspace.root.join(".github/workflows"))? {
        actionlint.arg(workflow?.path());
    }
    context.check("actionlint", &mut actionlint)
}

#[cfg(test)]
mod tests {
    use crate::test::steps::SOAK;

    #[test]
    fn the_nightly_workflow_runs_every_step_of_soak() {
        let nightly = include_str!("../../../.github/workflows/nightly.yml");
        let listed: Vec<_> = nightly
            .lines()
            .filter_map(|line| line.trim().strip_prefix("- soak --only "))
            .collect();
        assert_eq!(
            listed,
            SOAK.iter().map(|step| step.name).collect::<Vec<_>>()
        );
    }
}
