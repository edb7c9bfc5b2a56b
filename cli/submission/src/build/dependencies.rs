//! A job's dependencies, from `--after` and its variants.

use cli_base::grammar::selector::JobRef;
use proto::v1::{Dependency, DependencyCondition};

use crate::options::Options;

/// The jobs that a job waits for.
#[derive(Default)]
pub struct Dependencies {
    /// Those on jobs that were named by their IDs.
    pub by_id: Vec<Dependency>,
    /// Those on jobs whose IDs only the grid knows.
    pub pending: Vec<PendingDependency>,
}

/// A dependency on the caller's newest job, or on a job that is given by its name.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingDependency {
    /// The job to wait for.
    pub job: JobRef,
    /// The dependency, without the job's ID.
    pub dependency: Dependency,
}

impl Dependencies {
    /// The dependencies that the options name.
    pub fn of(options: &Options) -> Self {
        let mut dependencies = Self::default();

        let conditions = [
            (&options.after, DependencyCondition::Success),
            (&options.after_any, DependencyCondition::Any),
            (&options.after_failed, DependencyCondition::Failure),
            (
                &options.after_unsuccessful,
                DependencyCondition::Unsuccessful,
            ),
            (&options.after_element, DependencyCondition::Element),
        ];
        for (jobs, condition) in conditions {
            for job in jobs {
                dependencies.push(*job, condition, Vec::new());
            }
        }

        for after in &options.after_exit {
            dependencies.push(
                after.job,
                DependencyCondition::ExitCode,
                after.codes.clone(),
            );
        }
        dependencies
    }

    fn push(&mut self, job: JobRef, condition: DependencyCondition, exit_codes: Vec<u32>) {
        let dependency = Dependency {
            job_id: 0,
            condition: condition.into(),
            exit_codes,
        };

        match job {
            JobRef::Id(job_id) => self.by_id.push(Dependency {
                job_id,
                ..dependency
            }),
            JobRef::Last | JobRef::Name(_) => {
                self.pending.push(PendingDependency { job, dependency });
            }
        }
    }
}
