//! Tells the user how long a command is likely to take.

use std::{fs, thread};

use crate::workspace::Workspace;

/// The minutes that the parts of a command take on two cores; `README.md` has the measured totals.
pub struct Estimate {
    /// The command's largest dependency. If it is compiled, the others probably are.
    largest_dependency: &'static str,
    dependencies: usize,
    members: usize,
    run: usize,
}

/// `cargo xtask demo`.
pub const DEMO: Estimate = Estimate {
    largest_dependency: "aws_sdk_s3",
    dependencies: 3,
    members: 1,
    run: 1,
};
/// `cargo xtask test`.
pub const TEST: Estimate = Estimate {
    largest_dependency: "aws_sdk_ec2",
    dependencies: 13,
    members: 10,
    run: 21,
};
/// `cargo xtask test --quick`.
pub const QUICK: Estimate = Estimate {
    members: 8,
    run: 2,
    ..TEST
};

impl Estimate {
    /// A sentence for this machine and the state of its target directory.
    pub fn describe(&self, workspace: &Workspace) -> String {
        let prefix = format!("lib{}-", self.largest_dependency);
        let is_library = |name: &str| name.starts_with(&prefix) && name.ends_with(".rlib");
        let mut files = fs::read_dir(workspace.programs().join("deps"))
            .into_iter()
            .flatten()
            .flatten();
        let has_dependencies = files.any(|file| is_library(&file.file_name().to_string_lossy()));
        self.sentence(
            has_dependencies,
            thread::available_parallelism().map_or(2, usize::from),
        )
    }

    fn sentence(&self, has_dependencies: bool, cores: usize) -> String {
        // With more cores, the build waits for its longest chain of crates.
        let with_build = |minutes: usize| self.run + (2 * minutes).div_ceil(cores.min(6));
        if has_dependencies {
            format!(
                "This takes about {} to {} minutes, depending on what has changed.",
                self.run,
                with_build(self.members)
            )
        } else {
            let minutes = with_build(self.dependencies + self.members);
            format!(
                "This takes about {minutes} minutes, because the first run compiles all dependencies."
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_cores_and_the_compiled_dependencies() {
        let estimate = Estimate {
            largest_dependency: "",
            dependencies: 12,
            members: 6,
            run: 5,
        };
        for (has_dependencies, cores, minutes) in
            [(false, 2, "23"), (false, 64, "11"), (true, 1, "5 to 17")]
        {
            let sentence = estimate.sentence(has_dependencies, cores);
            assert!(
                sentence.contains(&format!("about {minutes} minutes")),
                "{sentence}"
            );
        }
    }
}
