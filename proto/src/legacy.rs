//! Jobs and workers of the two builds that were released as 0.1.0.
//!
//! The first build (rules 2) read a spec differently: `{{` and `}}` stood for single braces everywhere, and a value in
//! an output's glob was itself a pattern. This module calls that the *legacy syntax*. Its workers also lack the
//! features that came later.

use prost::Message;

use crate::{
    limits, template,
    v1::{Constraint, JobSpec},
    web,
};

/// The label of the constraint that keeps a job from workers of the first build. The constraint is negated and no
/// worker has the label, so it holds everywhere when an entry is applied, in any release. Only the planner obeys it.
pub const FIRST_BUILD_LABEL: &str = "millgrid/first-build";

/// Sent as `Renew.full_disk`, the one way to pause grants that a worker can also undo, while a keeper of the first
/// build finishes its tasks.
pub const OLD_KEEPER: &str =
    "upgrading: takes new tasks when those started by the previous release have ended";

/// A worker's release, as far as it affects the tasks that the worker can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WorkerRelease {
    /// The build with rules 2, which knows only the legacy syntax.
    First,
    /// The build with rules 7, which doesn't know the legacy syntax.
    Second,
    /// Version 0.2.0 or newer, which obeys `GrantedJob.legacy_syntax`.
    #[default]
    Current,
}

impl WorkerRelease {
    /// Both old builds report the same version, but only the second names its machine.
    pub fn of(version: &str, names_machine: bool) -> Self {
        match (version, names_machine) {
            ("0.1.0", false) => Self::First,
            ("0.1.0", true) => Self::Second,
            _ => Self::Current,
        }
    }
}

/// A field behind a stored `JobSpec` that is not part of the public message, so that no submitter can set it.
#[derive(Clone, PartialEq, Message)]
struct Marker {
    #[prost(bool, tag = "9000")]
    has_current_syntax: bool,
}

/// Marks an encoded spec as written in today's syntax, although the grid's rules are still at version 2 or below.
pub fn mark_current(encoded: &mut Vec<u8>) {
    encoded.extend(
        Marker {
            has_current_syntax: true,
        }
        .encode_to_vec(),
    );
}

/// Whether [`mark_current`] was applied to an encoded spec.
pub fn is_marked_current(encoded: &[u8]) -> bool {
    Marker::decode(encoded).is_ok_and(|marker| marker.has_current_syntax)
}

/// Whether the legacy syntax would give the spec another meaning.
pub fn is_ambiguous(spec: &JobSpec) -> bool {
    has_row_values_in_globs(spec)
        || templates(&mut spec.clone()).any(|text| !template::is_unambiguous(text))
}

/// Rewrites a spec from the legacy syntax to today's. A template that today's syntax can't express stays as it is.
pub fn to_current_syntax(spec: &mut JobSpec) {
    for text in templates(spec) {
        if let Some(rewritten) = template::from_halving(text) {
            *text = rewritten;
        }
    }
}

/// Rewrites a spec for a worker of the first build.
pub fn to_legacy_syntax(spec: &mut JobSpec) {
    templates(spec).for_each(|text| *text = template::to_halving(text));
}

/// The constraint for a job that a worker of the first build would fail or misread. A job with an image needs none,
/// because it already asks for a label that such a worker lacks.
pub fn worker_constraint(spec: &JobSpec) -> Option<Constraint> {
    // A source that begins with a placeholder may turn out to be an HTTPS address.
    let may_be_web = |source: &str| web::is_source(source) || source.starts_with('{');
    let is_too_new = spec.takes_input
        || !spec.secrets.is_empty()
        || spec.checkpoint.is_some()
        || spec.requeue_exit != 0
        || spec.wants_reuse()
        || spec.outputs.iter().any(|output| output.stream)
        || spec.inputs.iter().any(|input| may_be_web(&input.source))
        || has_row_values_in_globs(spec);
    let is_wanted =
        is_too_new && spec.image.is_none() && spec.constraints.len() < limits::CONSTRAINTS;
    is_wanted.then(|| Constraint {
        label: FIRST_BUILD_LABEL.to_owned(),
        negated: true,
        ..Constraint::default()
    })
}

fn has_row_values_in_globs(spec: &JobSpec) -> bool {
    let mut names = spec
        .outputs
        .iter()
        .flat_map(|output| template::placeholders(&output.glob));
    names.any(|name| !matches!(name, "index" | "job" | "attempt"))
}

fn templates(spec: &mut JobSpec) -> impl Iterator<Item = &mut String> {
    let inputs = spec
        .inputs
        .iter_mut()
        .flat_map(|input| [&mut input.source, &mut input.path]);
    let outputs = spec
        .outputs
        .iter_mut()
        .flat_map(|output| [&mut output.glob, &mut output.prefix]);
    spec.command
        .iter_mut()
        .chain(spec.env.values_mut())
        .chain(inputs)
        .chain(outputs)
        .chain([&mut spec.name])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Input, Output};

    #[test]
    fn the_marker_is_invisible_in_the_spec() {
        let spec = JobSpec {
            command: vec!["{{a b}}".to_owned()],
            ..JobSpec::default()
        };
        let mut encoded = spec.encode_to_vec();
        assert!(is_ambiguous(&spec));
        assert!(!is_marked_current(&encoded));
        mark_current(&mut encoded);
        assert!(is_marked_current(&encoded));
        assert_eq!(JobSpec::decode(&encoded[..]), Ok(spec));
    }

    #[test]
    fn only_jobs_with_later_features_avoid_the_first_build() {
        let input = |source: &str| JobSpec {
            inputs: vec![Input {
                source: source.to_owned(),
                path: "in".to_owned(),
                jobs_back: 0,
            }],
            ..JobSpec::default()
        };
        let output = |glob: &str, stream| JobSpec {
            outputs: vec![Output {
                glob: glob.to_owned(),
                stream,
                ..Output::default()
            }],
            ..JobSpec::default()
        };
        for (spec, expected) in [
            (input("job:4/a"), false),
            (input("s3://b/{line}"), false),
            (output("{index}.txt", false), false),
            (input("https://example.org/a#sha256={sum}"), true),
            (input("{line}"), true),
            (output("{line}.txt", false), true),
            (output("*", true), true),
            (
                JobSpec {
                    takes_input: true,
                    ..JobSpec::default()
                },
                true,
            ),
            (
                JobSpec {
                    secrets: [("A".to_owned(), "file:a".to_owned())].into(),
                    ..JobSpec::default()
                },
                true,
            ),
            (
                JobSpec {
                    checkpoint: Some(Default::default()),
                    ..JobSpec::default()
                },
                true,
            ),
            (
                JobSpec {
                    requeue_exit: 85,
                    ..JobSpec::default()
                },
                true,
            ),
            (
                JobSpec {
                    reuse: true,
                    ..JobSpec::default()
                },
                true,
            ),
        ] {
            assert_eq!(worker_constraint(&spec).is_some(), expected, "{spec:?}");
        }
    }
}
