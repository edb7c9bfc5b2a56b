//! The steps of `cargo xtask test` and `cargo xtask soak`. `CONTRIBUTING.md` describes each.

use super::{
    StepContext, Tally, batch, cgroup2, compat, deny, docs, e2e, infrastructure, kubernetes, lints,
    python, release, ruff, simulation, ui, units, workflows,
};

/// A step.
pub struct TestStep {
    /// The step's name for `--only`.
    pub name: &'static str,
    /// When the step runs.
    pub lane: Lane,
    /// Runs the step. An error counts as a failure.
    pub run: fn(&StepContext) -> anyhow::Result<Tally>,
    /// Whether the step has named tests, which a filter can select.
    pub takes_filter: bool,
    /// Programs and their Debian packages, which are installed beside the build. A test that lacks one skips itself.
    pub packages: &'static [(&'static str, &'static str)],
}

impl TestStep {
    const fn needs(self, packages: &'static [(&'static str, &'static str)]) -> Self {
        Self { packages, ..self }
    }
}

const IP: (&str, &str) = ("ip", "iproute2");
const NPM: (&str, &str) = ("npm", "npm");
const PODMAN: (&str, &str) = ("podman", "podman");
const RUNC: (&str, &str) = ("runc", "runc");

/// The steps of one lane run in the order of their list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Needs only the sources, and runs beside the build.
    Sources,
    /// Has timeouts, and waits much of the time. Runs after the build.
    Foreground,
    /// Only computes. Runs beside the foreground at the lowest priority.
    Background,
    /// Measures times, and runs last, while nothing else does.
    Alone,
}

/// The steps of `cargo xtask test`.
pub const STEPS: &[TestStep] = &[
    checks("tidy", Lane::Sources, lints::tidy),
    checks("fmt", Lane::Sources, lints::fmt),
    checks("ruff", Lane::Sources, ruff::run),
    checks("deny", Lane::Sources, deny::run),
    checks("workflows", Lane::Sources, workflows::run),
    checks("python-types", Lane::Sources, python::types),
    checks("ui-sources", Lane::Sources, ui::check_sources),
    checks("clippy", Lane::Foreground, lints::clippy),
    tests("units", Lane::Foreground, units::run).needs(&[IP, NPM]),
    checks("compat", Lane::Foreground, compat::run),
    tests("integration", Lane::Foreground, units::integration).needs(&[IP, NPM]),
    tests("e2e", Lane::Foreground, e2e::run).needs(&[
        IP,
        NPM,
        PODMAN,
        RUNC,
        e2e::POSTGRES,
        ("tmux", "tmux"),
        ("curl", "curl"),
    ]),
    tests("ui", Lane::Foreground, ui::run).needs(ui::PACKAGES),
    tests("python", Lane::Foreground, python::run).needs(&[("git", "git")]),
    tests("batch", Lane::Foreground, batch::run),
    tests("infrastructure", Lane::Foreground, infrastructure::run).needs(infrastructure::PACKAGES),
    tests("kubernetes", Lane::Foreground, kubernetes::run).needs(&[IP]),
    tests("docs", Lane::Background, docs::run).needs(&[("node", "nodejs")]),
    tests("random", Lane::Background, units::random),
    tests("simulation", Lane::Background, simulation::run),
    checks("cgroup2", Lane::Background, cgroup2::run).needs(cgroup2::PACKAGES),
    checks("release", Lane::Background, release::run),
    tests("timed", Lane::Alone, e2e::timed),
];

/// The steps of `cargo xtask test --quick`.
pub const QUICK: [&str; 5] = ["tidy", "fmt", "ruff", "clippy", "units"];

/// The steps of `cargo xtask soak`.
pub const SOAK: &[TestStep] = &[
    tests("e2e", Lane::Foreground, e2e::soak).needs(&[
        IP,
        PODMAN,
        RUNC,
        e2e::POSTGRES,
        ("Rscript", "r-cran-rslurm"),
        ("mpicc", "libopenmpi-dev"),
    ]),
    tests("python", Lane::Foreground, python::soak).needs(&[("git", "git")]),
    tests("batch", Lane::Foreground, batch::soak),
    tests("infrastructure", Lane::Foreground, infrastructure::soak).needs(infrastructure::PACKAGES),
    tests("kubernetes", Lane::Foreground, kubernetes::soak).needs(&[IP, PODMAN, RUNC]),
    tests("release", Lane::Foreground, release::soak).needs(&[IP]),
    tests("simulation", Lane::Background, simulation::soak),
    tests("doc", Lane::Background, lints::doc),
];

const fn checks(
    name: &'static str,
    lane: Lane,
    run: fn(&StepContext) -> anyhow::Result<Tally>,
) -> TestStep {
    TestStep {
        name,
        lane,
        run,
        takes_filter: false,
        packages: &[],
    }
}

const fn tests(
    name: &'static str,
    lane: Lane,
    run: fn(&StepContext) -> anyhow::Result<Tally>,
) -> TestStep {
    TestStep {
        name,
        lane,
        run,
        takes_filter: true,
        packages: &[],
    }
}
