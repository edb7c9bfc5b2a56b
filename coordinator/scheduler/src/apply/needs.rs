//! Validation of a job's requirements: resources and their alternatives, constraints, licenses.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::JobSubmission,
    v1::{Constraint, Resources},
};

use crate::{Code, Rejection, State, limits};

impl State {
    pub(super) fn admit_needs(&self, job: &JobSubmission) -> Result<(), Rejection> {
        let Some(resources) = &job.resources else {
            return Err(Rejection::invalid("resources", "the resources are missing"));
        };
        admit_resources(resources)?;

        Rejection::at_most(
            "alternatives",
            job.alternatives.len(),
            limits::ALTERNATIVES,
            "{} alternatives",
        )?;
        for alternative in &job.alternatives {
            admit_resources(alternative)?;
        }

        admit_constraints(&job.constraints)
    }

    pub(super) fn admit_licenses(&self, needed: &BTreeMap<String, u32>) -> Result<(), Rejection> {
        let most = limits::LICENSES_OF_A_JOB;
        Rejection::at_most("licenses", needed.len(), most, "{} licenses")?;

        for (name, count) in needed {
            self.admit_needed_seats(name, *count)?;
        }
        Ok(())
    }

    /// Refuses a task that needs no seat of a license, or more seats than the grid has.
    fn admit_needed_seats(&self, name: &str, count: u32) -> Result<(), Rejection> {
        if count == 0 {
            let message = format!("none of the license `{name}` is asked for");
            return Err(Rejection::invalid("licenses", message));
        }

        let total = self.total_license_seats(name);
        if total == 0 {
            let message = format!("there is no license `{name}`");
            let hint = "list them with `millgrid license ls`; an operator adds one with `millgrid license set`";
            let reason = ErrorReason::LicenseNotFound;
            return Err(Rejection::new(Code::NotFound, reason, "licenses", message).hint(hint));
        }

        if u64::from(count) > total {
            let message =
                format!("a task needs {count} of the license `{name}`, and there are {total}");
            return Err(Rejection::conflict(ErrorReason::Infeasible, message).field("licenses"));
        }
        Ok(())
    }

    /// The seats of a license, used or free; 0 for an unknown license.
    pub(super) fn total_license_seats(&self, name: &str) -> u64 {
        let license = self.licenses.by_name.get(name);
        license.map_or(0, |license| license.total)
    }
}

pub(super) fn admit_constraints(constraints: &[Constraint]) -> Result<(), Rejection> {
    let most = limits::CONSTRAINTS;
    Rejection::at_most("constraints", constraints.len(), most, "{} constraints")?;

    constraints.iter().try_for_each(admit_constraint)
}

fn admit_constraint(constraint: &Constraint) -> Result<(), Rejection> {
    let field = "constraints";
    let Constraint {
        values, or_labels, ..
    } = constraint;

    let most_bytes = limits::LABEL_BYTES;
    let has_bad_label = constraint
        .labels()
        .any(|label| label.is_empty() || label.len() > most_bytes);
    let has_long_value = values.iter().any(|value| value.len() > most_bytes);
    if has_bad_label || has_long_value {
        let message = format!("a constraint has no label, or more than {most_bytes} bytes");
        return Err(Rejection::invalid(field, message));
    }

    let most = limits::CONSTRAINT_VALUES;
    Rejection::at_most(field, values.len(), most, "a constraint names {} values")?;
    Rejection::at_most(
        field,
        or_labels.len(),
        most,
        "a constraint has {} alternatives",
    )
}

pub(super) fn admit_resources(asked: &Resources) -> Result<(), Rejection> {
    let &Resources {
        cpu_milli,
        memory_mib,
        gpus,
        scratch_gib,
    } = asked;
    if cpu_milli == 0 {
        let message = "a task needs cpu; 0.001 is the least that can be asked";
        return Err(Rejection::invalid("resources.cpu_milli", message));
    }

    admit_amount("resources.cpu_milli", "cpu", cpu_milli, limits::CPU_MILLI)?;
    admit_amount(
        "resources.memory_mib",
        "memory",
        memory_mib,
        limits::MEMORY_MIB,
    )?;
    admit_amount("resources.gpus", "gpus", gpus.into(), limits::GPUS.into())?;
    admit_amount(
        "resources.scratch_gib",
        "scratch",
        scratch_gib,
        limits::SCRATCH_GIB,
    )
}

/// Refuses more than `most` of the resource `name`.
fn admit_amount(field: &'static str, name: &str, amount: u64, most: u64) -> Result<(), Rejection> {
    if amount <= most {
        return Ok(());
    }

    let message = format!("{amount} of {name} is asked for, {most} at most");
    Err(Rejection::invalid(field, message))
}
