//! Validation of a job's requirements: resources and their alternatives, constraints, licenses.

use std::collections::BTreeMap;

use proto::{
    ErrorReason,
    internal::JobSubmission,
    v1::{Constraint, Resources},
};

use crate::{Code, Rejection, State, job::admit_job_settings, limits};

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
        job.alternatives.iter().try_for_each(admit_resources)?;
        admit_constraints(&job.constraints)?;
        self.admit_licenses(&job.licenses)?;
        admit_job_settings(job, self.most_retries())
    }

    fn admit_licenses(&self, needed: &BTreeMap<String, u32>) -> Result<(), Rejection> {
        Rejection::at_most(
            "licenses",
            needed.len(),
            limits::LICENSES_OF_A_JOB,
            "{} licenses",
        )?;
        for (name, count) in needed {
            if *count == 0 {
                return Err(Rejection::invalid(
                    "licenses",
                    format!("none of the license `{name}` is asked for"),
                ));
            }
            let total = self
                .licenses
                .by_name
                .get(name.as_str())
                .map_or(0, |license| license.total);
            if total == 0 {
                return Err(Rejection::new(
                    Code::NotFound,
                    ErrorReason::LicenseNotFound,
                    "licenses",
                    format!("there is no license `{name}`"),
                )
                .hint("list them with `millgrid license ls`; an operator adds one with `millgrid license set`"));
            }
            if u64::from(*count) > total {
                let message =
                    format!("a task needs {count} of the license `{name}`, and there are {total}");
                return Err(Rejection::conflict(ErrorReason::Infeasible, message).field("licenses"));
            }
        }
        Ok(())
    }
}

pub(super) fn admit_constraints(constraints: &[Constraint]) -> Result<(), Rejection> {
    Rejection::at_most(
        "constraints",
        constraints.len(),
        limits::CONSTRAINTS,
        "{} constraints",
    )?;
    let long = |text: &String| text.len() > limits::LABEL_BYTES;
    for one in constraints {
        if one
            .labels()
            .any(|label| label.is_empty() || label.len() > limits::LABEL_BYTES)
            || one.values.iter().any(long)
        {
            let message = format!(
                "a constraint has no label, or more than {} bytes",
                limits::LABEL_BYTES
            );
            return Err(Rejection::invalid("constraints", message));
        }
        Rejection::at_most(
            "constraints",
            one.values.len(),
            limits::CONSTRAINT_VALUES,
            "a constraint names {} values",
        )?;
        Rejection::at_most(
            "constraints",
            one.or_labels.len(),
            limits::CONSTRAINT_VALUES,
            "a constraint has {} alternatives",
        )?;
    }
    Ok(())
}

pub(super) fn admit_resources(asked: &Resources) -> Result<(), Rejection> {
    if asked.cpu_milli == 0 {
        return Err(Rejection::invalid(
            "resources.cpu_milli",
            "a task needs cpu; 0.001 is the least that can be asked",
        ));
    }
    let bounds = [
        (
            "resources.cpu_milli",
            "cpu",
            asked.cpu_milli,
            limits::CPU_MILLI,
        ),
        (
            "resources.memory_mib",
            "memory",
            asked.memory_mib,
            limits::MEMORY_MIB,
        ),
        (
            "resources.gpus",
            "gpus",
            u64::from(asked.gpus),
            u64::from(limits::GPUS),
        ),
        (
            "resources.scratch_gib",
            "scratch",
            asked.scratch_gib,
            limits::SCRATCH_GIB,
        ),
    ];
    match bounds
        .into_iter()
        .find(|(_, _, amount, most)| amount > most)
    {
        None => Ok(()),
        Some((field, name, amount, most)) => Err(Rejection::invalid(
            field,
            format!("{amount} of {name} is asked for, {most} at most"),
        )),
    }
}
