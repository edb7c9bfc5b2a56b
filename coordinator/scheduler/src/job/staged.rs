//! Staged jobs: those whose tasks download or upload something, which a worker can do while another task runs.

use prost::Message;

use super::Job;
use crate::{Feature, State};

/// The fields of an encoded `JobSpec` that decide whether it is staged. Decoding them allocates nothing.
#[derive(Message)]
struct StagingFields {
    #[prost(message, optional, tag = "16")]
    inputs: Option<Present>,
    #[prost(message, optional, tag = "17")]
    outputs: Option<Present>,
    #[prost(bool, tag = "28")]
    answers: bool,
    #[prost(message, optional, tag = "40")]
    task_files: Option<Present>,
    #[prost(bool, tag = "170")]
    takes_input: bool,
    #[prost(message, optional, tag = "240")]
    checkpoint: Option<Present>,
    #[prost(message, optional, tag = "300")]
    image: Option<Present>,
    #[prost(message, optional, tag = "500")]
    archives: Option<Present>,
    #[prost(message, optional, tag = "501")]
    python_environment: Option<Present>,
}

/// One or more messages whose contents are skipped.
#[derive(Message)]
struct Present {}

impl State {
    /// Whether release 0.4.0 parks the tasks of this job that it grants ahead: they wait until they are recalled. Such
    /// leases are only in stored data.
    pub fn parks(&self, job_id: u64) -> bool {
        let job = self.jobs.get(job_id);
        self.has(Feature::Parking) && job.is_some_and(|job| can_be_parked(job.text.spec()))
    }
}

impl Job {
    /// Whether the job's tasks transfer files, and so are never leased ahead. Python calls don't count, since many are
    /// tiny although they have a project or an environment.
    pub fn is_staged(&self) -> bool {
        StagingFields::of(self.text.spec()).is_some_and(|fields| {
            !fields.answers && (fields.has_transfers() || fields.checkpoint.is_some())
        })
    }

    /// Whether a worker can fetch anything for one of the job's tasks before its grant.
    pub fn can_be_prefetched(&self) -> bool {
        StagingFields::of(self.text.spec()).is_some_and(|fields| {
            let has_files = fields.inputs.is_some() || fields.archives.is_some();
            !fields.answers && (has_files || fields.checkpoint.is_some())
        })
    }
}

impl StagingFields {
    fn of(spec: &[u8]) -> Option<Self> {
        <Self as Message>::decode(spec).ok()
    }

    fn has_transfers(&self) -> bool {
        self.inputs.is_some()
            || self.outputs.is_some()
            || self.task_files.is_some()
            || self.image.is_some()
            || self.archives.is_some()
            || self.python_environment.is_some()
    }
}

/// Whether an encoded spec is staged, and its tasks come to no harm by waiting on a worker or by a recall.
fn can_be_parked(spec: &[u8]) -> bool {
    let Some(fields) = StagingFields::of(spec) else {
        return false;
    };

    // A client waits for each call and each interactive task, wherever it runs.
    let is_awaited = fields.answers || fields.takes_input;
    if is_awaited || !fields.has_transfers() {
        return false;
    }

    // A recall raises the attempt's number, which these jobs would take for a restart.
    fields.checkpoint.is_none() && !names_attempt(spec)
}

/// Whether an encoded spec uses the attempt's number, as the jobs of the AWS Batch gateway and of `sbatch` do.
fn names_attempt(spec: &[u8]) -> bool {
    spec.utf8_chunks().any(|chunk| {
        let text = chunk.valid();
        text.contains("{attempt") || text.contains("MILLGRID_ATTEMPT")
    })
}

#[cfg(test)]
mod tests {
    use proto::v1::JobSpec;

    use super::can_be_parked;

    fn parks_with(change: fn(&mut JobSpec)) -> bool {
        let mut spec = JobSpec {
            command: vec!["work".to_owned()],
            ..JobSpec::default()
        };
        change(&mut spec);
        can_be_parked(&spec.encode_to_vec())
    }

    #[test]
    fn the_tags_are_those_of_the_spec() {
        assert!(!parks_with(|_| {}));

        assert!(parks_with(|spec| spec.inputs = vec![Default::default(); 2]));
        assert!(parks_with(|spec| spec.outputs.push(Default::default())));
        assert!(parks_with(|spec| spec.archives.push(Default::default())));
        assert!(parks_with(|spec| spec.task_files = Some(Default::default())));
        assert!(parks_with(|spec| spec.image = Some(Default::default())));
        assert!(parks_with(
            |spec| spec.python_environment = Some(Default::default())
        ));

        assert!(!parks_with(|spec| {
            spec.image = Some(Default::default());
            spec.answers = true;
        }));
        assert!(!parks_with(|spec| {
            spec.image = Some(Default::default());
            spec.takes_input = true;
        }));
    }

    #[test]
    fn a_job_that_would_notice_a_higher_attempt_is_not_parked() {
        assert!(!parks_with(|spec| {
            spec.image = Some(Default::default());
            spec.checkpoint = Some(Default::default());
        }));
        assert!(!parks_with(|spec| {
            spec.image = Some(Default::default());
            spec.env
                .insert("AWS_BATCH_JOB_ATTEMPT".into(), "{attempt}".into());
        }));
        assert!(!parks_with(|spec| {
            spec.image = Some(Default::default());
            spec.script = "echo $((MILLGRID_ATTEMPT - 1))".into();
        }));
    }
}
