//! Job files: `millgrid submit -f job.toml`.
//!
//! A file becomes the options, scripts and commands that a command line would have, and those become jobs: there is one
//! set of rules for both.

mod document;
pub mod export;
mod fields;
mod flow;
mod job;
mod schedule;
mod vars;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use proto::v1::submit_jobs_request::Edge;
use toml::de::{DeTable, DeValue};

pub use self::schedule::ScheduleTable;
use self::{
    document::{Document, Entry, Field, entries, unknown},
    vars::Vars,
};
use super::{
    build::{self, PreparedJob},
    chunks::Chunks,
    options::Options,
};
use crate::{failure::Failure, grammar::Malformed};

/// The JSON Schema of job files.
pub const JSON_SCHEMA: &str = include_str!("job_file/schema.json");
/// The version of the file format, which a job file declares.
const SCHEMA: &str = "millgrid/v1";
/// Bytes of a job file.
const MAX_BYTES: usize = 64 << 20;
/// Jobs of one submit.
const MAX_JOBS: usize = proto::limits::JOBS_IN_A_SUBMIT;
/// Bytes of all jobs of one submit, as a coordinator allows them.
const MAX_SUBMIT_BYTES: usize = 16 << 20;

/// Options that read a job file.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobFileArgs {
    /// Submit the jobs of a job file (- is stdin); command-line options override the file
    #[arg(short, long, env = "MILLGRID_SUBMIT_FILE", hide_env = true, value_name = "JOB.toml")]
    pub file: Option<PathBuf>,
    /// Set or override a variable of the job file; may be repeated
    #[arg(long, env = "MILLGRID_SUBMIT_SET", hide_env = true, value_parser = variable, value_name = "NAME=VALUE")]
    pub set: Vec<(String, String)>,
}

fn variable(text: &str) -> Result<(String, String), Malformed> {
    let (name, value) = text.split_once('=').ok_or_else(|| Malformed::new("not `NAME=VALUE`, e.g. `lr=0.3`"))?;
    crate::grammar::sweep::check_name(name)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Jobs that are submitted together.
#[derive(Debug)]
pub struct Flow {
    /// The jobs in dependency order: each follows the jobs that it waits for. The first has the chunks of all.
    pub jobs: Vec<PreparedJob>,
    /// The dependencies, by positions in `jobs`.
    pub edges: Vec<Edge>,
    /// For each job of the file, its position in `jobs`.
    pub positions: Vec<usize>,
    /// The name of this request, if the file has one.
    pub request_id: Option<String>,
    /// The file's `[schedule]`, if it has one.
    pub schedule: Option<ScheduleTable>,
}

/// Reads a file, `-` being stdin. `above` are options of the command line, `queue` is the configuration's.
pub fn read(path: &Path, set: &[(String, String)], above: &Options, queue: Option<&str>) -> Result<Flow, Failure> {
    let name = crate::local::text::name(path);
    let text = crate::local::text::read_bounded(path, MAX_BYTES)
        .map_err(|error| Failure::file("read the job file", path, &error))?;
    if text.len() > MAX_BYTES {
        return Err(Failure::usage("", format!("{name}: more than 64 MiB")).hint("split it into several files"));
    }
    let text = String::from_utf8(text)
        .map_err(|_| Failure::usage("", format!("{name}: it is not UTF-8 text")).hint("save it as UTF-8"))?;
    let folder = path.parent().unwrap_or(Path::new(""));
    of_text(Document { name: &name, text: &text }, folder, set, above, queue)
}

fn of_text(
    document: Document<'_>,
    folder: &Path,
    set: &[(String, String)],
    above: &Options,
    queue: Option<&str>,
) -> Result<Flow, Failure> {
    let parsed = document.parse()?;
    let vars = variables(document, parsed.get_ref(), set)?;
    let mut top = Top::read(document, parsed.get_ref(), &vars, folder, above)?;
    if top.jobs.is_empty() {
        return Err(Failure::usage("", format!("{}: there is no job", document.name))
            .hint("add a `[[job]]` table with a command: `command = [\"echo\", \"hello\"]`"));
    }
    let (order, edges) = flow::order(document, &mut top.jobs)?;
    let mut positions = vec![0; top.jobs.len()];
    order.iter().enumerate().for_each(|(position, job)| positions[*job] = position);
    let mut jobs: Vec<Option<PreparedJob>> = Vec::with_capacity(top.jobs.len());
    let (mut chunks, mut bytes) = (Chunks::default(), 0);
    let scheduled = above.scheduled || top.schedule.is_some();
    for job in top.jobs {
        let (place, above) = (job.place, Options { name: None, scheduled, ..above.clone() });
        let built = build::assemble(above.over(job.options), job.script, job.command, queue);
        let mut built =
            built.map_err(|failure| failure.in_file(|option| place.of(document, option), job::in_its_words))?;
        built.notes.extend(vars.hidden_columns(&built));
        bytes += built.spec.encoded_len();
        if bytes > MAX_SUBMIT_BYTES {
            let most = MAX_SUBMIT_BYTES >> 20;
            return Err(Failure::usage("", format!("{}: the jobs take more than {most} MiB together", document.name))
                .hint("split the file, or pass a long script as an input, which is stored once"));
        }
        let rows = vars.charge(built.first_rows.iter().map(String::len).sum());
        rows.map_err(|problem| Failure::usage("", format!("{}: {problem}", document.name)))?;
        // Jobs often share files, which are then kept and uploaded once.
        chunks.append(std::mem::take(&mut built.chunks))?;
        jobs.push(Some(built));
    }
    for (name, _) in set {
        if !vars.was_used(name) && !top.declared.contains(name) {
            let known: Vec<String> =
                vars.names().filter(|known| known != name).map(|name| format!("`{name}`")).collect();
            let known = if known.is_empty() {
                "it has no variables".to_owned()
            } else {
                format!("there are {}", known.join(", "))
            };
            return Err(Failure::usage("set", format!("nothing in {} is called `{{{name}}}`; {known}", document.name))
                .hint("use it as a placeholder in the file, or leave this `--set` out"));
        }
    }
    let mut jobs: Vec<PreparedJob> = order.into_iter().filter_map(|job| jobs[job].take()).collect();
    jobs[0].chunks = chunks;
    Ok(Flow { jobs, edges, positions, request_id: top.request_id, schedule: top.schedule })
}

/// The file's `vars`, overridden by `--set`.
fn variables(document: Document<'_>, table: &DeTable<'_>, set: &[(String, String)]) -> Result<Vars, Failure> {
    let (mut vars, none) = (Vars::default(), Vars::default());
    for entry in entries(table, document, "", &none).iter().filter(|entry| entry.key == "vars") {
        for Entry { key, field, .. } in entry.field.entries()? {
            crate::grammar::sweep::check_name(key).map_err(|problem| field.wrong(problem))?;
            vars.set(key, field.word()?);
        }
    }
    set.iter().for_each(|(name, value)| vars.set(name, value.clone()));
    Ok(vars)
}

/// The top-level settings of a file, and its jobs.
struct Top<'d> {
    jobs: Vec<job::Job<'d>>,
    declared: Vec<String>,
    schedule: Option<ScheduleTable>,
    request_id: Option<String>,
}

impl<'d> Top<'d> {
    fn read(
        document: Document<'d>,
        table: &'d DeTable<'d>,
        vars: &'d Vars,
        folder: &Path,
        above: &Options,
    ) -> Result<Self, Failure> {
        const OWN: [&str; 7] = ["schema", "name", "vars", "request_id", "schedule", "defaults", "job"];
        let (mut name, mut request_id, mut declared) = (above.name.clone(), None, Vec::new());
        let (mut shared, mut defaults, mut jobs) = (Options::default(), None, Vec::new());
        let mut schedule = None;
        let all = entries(table, document, "", vars);
        // Each job gets a copy of the shared fields.
        let mut shared_bytes = 0;
        let mut share = |entry: &Entry<'d>| {
            let before = vars.expanded_bytes();
            let is_known = fields::set(&mut shared, entry, folder);
            shared_bytes += vars.expanded_bytes() - before;
            is_known
        };
        for entry in &all {
            let field = &entry.field;
            match entry.key {
                "schema" if field.text()? != SCHEMA => {
                    return Err(field.wrong(format!("this release reads \"{SCHEMA}\"")));
                }
                "schema" => {}
                "name" => name = name.or(Some(field.text()?)),
                "vars" => declared = field.entries()?.into_iter().map(|entry| entry.key.to_owned()).collect(),
                "request_id" => request_id = Some(field.text()?),
                "schedule" => schedule = Some(ScheduleTable::read(field)?),
                "defaults" => defaults = Some(field.clone()),
                "job" => match field.value.get_ref() {
                    DeValue::Array(all) if all.len() > MAX_JOBS => {
                        let message = format!("{}: {} jobs, {MAX_JOBS} at most", document.name, all.len());
                        return Err(Failure::usage("", message)
                            .hint("use one job with `array = ...` for jobs that differ only in their values"));
                    }
                    DeValue::Array(_) => jobs = field.items()?,
                    _ => {
                        return Err(field.wrong("not a list of jobs; begin each with `[[job]]`, in double brackets"));
                    }
                },
                key if job::OWN.contains(&key) => {
                    return Err(field.wrong("this field belongs to a job; put it below a line `[[job]]`"));
                }
                key if !share(entry)? => {
                    let known = [&OWN[..], &fields::SHARED].concat();
                    return Err(unknown(document, key, key, &entry.span, &known));
                }
                _ => {}
            }
        }
        let defaults = defaults.map_or(Ok(Vec::new()), |field: Field<'_>| field.entries())?;
        for entry in &defaults {
            if !share(entry)? {
                return Err(unknown(document, &entry.field.name, entry.key, &entry.span, &fields::SHARED));
            }
        }
        let read = |field: &Field<'d>| {
            field.charge(shared_bytes)?;
            let shared_places = all.iter().chain(&defaults).cloned().collect();
            job::Job::read(field, shared.clone(), name.as_deref(), shared_places, folder)
        };
        let schedule = schedule.map(|table| ScheduleTable { name: table.name.or_else(|| name.clone()), ..table });
        Ok(Self { jobs: jobs.iter().map(read).collect::<Result<_, _>>()?, declared, schedule, request_id })
    }
}
