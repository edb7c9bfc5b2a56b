//! The task from which a job was submitted, read without the rest of the job's spec.

use prost::Message;

use crate::v1::ParentTask;

/// The `parent` field of a `JobSpec`; decoding skips all other fields.
#[derive(Clone, PartialEq, Message)]
struct Child {
    #[prost(message, optional, tag = "160")]
    parent: Option<ParentTask>,
}

/// The parent that an encoded `JobSpec` names. Scripts and tables in it are passed over, not copied.
pub fn of(spec: &[u8]) -> Option<ParentTask> {
    Child::decode(spec).ok()?.parent
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::JobSpec;

    #[test]
    fn the_parent_is_found_behind_whatever_else_there_is() {
        let parent = Some(ParentTask {
            job_id: 5,
            index: 3,
            attempt: 1,
        });
        let spec = JobSpec {
            command: vec!["true".to_owned()],
            script: vec![1; 1_000].into(),
            parent,
            ..JobSpec::default()
        };
        assert_eq!(of(&spec.encode_to_vec()), parent);
        assert_eq!(
            of(&JobSpec {
                parent: None,
                ..spec
            }
            .encode_to_vec()),
            None
        );
        assert_eq!(of(b"\xff"), None);
    }
}
