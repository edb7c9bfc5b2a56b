//! Joins options and script to a [`JobSpec`], with everything checked that can be known on this side.

use std::{
    fs,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use jiff::Timestamp;
use proto::{
    archives::PROJECT_PATH,
    limits::ARCHIVES_OF_A_JOB,
    v1::{Dependency, DependencyCondition, JobSpec, LocalFile, Output, TaskArray},
};

use super::{
    archive,
    chunks::Chunks,
    options::Options,
    overwrites::{self, Overwrites},
    placeholders,
    project::Upload,
    rows::{self, source::Source},
    sbatch,
    script::{self, Script},
};
use crate::{
    failure::Failure,
    grammar::{
        selector::JobRef,
        staging::{self, StagedInput},
    },
    local::files,
};

/// Bytes of a local file, pipe or device that the coordinators keep with a job. A larger file goes to S3.
const MAX_LOCAL_FILE_BYTES: usize = 1 << 20;

/// A job to submit, what it refers to, and the dependencies whose number the grid must tell first.
#[derive(Debug)]
pub struct PreparedJob {
    /// The spec, complete but for its archives and for `after` on the caller's newest job.
    pub spec: JobSpec,
    /// Data to upload before the job is submitted.
    pub chunks: Chunks,
    /// Directories and large files, which are not read yet.
    pub sources: Vec<archive::Source>,
    /// Dependencies on the caller's newest job, whose number is not filled in yet.
    pub after_last: Vec<Dependency>,
    /// Rows and files that are reused from earlier jobs.
    pub former: Former,
    /// The Slurm options that are still to be resolved; see [`super::send::place`].
    pub placement: Option<sbatch::Placement>,
    /// The first rows, as JSON, if it has such.
    pub first_rows: Vec<String>,
    /// Notes for the submitter.
    pub notes: Vec<String>,
}

/// Rows and files that the grid has already.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Former {
    /// The job whose rows are reused.
    pub rows: Option<u64>,
    /// Earlier jobs, and the paths of files and directories that were uploaded with them.
    pub files: Vec<(u64, String)>,
    /// The job whose Python environment is reused.
    pub environment: Option<u64>,
}

/// The positional arguments of the command line.
#[derive(Debug, Clone, Default)]
pub struct Positionals {
    /// A script and its arguments.
    pub script: Vec<String>,
    /// The words after `--`.
    pub command: Vec<String>,
}

/// Builds the job of a command line. `queue` is the configuration's.
pub fn build(
    mut options: Options,
    mut words: Positionals,
    queue: Option<&str>,
) -> Result<PreparedJob, Failure> {
    split_marked_outputs(&mut options, &mut words)?;
    // Otherwise `--out-optional results/` would only complain about a script.
    if let Some(word) = words.script.first().filter(|word| {
        word.ends_with('/') && !(options.out_optional.is_empty() && options.out_stream.is_empty())
    }) {
        return Err(Failure::usage(
            "",
            format!("`{word}` is taken as the script, but names a directory"),
        )
        .hint(format!("to keep it as an output, write `--out {word}`")));
    }
    let script = words
        .script
        .first()
        .map(|path| script::read(path))
        .transpose()?;
    let command = words
        .script
        .into_iter()
        .skip(1)
        .chain(words.command)
        .collect();
    assemble(options, script, command, queue)
}

/// Builds a job; `options` override the script's. With a script, `command` holds its arguments.
pub fn assemble(
    mut options: Options,
    mut script: Option<Script>,
    command: Vec<String>,
    queue: Option<&str>,
) -> Result<PreparedJob, Failure> {
    let mut notes = Vec::new();
    let mut placement = None;
    if let Some(script) = &mut script {
        options = options.over(std::mem::take(&mut script.options));
        let is_plain = options.image.is_none() && options.chdir.is_none();
        script.choose_interpreter(options.ship.as_ref().and_then(Upload::local), is_plain);
        placement = script
            .slurm
            .take()
            .map(|(shape, placement)| sbatch::complete(&mut options, shape, placement));
        notes = std::mem::take(&mut script.notes);
    }
    add_marked_outputs(&mut options)?;
    if !options.out_stream.is_empty() && options.out.is_empty() {
        return Err(Failure::usage("out-stream", "the job has no outputs")
            .hint("name one, e.g. `--out-stream 'res/*=s3://bucket/prefix/'`"));
    }
    if script.is_none()
        && command
            .first()
            .map_or(options.image.is_none(), String::is_empty)
    {
        return Err(Failure::usage("", "no command is given")
            .hint("put it after `--`, e.g. `millgrid submit -- echo hello`, or name a script"));
    }
    let mut chunks = Chunks::default();
    let source = Source::of(options.tasks.clone())?;
    if options.tasks.reads_stdin() && script.as_ref().is_some_and(|script| script.name == "stdin") {
        return Err(
            Failure::usage("", "stdin can't be both the script and its rows")
                .hint("name a file for one of them"),
        );
    }
    let (ranges, limit) = ranges(&options)?;
    let mut inputs = Vec::new();
    let mut files = Vec::new();
    let mut former = Former::default();
    let python_environment = options.environment()?;
    notes.extend(options.environment_notes(python_environment.as_ref())?);
    former.environment = options.requirements.as_ref().and_then(Upload::former);
    let project = options.ship.as_ref().and_then(Upload::local);
    let script_path = script
        .as_ref()
        .and_then(|script| script.path_in(project))
        .unwrap_or_default();
    let mut sources = Vec::from_iter(project.map(|local| archive::Source {
        local: local.into(),
        path: PROJECT_PATH.to_owned(),
    }));
    for staged in std::mem::take(&mut options.input) {
        match staged {
            StagedInput::Fetched(input) => inputs.push(input),
            StagedInput::Local { file, path } if is_archive(&file) => {
                sources.push(input_source(file, path)?)
            }
            StagedInput::Local { file, path } => files.push(local_file(&file, path, &mut chunks)?),
            StagedInput::Former { job, path } => former.files.push((job, path)),
        }
    }
    let conditions = [
        (&options.after, DependencyCondition::Success),
        (&options.after_any, DependencyCondition::Any),
        (&options.after_failed, DependencyCondition::Failure),
        (&options.after_element, DependencyCondition::Element),
    ];
    let plain = conditions.into_iter().flat_map(|(jobs, condition)| {
        jobs.iter().map(move |&job| {
            (
                job,
                Dependency {
                    condition: condition.into(),
                    ..Dependency::default()
                },
            )
        })
    });
    let by_code = options.after_exit.iter().cloned().map(|after| {
        let condition = DependencyCondition::ExitCode.into();
        (
            after.job,
            Dependency {
                job_id: 0,
                condition,
                exit_codes: after.codes,
            },
        )
    });
    let mut after = Vec::new();
    let mut after_last = Vec::new();
    for (job, dependency) in plain.chain(by_code) {
        match job {
            JobRef::Id(job_id) => after.push(Dependency {
                job_id,
                ..dependency
            }),
            JobRef::Last => after_last.push(dependency),
        }
    }
    let name = options
        .name
        .take()
        .unwrap_or_else(|| default_name(script.as_ref(), &command));
    let script_name = script.as_ref().map(|script| script.name.clone());
    let mut spec = JobSpec {
        name,
        queue: options
            .queue
            .take()
            .or(queue.map(str::to_owned))
            .unwrap_or_default(),
        command,
        script: script
            .map(|script| Bytes::from(script.body))
            .unwrap_or_default(),
        script_path,
        array: ranges,
        max_running: limit.unwrap_or_default(),
        inputs,
        files,
        python_environment,
        after,
        ..options.spec()?
    };
    options.check_nodes(&spec)?;
    if let Some(time) = options
        .at
        .filter(|time| Timestamp::now().duration_since(*time).as_mins() > 0)
    {
        notes.push(format!(
            "the start time {time} has passed, so the job can start at once"
        ));
    }
    if options.scheduled {
        spec.labels
            .insert(placeholders::SCHEDULE_LABEL.to_owned(), String::new());
    }
    check(&spec, &sources)?;
    notes.extend(Overwrites::of_array(&spec));
    notes.extend(spec.outputs.iter().filter_map(overwrites::doubled_name));
    let mut first_rows = Vec::new();
    match &source {
        None => placeholders::check(&spec, &[])?,
        // The rows of an earlier job are filled in later, from the grid.
        Some(Source::Former(job)) => former.rows = Some(*job),
        Some(source) => {
            let table = rows::read(source, &spec, &mut chunks)?;
            spec.array = Some(table.array);
            first_rows = table.first;
            notes.extend(table.notes);
        }
    }
    if let Some(name) = script_name.filter(|_| spec.encoded_len() > proto::limits::SPEC_BYTES) {
        return Err(script::too_large(&name));
    }
    Ok(PreparedJob {
        spec,
        chunks,
        sources,
        after_last,
        former,
        placement,
        first_rows,
        notes,
    })
}

fn check(spec: &JobSpec, sources: &[archive::Source]) -> Result<(), Failure> {
    if !spec.chdir.is_empty() && !spec.chdir.starts_with('/') {
        return Err(
            Failure::usage("chdir", format!("`{}` is not absolute", spec.chdir))
                .hint("it is a directory on the worker; give its absolute path"),
        );
    }
    let retries = spec.retry.as_ref().map_or(0, |retry| retry.retries);
    if spec.at_most_once && retries > 0 {
        return Err(
            Failure::usage("retries", "a job with `--at-most-once` is never retried")
                .hint("use only one of them"),
        );
    }
    if spec.at_most_once && (spec.checkpoint.is_some() || spec.requeue_exit != 0) {
        let option = if spec.checkpoint.is_some() {
            "checkpoint"
        } else {
            "requeue-exit"
        };
        return Err(
            Failure::usage(option, "a job with `--at-most-once` has no next attempt")
                .hint("use only one of them"),
        );
    }
    let mut paths: Vec<&str> = spec
        .inputs
        .iter()
        .map(|input| input.path.as_str())
        .collect();
    paths.extend(spec.files.iter().map(|file| file.path.as_str()));
    paths.extend(sources.iter().map(|source| source.path.as_str()));
    paths.sort_unstable();
    if sources.len() > ARCHIVES_OF_A_JOB {
        let message = format!(
            "{} local directories and files above 1 MiB, {ARCHIVES_OF_A_JOB} at most",
            sources.len()
        );
        return Err(
            Failure::usage("in", message).hint("put them into one directory, and pass that")
        );
    }
    if let Some(twice) = paths.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(Failure::usage(
            "in",
            format!("two inputs have the destination `{}`", twice[0]),
        )
        .hint("give each input its own destination with `SOURCE:PATH`"));
    }
    Ok(())
}

/// `--out-optional` and `--out-stream` stand alone or with a `GLOB=PREFIX`; a word behind them that is none is the script.
fn split_marked_outputs(options: &mut Options, words: &mut Positionals) -> Result<(), Failure> {
    for value in options
        .out_optional
        .iter_mut()
        .chain(&mut options.out_stream)
    {
        if !names_output(value) && !matches!(value.as_str(), "" | "1" | "true") {
            words.script.insert(0, std::mem::take(value));
        }
    }
    add_marked_outputs(options)
}

/// Whether a word is meant as `GLOB=PREFIX`, rightly written or not.
fn names_output(word: &str) -> bool {
    word.contains("s3://") || (word.contains(['=', '*']) && !Path::new(word).exists())
}

/// Joins what these two options say to the outputs. Alone they are kept for the outputs that a script may name.
fn add_marked_outputs(options: &mut Options) -> Result<(), Failure> {
    for (option, values, optional, stream) in [
        ("out-optional", &mut options.out_optional, true, false),
        ("out-stream", &mut options.out_stream, false, true),
    ] {
        for value in values.extract_if(.., |value| names_output(value)) {
            let output =
                staging::output(&value).map_err(|problem| Failure::usage(option, problem))?;
            if output.to_grid {
                return Err(
                    Failure::usage(option, format!("`{value}` has no destination")).hint(format!(
                        "add `=s3://bucket/prefix/`, or write `--{option} --out GLOB`"
                    )),
                );
            }
            options.out.push(Output {
                optional,
                stream,
                ..output
            });
        }
    }
    for output in &mut options.out {
        output.optional |= !options.out_optional.is_empty();
        output.stream |= !options.out_stream.is_empty();
    }
    Ok(())
}

/// The array of `--array`, and the most tasks that may run at once.
fn ranges(options: &Options) -> Result<(Option<TaskArray>, Option<u32>), Failure> {
    let Some(array) = &options.tasks.array else {
        return Ok((None, options.max_running));
    };
    let limit = match (array.max_running, options.max_running) {
        (Some(one), Some(other)) if one != other => {
            let message = format!("`%{one}` and `--max-running {other}` differ");
            return Err(Failure::usage("array", message).hint("use only one of them"));
        }
        (one, other) => one.or(other),
    };
    Ok((
        Some(TaskArray {
            ranges: array.ranges.clone(),
            rows: None,
        }),
        limit,
    ))
}

/// Whether a local input goes to S3. [`local_file`] reports one that can't be read.
fn is_archive(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|found| {
        found.is_dir() || (found.is_file() && found.len() > MAX_LOCAL_FILE_BYTES as u64)
    })
}

fn input_source(local: PathBuf, path: String) -> Result<archive::Source, Failure> {
    if path.split('/').all(|part| matches!(part, "" | ".")) {
        return Err(Failure::usage(
            "in",
            format!("`{}` would be the task's whole directory", local.display()),
        )
        .hint("send it with `--ship`, or give it a destination with `SOURCE:PATH`"));
    }
    Ok(archive::Source { local, path })
}

fn local_file(file: &Path, path: String, chunks: &mut Chunks) -> Result<LocalFile, Failure> {
    use std::os::unix::fs::PermissionsExt;
    let unreadable =
        |error: &std::io::Error| Failure::file("read --in", file, error).of_option("in");
    let metadata = fs::metadata(file).map_err(|error| unreadable(&error))?;
    // The size of a pipe or a device is known only by reading it.
    let content = files::read_bounded(Some(file), MAX_LOCAL_FILE_BYTES)
        .map_err(|error| unreadable(&error))?;
    if content.len() > MAX_LOCAL_FILE_BYTES {
        let message = format!(
            "`{}` is larger than 1 MiB, the limit for a pipe or a device",
            file.display()
        );
        return Err(
            Failure::usage("in", message).hint("write its content to a file, and pass that")
        );
    }
    let blob = Some(chunks.add_all(&content)?);
    Ok(LocalFile {
        path,
        blob,
        executable: metadata.permissions().mode() & 0o100 != 0,
    })
}

/// The program's or the script's own name.
fn default_name(script: Option<&Script>, command: &[String]) -> String {
    let program = command.first().map(String::as_str).unwrap_or_default();
    let name = script.map_or(program, |script| script.name.as_str());
    let base = name
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or_default();
    // A name belongs to the job, for which a task's placeholder has no value.
    if base.is_empty() || !proto::template::placeholders(base).is_empty() {
        "job".to_owned()
    } else {
        base.to_owned()
    }
}

#[cfg(test)]
mod tests;
