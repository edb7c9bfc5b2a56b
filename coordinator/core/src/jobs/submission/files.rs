//! The checks of a job's inputs, outputs, checkpoint and uploaded files.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::{
    internal::Refusal,
    v1::{Checkpoint, Input, JobSpec, LocalFile, Output},
};

use super::{durations::duration_ms, path::check_path};
use crate::refusal::invalid;

pub(super) fn check_input(input: &Input) -> Result<(), Refusal> {
    let source = &input.source;
    let known = source.strip_prefix("s3://").map(|rest| {
        rest.split_once('/')
            .is_some_and(|(bucket, _)| !bucket.is_empty())
    });
    let known = known.or_else(|| source.strip_prefix("job:").map(|rest| rest.contains('/')));
    let known = known.or_else(|| proto::web::is_source(source).then_some(true));
    // A source that begins with a placeholder is checked by the worker, which knows the value.
    let first = proto::template::placeholders(source).into_iter().next();
    let known = known.or_else(|| Some(source.starts_with(&format!("{{{}}}", first?))));
    if known != Some(true) {
        let message = format!("invalid input source `{source}`");
        return Err(invalid(
            "inputs",
            message,
            "write s3://bucket/key, s3://bucket/prefix/, job:41/PATH or https://HOST/PATH#sha256=HEX",
        ));
    }
    check_path("inputs", &input.path)
}

pub(super) fn check_output(output: &Output) -> Result<(), Refusal> {
    let bucket = output
        .prefix
        .strip_prefix("s3://")
        .map(|rest| rest.split('/').next().unwrap_or_default());
    if bucket.is_none_or(str::is_empty) {
        let message = format!(
            "the output prefix `{}` is not an S3 location",
            output.prefix
        );
        return Err(invalid(
            "outputs",
            message,
            "write GLOB=s3://bucket/prefix/",
        ));
    }
    check_path("outputs", &output.glob)
}

pub(super) fn check_checkpoint(checkpoint: &Checkpoint) -> Result<(), Refusal> {
    let path = &checkpoint.path;
    let hint = "name a directory below the task's directory, e.g. `ckpt`; each task has its own";
    if path.len() > 255 || path.contains(['\0', ':']) || !proto::template::is_fixed(path) {
        return Err(invalid(
            "checkpoint",
            "the path has a placeholder, a `:`, a zero byte, or more than 255 bytes",
            hint,
        ));
    }
    check_path("checkpoint", path)?;
    if path.split('/').all(|part| matches!(part, "" | ".")) {
        return Err(invalid(
            "checkpoint",
            "the task's whole directory can't be its checkpoint",
            hint,
        ));
    }
    if duration_ms(checkpoint.interval.as_ref(), "checkpoint")?
        .is_some_and(|interval_ms| interval_ms < 1_000)
    {
        return Err(invalid(
            "checkpoint",
            "the interval is below a second",
            "give e.g. `5m`",
        ));
    }
    Ok(())
}

/// A path that the job's fork server names and the job hasn't.
pub(super) fn missing_of_server(spec: &JobSpec) -> Option<&str> {
    let wanted = &spec.fork_server.as_ref()?.files;
    let has = |path: &String| spec.files.iter().any(|file| file.path == *path);
    match wanted.len() {
        1..=16 => wanted.iter().find(|path| !has(path)).map(String::as_str),
        _ => Some(""),
    }
}

/// Hashes of everything that must live as long as the job.
pub(super) fn blobs(spec: &JobSpec) -> Vec<Bytes> {
    let rows = spec
        .array
        .iter()
        .filter_map(|array| array.rows.as_ref())
        .filter_map(|rows| rows.blob.as_ref());
    let files = spec
        .files
        .iter()
        .filter_map(|file: &LocalFile| file.blob.as_ref());
    let hashes: BTreeSet<Bytes> = rows
        .chain(files)
        .flat_map(|blob| blob.chunk_hashes.iter().cloned())
        .collect();
    hashes.into_iter().collect()
}
