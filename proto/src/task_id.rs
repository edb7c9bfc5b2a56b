//! One number for a task of an array, for programs that can't take `42.7`: the value of the placeholder `{task.id}`.
//!
//! Slurm scripts do arithmetic on `SLURM_JOB_ID`, and pass it to Slurm's commands. The number is therefore above every job
//! id, can be decoded without asking the grid, and is exact in a double for the first 800 million jobs.

/// The placeholder's name.
pub const PLACEHOLDER: &str = "task.id";

/// The number below the first task's.
const BASE: u64 = 1_000_000_000_000_000;
/// The numbers of one job, and so the limit of an index. It is not round, so that `ID % 1000` differs between jobs too.
const STRIDE: u64 = 10_000_379;

/// The text of a task's number. A task whose index is too large for one is named `JOB_INDEX`, as Slurm also accepts.
pub fn text(job: u64, index: u64) -> String {
    let number = job
        .checked_mul(STRIDE)
        .and_then(|first| first.checked_add(BASE)?.checked_add(index));
    number
        .filter(|_| index < STRIDE)
        .map_or_else(|| format!("{job}_{index}"), |number| number.to_string())
}

/// The job and the index that a number stands for; `None` for the id of a job.
pub fn decode(number: u64) -> Option<(u64, u64)> {
    number
        .checked_sub(BASE)
        .map(|rest| (rest / STRIDE, rest % STRIDE))
        .filter(|(job, _)| *job > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_names_one_task_and_no_job() {
        for task in [(1, 0), (42, 7), (42, 4_000_000), (800_000_000, STRIDE - 1)] {
            let number: u64 = text(task.0, task.1).parse().expect("it is a number");
            assert!(number < 1 << 53);
            assert_eq!(decode(number), Some(task));
        }
        assert_eq!((decode(42), decode(BASE)), (None, None));
        assert_eq!(text(42, STRIDE), "42_10000379");
        assert_eq!(text(u64::MAX, 1), format!("{}_1", u64::MAX));
    }
}
