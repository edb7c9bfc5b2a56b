//! A job's dependencies, from `--after` and its variants.

use proto::v1::{Dependency, DependencyCondition};

use crate::{grammar::selector::JobRef, submission::options::Options};

/// The jobs that a job waits for.
#[derive(Default)]
pub struct Dependencies {
    /// Those on jobs that were named by their IDs.
    pub by_id: Vec<Dependency>,
    /// Those on the caller's newest job, whose ID only the grid knows.
    pub on_last: Vec<Dependency>,
}

impl Dependencies {
    /// The dependencies that the options name.
    pub fn of(options: &Options) -> Self {
        let mut dependencies = Self::default();

        let conditions = [
            (&options.after, DependencyCondition::Success),
            (&options.after_any, DependencyCondition::Any),
            (&options.after_failed, DependencyCondition::Failure),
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
            JobRef::Last => self.on_last.push(dependency),
        }
    }
}
