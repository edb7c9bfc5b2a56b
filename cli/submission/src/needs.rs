//! Checks of a job's constraints and licenses.

use std::collections::BTreeSet;

use cli_base::failure::Failure;
use proto::v1::Constraint;

/// Constraints of one job.
const MAX_CONSTRAINTS: usize = proto::limits::CONSTRAINTS;

/// The required constraints, then the preferred ones.
pub fn constraints(
    required: Vec<Constraint>,
    preferred: Vec<Constraint>,
) -> Result<Vec<Constraint>, Failure> {
    let preferred = preferred.into_iter().map(|one| Constraint {
        preferred: true,
        ..one
    });
    let all: Vec<Constraint> = required.into_iter().chain(preferred).collect();
    if all.len() > MAX_CONSTRAINTS {
        let message = format!(
            "{} constraints, with those of `--prefer`; {MAX_CONSTRAINTS} at most",
            all.len()
        );
        return Err(Failure::usage("constraint", message)
            .hint("list a label's values in one constraint: `zone=a,b`"));
    }
    Ok(all)
}

/// Refuses a license that is named twice.
pub fn check_licenses(named: &[(String, u32)]) -> Result<(), Failure> {
    let mut licenses = BTreeSet::new();
    for (name, _) in named {
        if !licenses.insert(name) {
            let message = format!("the license `{name}` is named twice");
            return Err(Failure::usage("license", message)
                .hint(format!("give a count instead: `--license {name}=N`")));
        }
    }
    Ok(())
}
