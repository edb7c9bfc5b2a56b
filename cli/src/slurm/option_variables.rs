//! The variables that stand for options of `sbatch` and `scancel`, such as `SBATCH_ACCOUNT`.

use submission::sbatch::getopt::{ParsedArgs, Syntax};

/// The variables in this process's environment that are named after a command's options.
pub struct OptionVariables {
    /// The options of the variables that Slurm reads.
    pub options: ParsedArgs,
    /// A warning for each other one, such as `SBATCH_NTASKS`. Scripts for Millgrid 0.4.0 may rely on these.
    pub warnings: Vec<String>,
}

impl OptionVariables {
    /// Reads the variables of the `supported` options, which have blanks between them.
    pub fn read(syntax: &Syntax, supported: &str) -> Self {
        let prefix = format!("{}_", syntax.program.to_ascii_uppercase());
        let all = syntax.environment(&prefix);

        let mut ignored = all.clone();
        ignored.pass(supported);
        let warning = |option: &str| {
            let name = option.to_ascii_uppercase().replace('-', "_");
            format!("warning: {prefix}{name} is ignored, as in Slurm; use --{option} instead")
        };

        Self {
            options: all.only(supported),
            warnings: ignored.names().map(warning).collect(),
        }
    }
}
