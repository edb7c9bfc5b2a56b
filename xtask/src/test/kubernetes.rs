//! The Helm chart and pools of pods on a real Kubernetes control plane, in `tests/kubernetes`.

use std::{env, process::Command};

use super::{StepContext, Tally, infrastructure, pytest};
use crate::{image, tools};

/// The packages of conda-forge.
const PACKAGES: &str = "kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.2 etcd=3.4";

/// Runs the tests for CI, which start no pod.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    pytest::run(context, &mut command(context)?, &["-q"])
}

/// Builds the image, and runs the tests that are marked `soak`.
pub fn soak(context: &StepContext) -> anyhow::Result<Tally> {
    context.build()?;
    let mut python = command(context)?;
    let image = context.optional(image::for_tests(context.workspace, context.interrupt));
    python.envs(image.map(|archive| ("MILLGRID_IMAGE", archive)));
    pytest::run(context, &mut python, &["-q", "-m", "soak"])
}

fn command(context: &StepContext) -> anyhow::Result<Command> {
    let StepContext {
        workspace,
        interrupt,
        ..
    } = context;
    let environment = infrastructure::environment(context)?;
    let kubernetes = context.optional(tools::conda(workspace, "kubernetes", PACKAGES, interrupt));
    let programs = [&environment]
        .into_iter()
        .chain(&kubernetes)
        .map(|prefix| prefix.join("bin"));
    let mut python = Command::new(environment.join("bin/python"));
    python
        .current_dir(workspace.root.join("tests/kubernetes"))
        .env(
            "PATH",
            env::join_paths(
                programs.chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())),
            )?,
        )
        .env("PYTHONPYCACHEPREFIX", environment.join("bytecode"))
        .env_remove("PYTHONDONTWRITEBYTECODE");
    Ok(python)
}
