//! Directories as outputs on workers of 0.1.0, whose globs match only files.

use proto::{
    template,
    v1::{JobSpec, Output},
};

/// Adds a second output for the files below the directories that each output matches.
pub(super) fn spell_out_directories(spec: &mut JobSpec) {
    let below: Vec<Output> = spec.outputs.iter().filter_map(files_below).collect();
    spec.outputs.extend(below);
}

/// `None` where the worker leaves nothing out, or fails the task because nothing matches.
fn files_below(output: &Output) -> Option<Output> {
    let Output {
        glob,
        prefix,
        optional,
        ..
    } = output;
    if ["/", "**", "**/*"].iter().any(|end| glob.ends_with(end)) {
        return None;
    }
    let is_pattern = template::fill(glob, |_| Some(String::new())).contains(['*', '?', '[', '{']);
    let prefix = match (is_pattern, optional) {
        (true, _) => prefix.clone(),
        // Keys begin behind the directories that a glob names literally.
        (false, true) => format!("{prefix}{}/", glob.rsplit('/').next()?),
        (false, false) => return None,
    };
    Some(Output {
        glob: format!("{glob}/**"),
        prefix,
        optional: true,
        ..*output
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_worker_leaves_out_no_directory_without_failing() {
        for (glob, optional, expected) in [
            ("report/*", false, Some(("report/*/**", "s3://b/"))),
            ("*.zarr", false, Some(("*.zarr/**", "s3://b/"))),
            (
                "out/run-{index}",
                true,
                Some(("out/run-{index}/**", "s3://b/run-{index}/")),
            ),
            ("report", false, None),
            ("report/", true, None),
            ("report/**/*", true, None),
        ] {
            let found = files_below(&Output {
                glob: glob.into(),
                prefix: "s3://b/".into(),
                optional,
                ..Output::default()
            });
            assert_eq!(
                found.as_ref().map(|below| (&*below.glob, &*below.prefix)),
                expected,
                "{glob}"
            );
        }
    }
}
