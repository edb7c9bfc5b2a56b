//! One `[[job]]`.

use std::path::{Path, PathBuf};

use proto::v1::DependencyCondition;
use serde_json::Value;
use toml::de::DeValue;

use super::{
    document::{Document, Entry, Field, unknown},
    fields,
};
use crate::{
    failure::Failure,
    grammar::{
        array,
        sweep::{self, Axis, Values},
    },
    submission::{
        options::Options,
        script::{self, Script},
    },
};

/// The fields that are allowed only in a job.
pub const OWN: [&str; 6] = ["id", "command", "script", "arguments", "array", "after"];
const ARRAY: [&str; 10] =
    ["range", "lines", "csv", "delimiter", "header_row", "jsonl", "sweep", "zip", "max_running", "rows_of"];

/// Levels of lists and tables in a value of a job file's sweep.
const MAX_NESTING: usize = 100;

/// Options and their field names in a job file. An option precedes any option that is a prefix of it.
const WORDS: [(&str, &str); 35] = [
    ("each-line", "array.lines"),
    ("each-csv", "array.csv"),
    ("delimiter", "array.delimiter"),
    ("header-row", "array.header_row"),
    ("each-jsonl", "array.jsonl"),
    ("sweep", "array.sweep"),
    ("zip", "array.zip"),
    ("array", "array"),
    ("max-running", "max_running"),
    ("max-failures", "max_failures"),
    ("mem-growth", "retry.on"),
    ("mem", "resources.mem"),
    ("retries", "retry.retries"),
    ("at-most-once", "at_most_once"),
    ("checkpoint", "checkpoint"),
    ("requeue-exit", "requeue_exit"),
    ("constraint", "constraints"),
    ("prefer", "prefer"),
    ("chdir", "chdir"),
    ("ship", "ship"),
    ("uv", "uv"),
    ("requirements", "requirements"),
    ("image-secret", "image_secret"),
    ("image-user", "image_user"),
    ("image", "image"),
    ("entrypoint", "entrypoint"),
    ("nodes", "nodes"),
    ("procs", "procs"),
    ("launch", "launch"),
    ("ready-time", "ready_time"),
    ("alt", "alternatives"),
    ("name", "name"),
    ("env", "env"),
    ("in", "inputs"),
    ("out", "outputs"),
];

/// A job of the file, before command-line options are applied.
pub struct Job<'d> {
    /// The job's name within the file.
    pub id: Option<&'d str>,
    /// The job's options.
    pub options: Options,
    /// The script, if the job has one instead of a command.
    pub script: Option<Script>,
    /// The command, or the script's arguments.
    pub command: Vec<String>,
    /// The job's dependencies.
    pub after: Vec<After<'d>>,
    /// The positions of the job's fields in the file.
    pub place: JobTables<'d>,
}

/// A job to wait for, in this file or in the grid.
pub struct After<'d> {
    /// An id or a number.
    pub job: &'d str,
    /// The field that declares the dependency.
    pub field: Field<'d>,
    /// The required outcome of the other job.
    pub condition: DependencyCondition,
    /// The accepted exit codes, for the condition `EXIT_CODE`.
    pub exit_codes: Vec<u32>,
}

/// The positions of the job's fields in the file.
pub struct JobTables<'d> {
    job: Field<'d>,
    /// The job's own entries, then the shared ones.
    entries: Vec<Entry<'d>>,
}

impl JobTables<'_> {
    /// The position of the field that corresponds to an option, and an excerpt that shows it.
    pub fn of(&self, document: Document<'_>, option: &str) -> (String, Vec<String>) {
        let word = WORDS.iter().find(|(known, _)| *known == option).map_or(option, |(_, word)| word);
        let key = word.split('.').next().unwrap_or_default();
        match self.entries.iter().find(|entry| entry.key == key) {
            Some(entry) => {
                let (place, excerpt) = document.show(&entry.field.value.span());
                (format!("{place}: `{word}`"), excerpt)
            }
            None => document.show(&self.job.value.span()),
        }
    }
}

/// Replaces the names of options in a message by the names of the file's fields.
pub fn in_its_words(text: &str) -> String {
    WORDS.iter().fold(text.to_owned(), |text, (option, word)| text.replace(&format!("--{option}"), word))
}

impl<'d> Job<'d> {
    /// Reads a job; its fields override the file's defaults in `options`.
    pub fn read(
        field: &Field<'d>,
        mut options: Options,
        name: Option<&str>,
        shared: Vec<Entry<'d>>,
        folder: &Path,
    ) -> Result<Self, Failure> {
        let (mut id, mut script, mut command, mut arguments, mut after) = (None, None, None, Vec::new(), Vec::new());
        let mut entries = field.entries()?;
        for entry in &entries {
            let value = &entry.field;
            match entry.key {
                "id" => id = Some(checked_id(value)?),
                "command" => command = Some(words(value)?),
                "arguments" => arguments = words(value)?,
                "script" => script = Some(value.clone()),
                "array" => set_array(&mut options, value, folder)?,
                "after" => {
                    for Entry { key, field, .. } in value.entries()? {
                        after.extend(conditions(key, &field)?);
                    }
                }
                key if !fields::set(&mut options, entry, folder)? => {
                    let known = [&OWN[..], &fields::SHARED].concat();
                    return Err(unknown(field.document, &value.name, key, &entry.span, &known));
                }
                _ => {}
            }
        }
        options.name = match (name, id) {
            (Some(name), Some(id)) => Some(format!("{name}/{id}")),
            (name, id) => name.or(id).map(str::to_owned),
        };
        let script = match (&command, script) {
            (Some(_), Some(script)) => {
                return Err(script.wrong("a job has a command or a script; a script's arguments are `arguments`"));
            }
            (None, None) if !entries.iter().any(|entry| entry.key == "image") => {
                return Err(field.wrong("the job has nothing to run; set `command` or `script`"));
            }
            (_, script) => script.map(|field| read_script(&field, id, folder)).transpose()?,
        };
        field.charge(script.as_ref().map_or(0, |script| script.body.len()))?;
        entries.extend(shared);
        let place = JobTables { job: field.clone(), entries };
        Ok(Self { id, options, script, command: command.unwrap_or(arguments), after, place })
    }
}

fn checked_id<'d>(field: &Field<'d>) -> Result<&'d str, Failure> {
    let DeValue::String(id) = field.value.get_ref() else { return Err(field.wrong("not a string; put it in quotes")) };
    let plain = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.');
    if id.is_empty() || !id.chars().all(plain) {
        return Err(field.wrong("an id may contain only ASCII letters, digits, `-`, `_` and `.`"));
    }
    if id == "last" || id.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(field.wrong("`last` and numbers refer to submitted jobs; choose another id"));
    }
    Ok(id.as_ref())
}

/// A command, word by word.
fn words(field: &Field<'_>) -> Result<Vec<String>, Failure> {
    if let DeValue::String(text) = field.value.get_ref() {
        let split = shlex::split(text).unwrap_or_else(|| vec![text.to_string()]);
        let written: Vec<String> = split.iter().map(|word| Value::String(word.clone()).to_string()).collect();
        return Err(field
            .wrong("a string instead of a list")
            .hint(format!("write its words: [{}]", written.join(", "))));
    }
    let words = field.items()?.iter().map(Field::word).collect::<Result<Vec<_>, _>>()?;
    if field.name.ends_with("command") && words.first().is_none_or(String::is_empty) {
        return Err(field.wrong("it is empty; name a program"));
    }
    Ok(words)
}

/// Reads a script: inline text, which is sent as it is, or `{ file = "job.sh" }`.
fn read_script(field: &Field<'_>, id: Option<&str>, folder: &Path) -> Result<Script, Failure> {
    let in_place = |failure: Failure| failure.in_file(|_| field.place(), str::to_owned);
    match field.value.get_ref() {
        DeValue::String(text) => {
            script::of_text(id.unwrap_or("script").to_owned(), text.as_bytes().to_vec()).map_err(in_place)
        }
        _ => {
            let mut path = None;
            for Entry { key, span, field: value } in field.entries()? {
                match key {
                    "file" => path = Some(folder.join(value.text()?)),
                    other => return Err(field.unknown(other, &span, &["file"])),
                }
            }
            let path = path.ok_or_else(|| field.wrong("it is empty; give its text, or `{ file = \"job.sh\" }`"))?;
            script::read(&path.to_string_lossy()).map_err(in_place)
        }
    }
}

/// `"success"`, `{ exit_code = [3] }`, or a list of such.
fn conditions<'d>(job: &'d str, field: &Field<'d>) -> Result<Vec<After<'d>>, Failure> {
    let after = |condition, exit_codes| After { job, field: field.clone(), condition, exit_codes };
    let word = match field.value.get_ref() {
        DeValue::Array(_) => {
            let all = field.items()?.iter().map(|item| conditions(job, item)).collect::<Result<Vec<_>, _>>()?;
            return Ok(all.into_iter().flatten().collect());
        }
        DeValue::Table(_) => {
            let mut codes = Vec::new();
            for Entry { key, span, field: value } in field.entries()? {
                match key {
                    "exit_code" => codes = fields::exit_codes(&value, 0)?,
                    other => return Err(field.unknown(other, &span, &["exit_code"])),
                }
            }
            if !codes.is_empty() {
                return Ok(vec![after(DependencyCondition::ExitCode, codes)]);
            }
            String::new()
        }
        _ => field.text()?,
    };
    let condition = match word.as_str() {
        "success" => DependencyCondition::Success,
        "any" => DependencyCondition::Any,
        "failed" => DependencyCondition::Failure,
        "element" => DependencyCondition::Element,
        _ => {
            let known = "expected one of \"success\", \"any\", \"failed\", \"element\" and { exit_code = [3] }";
            return Err(field.wrong(format!("unknown dependency condition; {known}")));
        }
    };
    Ok(vec![after(condition, Vec::new())])
}

/// Ranges as `--array` has them, or a table that says where rows come from.
fn set_array(options: &mut Options, field: &Field<'_>, folder: &Path) -> Result<(), Failure> {
    let sweeping = &mut options.sweeping;
    if !matches!(field.value.get_ref(), DeValue::Table(_)) {
        options.array = Some(field.parsed(array::parse)?);
        return Ok(());
    }
    for Entry { key, span, field: value } in field.entries()? {
        match key {
            "range" => options.array = Some(value.parsed(array::parse)?),
            "lines" => options.each_line = Some(file(&value, folder)?),
            "csv" => sweeping.each_csv = Some(file(&value, folder)?),
            "delimiter" => sweeping.delimiter = Some(value.parsed(crate::local::sheet::delimiter)?),
            "header_row" => sweeping.header_row = Some(value.whole(1, crate::local::sheet::MAX_HEADER_ROW)?),
            "jsonl" => sweeping.each_jsonl = Some(file(&value, folder)?),
            "sweep" => sweeping.sweep = value.entries()?.iter().map(axis).collect::<Result<_, _>>()?,
            "zip" => sweeping.zip = value.flag()?,
            "max_running" => options.max_running = Some(value.whole(1, u32::MAX)?),
            "rows_of" => sweeping.rows_of = Some(value.whole(1, u64::MAX)?),
            other => return Err(field.unknown(other, &span, &ARRAY)),
        }
    }
    if options.array.is_none() && !sweeping.is_given() && options.each_line.is_none() {
        return Err(field.wrong("the array has no tasks; set one of range, lines, csv, jsonl and sweep"));
    }
    Ok(())
}

fn file(field: &Field<'_>, folder: &Path) -> Result<PathBuf, Failure> {
    let name = field.text()?;
    Ok(if name == "-" { PathBuf::from(name) } else { folder.join(name) })
}

/// `lr = [0.1, 0.01]`, or a text such as `--sweep` has behind the sign.
fn axis(entry: &Entry<'_>) -> Result<Axis, Failure> {
    let field = &entry.field;
    sweep::check_name(entry.key).map_err(|problem| field.wrong(problem))?;
    let values = match field.value.get_ref() {
        DeValue::Array(_) => {
            let values = field.items()?.iter().map(|item| json(item, 0)).collect::<Result<Vec<String>, Failure>>()?;
            sweep::listed(values).map_err(|problem| field.wrong(problem))?
        }
        DeValue::String(_) => field.parsed(sweep::values_of)?,
        _ => Values::List(vec![json(field, 0)?]),
    };
    Ok(Axis { name: entry.key.to_owned(), values })
}

/// The same value in JSON, with numbers as they are written; it is inside `depth` lists and tables.
fn json(field: &Field<'_>, depth: usize) -> Result<String, Failure> {
    if depth > MAX_NESTING {
        return Err(field.wrong(format!("the value is nested more than {MAX_NESTING} levels deep")));
    }
    let json = |field: &Field<'_>| json(field, depth + 1);
    Ok(match field.value.get_ref() {
        DeValue::Boolean(value) => value.to_string(),
        DeValue::Integer(_) | DeValue::Float(_) => {
            let word = field.word()?;
            word.parse::<Value>().map_err(|_| field.wrong("JSON has no such number; put it in quotes"))?;
            word
        }
        DeValue::Array(_) => format!("[{}]", field.items()?.iter().map(json).collect::<Result<Vec<_>, _>>()?.join(",")),
        DeValue::Table(_) => {
            let member = |entry: Entry<'_>| Ok(format!("{}:{}", Value::from(entry.key), json(&entry.field)?));
            format!("{{{}}}", field.entries()?.into_iter().map(member).collect::<Result<Vec<_>, Failure>>()?.join(","))
        }
        DeValue::String(_) | DeValue::Datetime(_) => Value::String(field.word()?).to_string(),
    })
}
