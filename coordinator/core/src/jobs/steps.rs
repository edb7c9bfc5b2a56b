//! Inputs that name the outputs of an earlier job of the same request (`Input.jobs_back`).
//!
//! The jobs of a request get consecutive numbers. The stored spec keeps the distance, and readers get the number.

use proto::{internal::Refusal, v1::JobSpec};

use crate::refusal::invalid;

/// Refuses an input that points outside its request.
pub(crate) fn check(specs: &[JobSpec]) -> Result<(), Refusal> {
    for (position, spec) in specs.iter().enumerate() {
        for input in spec.inputs.iter().filter(|input| input.jobs_back > 0) {
            if input.jobs_back as usize > position {
                let message = format!(
                    "`jobs_back` is {}, but the request has {position} earlier jobs",
                    input.jobs_back
                );
                return Err(invalid(
                    "inputs",
                    message,
                    "submit both jobs in one request, the reader last",
                ));
            }
            if behind_number(&input.source).is_none() {
                let message = format!(
                    "invalid source `{}` of an input with `jobs_back`",
                    input.source
                );
                return Err(invalid(
                    "inputs",
                    message,
                    "write `job:0/PATH` or `job:0.INDEX/PATH`",
                ));
            }
        }
    }
    Ok(())
}

/// Puts the real numbers into the inputs of a job.
pub(crate) fn resolve(spec: &mut JobSpec, job: u64) {
    for input in spec.inputs.iter_mut().filter(|input| input.jobs_back > 0) {
        let earlier = job.saturating_sub(std::mem::take(&mut input.jobs_back).into());
        input.source = format!(
            "job:{earlier}{}",
            behind_number(&input.source).unwrap_or_default()
        );
    }
}

fn behind_number(source: &str) -> Option<&str> {
    source
        .strip_prefix("job:0")
        .filter(|rest| rest.starts_with(['.', '/']))
}
