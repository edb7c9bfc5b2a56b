//! Staged jobs: those whose tasks download or upload something, which a worker can do while another task runs.

use prost::Message;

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
    /// Whether a job's tasks that are granted ahead are parked: they wait until they are recalled, and not only briefly.
    pub fn parks(&self, job_id: u64) -> bool {
        let job = self.jobs.get(job_id);
        self.has(Feature::Parking) && job.is_some_and(|job| is_staged(job.text.spec()))
    }
}

/// Whether an encoded spec is staged. Calls and interactive tasks never count: a client waits for each, wherever it runs.
fn is_staged(spec: &[u8]) -> bool {
    let Ok(fields) = <StagingFields as Message>::decode(spec) else {
        return false;
    };
    if fields.answers || fields.takes_input {
        return false;
    }

    fields.inputs.is_some()
        || fields.outputs.is_some()
        || fields.task_files.is_some()
        || fields.image.is_some()
        || fields.archives.is_some()
        || fields.python_environment.is_some()
}

#[cfg(test)]
mod tests {
    use proto::v1::JobSpec;

    use super::is_staged;

    fn is_staged_with(change: fn(&mut JobSpec)) -> bool {
        let mut spec = JobSpec {
            command: vec!["work".to_owned()],
            ..JobSpec::default()
        };
        change(&mut spec);
        is_staged(&spec.encode_to_vec())
    }

    #[test]
    fn the_tags_are_those_of_the_spec() {
        assert!(!is_staged_with(|_| {}));

        assert!(is_staged_with(
            |spec| spec.inputs = vec![Default::default(); 2]
        ));
        assert!(is_staged_with(|spec| spec.outputs.push(Default::default())));
        assert!(is_staged_with(|spec| spec
            .archives
            .push(Default::default())));
        assert!(is_staged_with(
            |spec| spec.task_files = Some(Default::default())
        ));
        assert!(is_staged_with(|spec| spec.image = Some(Default::default())));
        assert!(is_staged_with(
            |spec| spec.python_environment = Some(Default::default())
        ));

        assert!(!is_staged_with(|spec| {
            spec.image = Some(Default::default());
            spec.answers = true;
        }));
        assert!(!is_staged_with(|spec| {
            spec.image = Some(Default::default());
            spec.takes_input = true;
        }));
    }
}
