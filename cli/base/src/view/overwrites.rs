//! Outputs that tasks of one job have overwritten.

use proto::v1;

use super::counted;

/// A clause on a job's overwritten outputs, with the way out; `None` if there are none.
pub fn describe(job: &v1::Job) -> Option<String> {
    let [one, other] = job.overwriting_indexes[..] else {
        return None;
    };
    Some(format!(
        "tasks overwrote {} of other tasks: compare `millgrid job outputs {}.{one},{other}`, and put {{index}} into the prefix",
        counted(job.overwritten_outputs, "output"),
        job.id
    ))
}
