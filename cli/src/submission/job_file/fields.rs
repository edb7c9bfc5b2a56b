//! Fields of a job become the options that mean the same, by the same grammar. What is named twice counts as it was named
//! last, so that `[defaults]` are read before a job.

use std::path::{Path, PathBuf};

use proto::v1::{Cause, Constraint, Output, Resources, RetryRule};
use toml::de::DeValue;

use super::document::{Entry, Field};
use crate::{
    failure::Failure,
    grammar::{
        duration, moment,
        needs::{self, DEFAULT_CPU_MILLI},
        numbers::MAX_EXIT_CODES,
        pairs, resources,
        retrying::{self, RetryOn},
        staging::{self, StagedInput},
    },
    submission::{image, nodes, options::Options},
};

/// The fields that are allowed at the top, in `[defaults]` and in a job.
pub const SHARED: [&str; 37] = [
    "queue",
    "labels",
    "priority",
    "resources",
    "alternatives",
    "constraints",
    "prefer",
    "licenses",
    "time_limit",
    "queue_time_limit",
    "total_time_limit",
    "retry",
    "env",
    "secrets",
    "inputs",
    "outputs",
    "checkpoint",
    "requeue_exit",
    "max_running",
    "max_failures",
    "at_most_once",
    "reuse",
    "hold",
    "chdir",
    "ship",
    "uv",
    "requirements",
    "image",
    "image_secret",
    "image_user",
    "entrypoint",
    "grace",
    "nodes",
    "procs",
    "launch",
    "ready_time",
    "at",
];

/// Sets what one entry says; false if it is none of [`SHARED`]. Local files are looked for from `folder` on.
pub fn set(options: &mut Options, entry: &Entry<'_>, folder: &Path) -> Result<bool, Failure> {
    let field = &entry.field;
    match entry.key {
        "queue" => options.queue = Some(field.text()?),
        "labels" => {
            for Entry { key, field, .. } in field.entries()? {
                options.label.retain(|(known, _)| known != key);
                options.label.push((key.to_owned(), field.word()?));
            }
        }
        "priority" => options.priority = Some(field.whole(-1000, 1000)?),
        "resources" => set_resources(options, field)?,
        "alternatives" => options.needs.alt = field.items()?.iter().map(alternative).collect::<Result<_, _>>()?,
        "constraints" => options.needs.constraint = constraints(field)?,
        "prefer" => options.needs.prefer = constraints(field)?,
        "licenses" => {
            let license = |Entry { key, field, .. }: Entry<'_>| Ok((key.to_owned(), field.whole(1, u32::MAX)?));
            options.needs.license = field.entries()?.into_iter().map(license).collect::<Result<_, Failure>>()?;
        }
        "time_limit" => options.time = Some(field.parsed(duration::parse)?),
        "queue_time_limit" => options.queue_time = Some(field.parsed(duration::parse)?),
        "total_time_limit" => options.total_time = Some(field.parsed(duration::parse)?),
        "grace" => options.grace = Some(field.parsed(duration::parse)?),
        "retry" => set_retry(options, field)?,
        "env" => {
            for Entry { key, field, .. } in field.entries()? {
                let value = field.word()?;
                let variable = pairs::variable(&format!("{key}={value}")).map_err(|problem| field.wrong(problem))?;
                options.env.retain(|known| known.name() != key);
                options.env.push(variable);
            }
        }
        "secrets" => {
            for Entry { key, field, .. } in field.entries()? {
                let source = field.text()?;
                let secret = pairs::secret(&format!("{key}={source}")).map_err(|problem| field.wrong(problem))?;
                options.secret.retain(|(known, _)| known != key);
                options.secret.push(secret);
            }
        }
        "inputs" => {
            options.input = field.entries()?.iter().map(|input| staged(input, folder)).collect::<Result<_, _>>()?
        }
        "outputs" => {
            let outputs = field.entries()?.iter().map(published).collect::<Result<Vec<_>, _>>()?;
            options.output = outputs.into_iter().flatten().collect();
        }
        "checkpoint" => options.checkpoint = Some(field.parsed(staging::checkpoint)?),
        "requeue_exit" => options.requeue_exit = Some(field.whole(1, 255)?),
        "max_running" => options.max_running = Some(field.whole(1, u32::MAX)?),
        "max_failures" => options.max_failures = Some(field.whole(1, u32::MAX)?),
        "at_most_once" => options.at_most_once = field.flag()?,
        "reuse" => options.reuse = field.flag()?,
        "hold" => options.hold = field.flag()?,
        "chdir" => options.chdir = Some(field.text()?),
        "ship" => (options.project.ship, options.project.ship_of) = local_or_former(field, folder)?,
        "uv" => {
            let project = &mut options.project;
            project.uv = field.flag()?;
            if project.uv {
                (project.requirements, project.environment_of) = (None, None);
            }
        }
        "requirements" => {
            (options.project.requirements, options.project.environment_of) = local_or_former(field, folder)?;
            options.project.uv = false;
        }
        "image" => options.image.reference = Some(field.parsed(|text| image::reference(text, folder))?),
        "image_secret" => options.image.secret = Some(field.parsed(image::secret)?),
        "image_user" => options.image.user = Some(field.parsed(image::user)?),
        "entrypoint" => options.image.entrypoint = Some(field.text()?),
        "nodes" => options.nodes.count = Some(field.whole(1, proto::limits::NODES)?),
        "procs" => options.nodes.procs = Some(field.whole(1, proto::limits::PROCS)?),
        "launch" => options.nodes.launch = Some(field.parsed(nodes::launch)?),
        "ready_time" => options.nodes.ready_time = Some(field.parsed(nodes::ready_time)?),
        "at" => options.at = Some(field.parsed(moment::parse)?),
        _ => return Ok(false),
    }
    Ok(true)
}

const RESOURCES: [&str; 4] = ["cpus", "mem", "gpus", "scratch"];

/// A table; or a list of them, of which the others are alternatives.
fn set_resources(options: &mut Options, field: &Field<'_>) -> Result<(), Failure> {
    if let DeValue::Array(_) = field.value.get_ref() {
        let all = field.items()?;
        let (first, others) = all.split_first().ok_or_else(|| field.wrong("the list is empty"))?;
        set_resources(options, first)?;
        options.needs.alt = others.iter().map(alternative).collect::<Result<_, _>>()?;
        return Ok(());
    }
    for Entry { key, span, field: value } in field.entries()? {
        match key {
            "cpus" => options.cpus = Some(value.parsed(resources::cpu_milli)?),
            "mem" => options.mem = Some(value.parsed(resources::mib)?),
            "gpus" => options.gpus = Some(value.whole(0, u32::MAX)?),
            "scratch" => options.scratch = Some(value.parsed(resources::gib)?),
            other => return Err(field.unknown(other, &span, &RESOURCES)),
        }
    }
    Ok(())
}

/// Parses an alternative set of resources; omitted ones have their defaults.
fn alternative(field: &Field<'_>) -> Result<Resources, Failure> {
    let mut options = Options::default();
    if let DeValue::Array(_) = field.value.get_ref() {
        return Err(field.wrong("a list instead of a table"));
    }
    set_resources(&mut options, field)?;
    Ok(Resources {
        cpu_milli: options.cpus.unwrap_or(DEFAULT_CPU_MILLI),
        memory_mib: options.mem.unwrap_or_default(),
        gpus: options.gpus.unwrap_or_default(),
        scratch_gib: options.scratch.unwrap_or_default(),
    })
}

/// `["zone=a,b", "!gpu"]` as on the command line, or `{ zone = ["a", "b"], gpu = false }`.
fn constraints(field: &Field<'_>) -> Result<Vec<Constraint>, Failure> {
    if let DeValue::Array(_) = field.value.get_ref() {
        return field.items()?.iter().map(|item| needs::constraint(&item.text()?).map_err(|p| item.wrong(p))).collect();
    }
    let constraint = |Entry { key, field, .. }: &Entry<'_>| {
        let text = match field.value.get_ref() {
            DeValue::Boolean(true) => key.to_string(),
            DeValue::Boolean(false) => format!("!{key}"),
            DeValue::Array(_) => {
                let values = field.items()?.iter().map(Field::word).collect::<Result<Vec<_>, _>>()?;
                format!("{key}={}", values.join(","))
            }
            _ => format!("{key}={}", field.word()?),
        };
        needs::constraint(&text).map_err(|problem| field.wrong(problem))
    };
    field.entries()?.iter().map(constraint).collect()
}

/// `{ retries = 3, on = [...], backoff = "30s..10m" }`.
fn set_retry(options: &mut Options, field: &Field<'_>) -> Result<(), Failure> {
    for Entry { key, span, field: value } in field.entries()? {
        match key {
            "retries" => options.retries = Some(value.whole(0, proto::limits::RETRIES)?),
            "backoff" => options.retrying.backoff = Some(value.parsed(retrying::backoff)?),
            "on" => {
                let rules = value.items()?.iter().map(rules).collect::<Result<Vec<_>, _>>()?;
                options.retrying.retry_on = rules.into_iter().flatten().map(|rule| RetryOn(vec![rule])).collect();
            }
            other => return Err(field.unknown(other, &span, &["retries", "on", "backoff"])),
        }
    }
    Ok(())
}

/// `"time_limit"`, `{ exit_code = [75] }` or `{ out_of_memory = { mem_factor = 1.5, max = "32G" } }`.
fn rules(field: &Field<'_>) -> Result<Vec<RetryRule>, Failure> {
    if !matches!(field.value.get_ref(), DeValue::Table(_)) {
        return field.parsed(retrying::retry_on).map(|RetryOn(rules)| rules);
    }
    let rule = |Entry { key, span, field: value }: Entry<'_>| match key {
        "exit_code" => {
            let exit_codes = exit_codes(&value, 1)?;
            Ok(RetryRule { cause: Cause::ExitCode.into(), exit_codes, ..RetryRule::default() })
        }
        "out_of_memory" => {
            let mut rule = RetryRule { cause: Cause::OutOfMemory.into(), ..RetryRule::default() };
            for Entry { key, span, field: inner } in value.entries()? {
                match key {
                    "mem_factor" => rule.memory_factor_milli = inner.parsed(resources::factor_milli)?,
                    "max" => rule.max_memory_mib = inner.parsed(resources::mib)?,
                    other => return Err(value.unknown(other, &span, &["mem_factor", "max"])),
                }
            }
            if rule.max_memory_mib > 0 && rule.memory_factor_milli == 0 {
                return Err(value.wrong("`max` needs `mem_factor`, the factor by which memory grows"));
            }
            Ok(rule)
        }
        other => Err(field.unknown(other, &span, &["exit_code", "out_of_memory"])),
    };
    field.entries()?.into_iter().map(rule).collect()
}

/// One code or a list of them, from `least` on.
pub fn exit_codes(field: &Field<'_>, least: u32) -> Result<Vec<u32>, Failure> {
    let codes = match field.value.get_ref() {
        DeValue::Array(_) => field.items()?.iter().map(|code| code.whole(least, 255)).collect::<Result<Vec<_>, _>>()?,
        _ => vec![field.whole(least, 255)?],
    };
    match codes.len() {
        0 => Err(field.wrong("there is no exit code; name at least one")),
        1..=MAX_EXIT_CODES => Ok(codes),
        _ => Err(field.wrong(format!("more than {MAX_EXIT_CODES} exit codes"))),
    }
}

/// `"reads.fq" = "s3://..."`: where it will be, and where it comes from; or `{ file_of = 42 }`.
fn staged(entry: &Entry<'_>, folder: &Path) -> Result<StagedInput, Failure> {
    let field = &entry.field;
    let path = field.vars.fill(entry.key).map_err(|problem| field.wrong(problem))?;
    if let Some(job) = former_job(field, "a source such as \"s3://bucket/key\"")? {
        staging::check_path(&path, "the destination").map_err(|problem| field.wrong(problem))?;
        return Ok(StagedInput::Former { job, path });
    }
    let source = field.text()?;
    match staging::staged(&source, &path).map_err(|problem| field.wrong(problem))? {
        StagedInput::Local { file, path } => Ok(StagedInput::Local { file: folder.join(file), path }),
        other => Ok(other),
    }
}

/// A local path, or the number in `{ file_of = 42 }`.
fn local_or_former(field: &Field<'_>, folder: &Path) -> Result<(Option<PathBuf>, Option<u64>), Failure> {
    match former_job(field, "a local path")? {
        Some(job) => Ok((None, Some(job))),
        None => Ok((Some(folder.join(field.text()?)), None)),
    }
}

/// The number in `{ file_of = 42 }`; `None` if the value is not a table. `other` describes its other form.
fn former_job(field: &Field<'_>, other: &str) -> Result<Option<u64>, Failure> {
    let DeValue::Table(_) = field.value.get_ref() else { return Ok(None) };
    let entries = field.entries()?;
    let [Entry { key: "file_of", field: job, .. }] = entries.as_slice() else {
        return Err(field.wrong(format!("write {other}, or `{{ file_of = 42 }}`")));
    };
    job.whole(1, u64::MAX).map(Some)
}

/// `"*.bam" = "s3://..."`, or `{ to = "s3://...", optional = true, stream = true }`, or a list of such.
fn published(entry: &Entry<'_>) -> Result<Vec<Output>, Failure> {
    let glob = entry.field.vars.fill(entry.key).map_err(|problem| entry.field.wrong(problem))?;
    match entry.field.value.get_ref() {
        DeValue::Array(_) => entry.field.items()?.iter().map(|place| published_to(&glob, place)).collect(),
        _ => Ok(vec![published_to(&glob, &entry.field)?]),
    }
}

fn published_to(glob: &str, field: &Field<'_>) -> Result<Output, Failure> {
    let (mut prefix, mut optional, mut stream) = (String::new(), false, false);
    if let DeValue::Table(_) = field.value.get_ref() {
        for Entry { key, span, field: value } in field.entries()? {
            match key {
                "to" => prefix = value.text()?,
                "optional" => optional = value.flag()?,
                "stream" => stream = value.flag()?,
                other => return Err(field.unknown(other, &span, &["to", "optional", "stream"])),
            }
        }
    } else {
        prefix = field.text()?;
    }
    let output = staging::published(glob, &prefix).map_err(|problem| field.wrong(problem))?;
    Ok(Output { optional, stream, ..output })
}
