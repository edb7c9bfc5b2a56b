//! Options that say where tasks may run, and what they take beside the first resources.

use std::collections::BTreeMap;

use proto::v1::{Constraint, Resources};

use crate::{failure::Failure, grammar::needs};

/// Constraints of one job.
const MAX_CONSTRAINTS: usize = proto::limits::CONSTRAINTS;

/// What tasks need beside cpus, memory, gpus and scratch.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Needs {
    /// Run only on workers with these labels: LABEL=V1,V2, LABEL!=V, LABEL or !LABEL; if repeated, all must match
    #[arg(long, env = "MILLGRID_SUBMIT_CONSTRAINT", hide_env = true, value_parser = needs::constraint, value_name = "LABEL[=V,...]", help_heading = "Placement")]
    pub constraint: Vec<Constraint>,
    /// Prefer workers with these labels, but run elsewhere if none is free
    #[arg(long, env = "MILLGRID_SUBMIT_PREFER", hide_env = true, value_parser = needs::constraint, value_name = "LABEL[=V,...]", help_heading = "Placement")]
    pub prefer: Vec<Constraint>,
    /// Alternative resources, e.g. cpus=8,mem=16G,gpus=1,scratch=10G; may be repeated, and the first that fits is used
    #[arg(long, env = "MILLGRID_SUBMIT_ALT", hide_env = true, value_parser = needs::alternative, value_name = "RESOURCES", help_heading = "Resources")]
    pub alt: Vec<Resources>,
    /// License that each task holds while it runs, or N seats of it; may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_LICENSE", hide_env = true, value_parser = needs::license, value_name = "NAME[=N]", help_heading = "Resources")]
    pub license: Vec<(String, u32)>,
}

impl Needs {
    /// Merges these options with the script's; these take precedence.
    pub fn over(self, script: Self) -> Self {
        Self {
            constraint: if self.constraint.is_empty() { script.constraint } else { self.constraint },
            prefer: if self.prefer.is_empty() { script.prefer } else { self.prefer },
            alt: if self.alt.is_empty() { script.alt } else { self.alt },
            license: if self.license.is_empty() { script.license } else { self.license },
        }
    }
}

/// The required constraints, then the preferred ones.
pub fn constraints(required: Vec<Constraint>, preferred: Vec<Constraint>) -> Result<Vec<Constraint>, Failure> {
    let preferred = preferred.into_iter().map(|one| Constraint { preferred: true, ..one });
    let all: Vec<Constraint> = required.into_iter().chain(preferred).collect();
    if all.len() > MAX_CONSTRAINTS {
        let message = format!("{} constraints, with those of `--prefer`; {MAX_CONSTRAINTS} at most", all.len());
        return Err(Failure::usage("constraint", message).hint("list a label's values in one constraint: `zone=a,b`"));
    }
    Ok(all)
}

/// Licenses by name.
pub fn licenses(named: Vec<(String, u32)>) -> Result<BTreeMap<String, u32>, Failure> {
    let mut licenses = BTreeMap::new();
    for (name, count) in named {
        if licenses.insert(name.clone(), count).is_some() {
            let message = format!("the license `{name}` is named twice");
            return Err(Failure::usage("license", message).hint(format!("give a count instead: `--license {name}=N`")));
        }
    }
    Ok(licenses)
}
