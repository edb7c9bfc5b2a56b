//! A job as a file that submits the same job again: `millgrid job export`.

use proto::v1::JobSpec;
use serde::Serialize;
use toml_edit::{Value, ser::ValueSerializer};

use super::{
    SCHEMA,
    format::{After, JobTable, ScriptSource},
};
use crate::{
    failure::Failure,
    grammar::array::Array,
    submission::options::{
        ArrayOptions, Options,
        scalars::{Verbatim, Word},
    },
};

/// Writes the file of a job. Its rows and local files aren't written out: they are named by the job's number.
pub fn write(id: u64, spec: &JobSpec) -> Result<String, Failure> {
    let cannot = |what: &str| {
        Failure::conflict(format!("job {id} can't be written as a file: {what}"))
            .hint("`millgrid show JOB -o json` has its spec, and `millgrid retry JOB` runs it again")
    };
    if spec.fork_server.is_some() || spec.answers {
        return Err(cannot("it runs functions of a Python program").hint("run that program again"));
    }
    let script = std::str::from_utf8(&spec.script).map_err(|_| cannot("its script is not UTF-8 text"))?;
    let words = Some(spec.command.iter().cloned().map(Word).collect());
    let (command, arguments) = if script.is_empty() { (words, None) } else { (None, words) };
    let job = JobTable {
        id: None,
        command,
        script: (!script.is_empty()).then(|| ScriptSource::Text(Verbatim(script.to_owned()))),
        arguments,
        array: spec.array.clone().map(|array| match array.rows {
            Some(_) => ArrayOptions { rows_of: Some(id), ..ArrayOptions::default() },
            None => ArrayOptions {
                array: Some(Array { ranges: array.ranges, max_running: None }),
                ..ArrayOptions::default()
            },
        }),
        after: Vec::from_iter(spec.after.iter().map(|after| After {
            job: after.job_id.to_string(),
            condition: after.condition(),
            exit_codes: after.exit_codes.clone(),
        })),
        shared: Options::of_job(id, spec),
    };
    let mut job = job.serialize(ValueSerializer::new()).map_err(|error| cannot(&error.to_string()))?;
    prune(&mut job);
    let origin = match spec.script_path.as_str() {
        "" => String::new(),
        path => {
            format!("# `script` was made from {path:?}. To run a changed one, replace it with `script.file = PATH`.\n")
        }
    };
    Ok(format!("schema = \"{SCHEMA}\"\nname = {}\n\n[[job]]\n{origin}{}", Value::from(&spec.name), lines(&job)))
}

/// Removes the keys that are false or empty, and returns whether anything is left.
fn prune(value: &mut Value) -> bool {
    match value {
        Value::InlineTable(table) => {
            table.retain(|_, value| prune(value));
            !table.is_empty()
        }
        Value::Array(list) => list.iter_mut().map(prune).filter(|is_left| *is_left).count() > 0,
        other => other.as_bool() != Some(false),
    }
}

fn lines(table: &Value) -> String {
    let line = |(key, value)| if key == "shared" { lines(value) } else { format!("{key} = {value}\n") };
    table.as_inline_table().into_iter().flatten().map(line).collect()
}
