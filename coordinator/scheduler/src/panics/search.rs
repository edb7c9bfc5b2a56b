//! The search for the jobs that cause a panic. The job that was looked up last is only a suspect: trials on copies of the
//! state decide.

use super::Caught;
use crate::{
    State,
    apply::{FaultyJobs, Remedy},
    limits,
};

/// The most jobs that one search sets aside. Each costs a few trials, and a trial takes time in proportion to the state.
const MAX_SUSPECTS: usize = limits::GRANTS_IN_AN_ENTRY;

/// Adds to the `known` jobs until `trial` passes, such that it needs each added job and its remedy. `None` if no jobs
/// are at fault.
pub(super) fn faulty_jobs(
    state: &State,
    known: &FaultyJobs,
    trial: impl Fn(&FaultyJobs) -> Result<(), Caught>,
) -> Option<FaultyJobs> {
    // This spares a trial for every job that the work happens to look up before an unrelated panic.
    let all_jobs: FaultyJobs = state
        .jobs
        .iter()
        .map(|(id, _)| (id, Remedy::Remove))
        .collect();
    trial(&all_jobs).ok()?;

    let mut suspects = known.clone();
    while let Err(caught) = trial(&suspects) {
        let id = caught.job?;
        let remedy = next_remedy(state, id, suspects.get(&id).copied())?;

        suspects.insert(id, remedy);
        if suspects.len() > known.len() + MAX_SUSPECTS {
            return None;
        }
    }

    for (id, remedy) in suspects.clone() {
        // From the mildest on, each remedy below the suspect's own is tried with all other suspects set aside.
        let mut milder = known.get(&id).copied();
        while milder != Some(remedy) {
            let candidates = with_remedy(&suspects, id, milder);
            if trial(&candidates).is_ok() {
                suspects = candidates;
                break;
            }
            milder = next_remedy(state, id, milder);
        }
    }
    Some(suspects)
}

/// The mildest remedy for a job after the one that was `tried`; `None` if none is left, or the job isn't in the state.
fn next_remedy(state: &State, id: u64, tried: Option<Remedy>) -> Option<Remedy> {
    let job = state.jobs.get(id)?;

    match tried {
        None if !job.ended() => Some(Remedy::Cancel),
        None | Some(Remedy::Cancel) => Some(Remedy::Remove),
        Some(Remedy::Remove) => None,
    }
}

/// A copy of `jobs` in which one job has another remedy, or is left alone.
fn with_remedy(jobs: &FaultyJobs, id: u64, remedy: Option<Remedy>) -> FaultyJobs {
    let mut jobs = jobs.clone();
    match remedy {
        Some(remedy) => jobs.insert(id, remedy),
        None => jobs.remove(&id),
    };
    jobs
}

#[cfg(test)]
mod tests {
    use proto::{
        internal::{Command, Entry, JobSubmission, SubmitJobs, command},
        v1::{IndexRange, Resources},
    };

    use super::*;

    /// A state with the queued jobs 1 to 4.
    fn state() -> State {
        let job = JobSubmission {
            resources: Some(Resources {
                cpu_milli: 100,
                ..Resources::default()
            }),
            ranges: vec![IndexRange {
                first: 0,
                last: 0,
                step: 1,
            }],
            ..JobSubmission::default()
        };
        let submit = command::Command::SubmitJobs(SubmitJobs {
            jobs: vec![job; 4],
            ..SubmitJobs::default()
        });
        let entry = Entry {
            commands: vec![Command {
                command: Some(submit),
            }],
            ..Entry::default()
        };

        let mut state = State::new();
        state.apply(1, &entry);
        state
    }

    /// Searches with work that panics while `is_broken`, having looked up the highest job that isn't removed.
    fn search(is_broken: impl Fn(&FaultyJobs) -> bool) -> Option<FaultyJobs> {
        let trial = |jobs: &FaultyJobs| {
            if !is_broken(jobs) {
                return Ok(());
            }
            Err(Caught {
                message: String::new(),
                job: (1..=4).rfind(|id| jobs.get(id) != Some(&Remedy::Remove)),
                position: None,
            })
        };
        faulty_jobs(&state(), &FaultyJobs::new(), trial)
    }

    #[test]
    fn jobs_that_were_only_looked_up_are_left_alone() {
        let found = search(|jobs| !jobs.contains_key(&2));
        assert_eq!(found, Some([(2, Remedy::Cancel)].into()));
    }

    #[test]
    fn each_faulty_job_gets_the_mildest_remedy_that_works() {
        let found = search(|jobs| !jobs.contains_key(&3) || jobs.get(&1) != Some(&Remedy::Remove));
        let expected = [(1, Remedy::Remove), (3, Remedy::Cancel)];
        assert_eq!(found, Some(expected.into()));
    }

    #[test]
    fn a_panic_that_needs_no_job_costs_no_job() {
        assert_eq!(search(|_| true), None);
    }
}
