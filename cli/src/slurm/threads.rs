//! `OMP_NUM_THREADS` in jobs of several processes.
//!
//! Slurm binds each process to its CPUs, and OpenMP counts those. A worker sets the variable instead, to the CPUs of the
//! whole task, so each process of a step must get its own share. A value that the user has chosen always stays.

use std::env;

/// The variable that OpenMP reads.
pub const THREADS: &str = "OMP_NUM_THREADS";
/// The value that Millgrid has given to [`THREADS`]; empty if the submitter has exported their own.
pub const DEFAULT_THREADS: &str = "SLURM_DEFAULT_THREADS";

/// The value of [`THREADS`] in this process, if it is in a job and the user hasn't changed it.
pub fn unchanged() -> Option<u64> {
    let default = match env::var(DEFAULT_THREADS) {
        Ok(text) => text.parse().ok()?,
        Err(_) => (node_cpus()? / number("MILLGRID_PROCS").unwrap_or(1).max(1)).max(1),
    };
    number(THREADS).filter(|threads| *threads == default)
}

/// The whole CPUs of the task that this process belongs to.
pub fn node_cpus() -> Option<u64> {
    let cpus = env::var("MILLGRID_CPUS").ok()?;
    cpus.split('.').next()?.parse().ok()
}

/// The threads for one of a step's processes. `of_job` is the result of [`unchanged`], and `fair_share` the node's CPUs
/// divided by its processes.
pub fn of_process(of_job: u64, cpus_per_task: Option<u64>, fair_share: u64) -> u64 {
    match cpus_per_task {
        // Users set 1 to turn threads off, which looks the same as a default of 1.
        _ if of_job == 1 => 1,
        Some(cpus) => cpus.max(1),
        None => of_job.min(fair_share).max(1),
    }
}

fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_gets_its_share_of_the_cpus() {
        for (case, threads, expected) in [
            ("sbatch -n4 -c2, srun", of_process(2, None, 2), 2),
            ("sbatch -n4 -c2, srun -n1", of_process(2, None, 8), 2),
            ("sbatch -n4 -c2, srun -n1 -c8", of_process(2, Some(8), 8), 8),
            ("sbatch -n4, srun", of_process(4, None, 1), 1),
            ("sbatch -n4, srun -n8", of_process(4, None, 0), 1),
            ("sbatch -n4 -c1, srun -c4", of_process(1, Some(4), 4), 1),
        ] {
            assert_eq!(threads, expected, "{case}");
        }
    }
}
