//! The row that an attempt really ran with, after a retry has changed a variable that came from a column.
//!
//! `python/src/millgrid/_fetch/parameters.py` has the same rules.

use std::collections::BTreeSet;

use proto::{
    task_id, template,
    v1::{Job, JobSpec, Revision},
};
use serde_json::{Value, value::RawValue};

use super::{Row, members};

/// The placeholders that hide a column of the same name.
const BUILT_IN: [&str; 4] = ["index", "job", "attempt", task_id::PLACEHOLDER];

/// The row of task `index` under a revision of its job, given the row as it was submitted.
///
/// A column whose only use was as the whole value of a changed variable gets that variable's value. Any other changed
/// variable that had used a column is added as the column `env.NAME`.
pub fn as_run(job: &Job, revision: u32, index: u64, submitted: &str) -> String {
    revise(job, revision, index, submitted).unwrap_or_else(|| submitted.to_owned())
}

/// `None` if nothing changes.
fn revise(job: &Job, number: u32, index: u64, submitted: &str) -> Option<String> {
    let spec = job.spec.as_deref()?;
    let newest = job.revisions.last()?;
    let revision = job.revisions.iter().find(|one| one.number == number)?;
    let row = Row::parse(submitted).ok()?;

    let mut values = Vec::new();
    for (name, value) in members(submitted).ok()? {
        values.push((name, value.get().to_owned()));
    }

    let mut replaced = BTreeSet::new();
    let mut is_extended = false;
    for (variable, shown) in &revision.env {
        let earlier = job.revisions.iter().filter(|one| one.number < number);
        let mut earlier_texts = earlier.filter_map(|one| one.env.get(variable));
        let former = earlier_texts.find(|text| !columns_in(text, &row).is_empty());
        let Some(former) = former.filter(|former| *former != shown) else {
            continue;
        };

        // A revision shows only the start of a long value.
        let whole = spec.env.get(variable).filter(|_| number == newest.number);
        let value = expand(whole.unwrap_or(shown), &row, index);

        let column = whole_column(former, &row).filter(|column| {
            let mut texts = other_texts(spec, revision, newest, variable);
            !texts.any(|text| columns_in(text, &row).contains(column))
        });
        let member = column
            .filter(|column| replaced.insert(*column))
            .and_then(|column| values.iter().rposition(|(name, _)| name == column));

        if let Some(position) = member {
            values[position].1 = json_like(&values[position].1, value);
        } else {
            values.push((format!("env.{variable}"), Value::String(value).to_string()));
            is_extended = true;
        }
    }

    if replaced.is_empty() && !is_extended {
        return None;
    }
    if row.is_line && !is_extended {
        return values.pop().map(|(_, line)| line);
    }
    let members = values
        .into_iter()
        .map(|(name, value)| format!("{}:{value}", Value::String(name)));
    Some(format!("{{{}}}", Vec::from_iter(members).join(",")))
}

/// The row's columns that a text has placeholders for.
fn columns_in<'t>(text: &'t str, row: &Row) -> Vec<&'t str> {
    let placeholders = template::placeholders(text).into_iter();
    placeholders
        .filter(|name| !BUILT_IN.contains(name) && row.get(name).is_some())
        .map(|name| name.strip_prefix("row.").unwrap_or(name))
        .collect()
}

/// The column whose placeholder is the whole text.
fn whole_column<'t>(text: &'t str, row: &Row) -> Option<&'t str> {
    let [placeholder] = template::placeholders(text)[..] else {
        return None;
    };

    let is_whole = text.len() == placeholder.len() + "{}".len();
    columns_in(text, row).pop().filter(|_| is_whole)
}

/// The texts, apart from one variable, through which a task of a revision gets values.
fn other_texts<'j>(
    spec: &'j JobSpec,
    revision: &'j Revision,
    newest: &'j Revision,
    variable: &'j str,
) -> impl Iterator<Item = &'j String> {
    let never_changed = spec
        .env
        .iter()
        .filter(move |(name, _)| !newest.env.contains_key(*name));
    let variables = never_changed
        .chain(&revision.env)
        .filter(move |(name, _)| *name != variable)
        .map(|(_, text)| text);
    let sources = spec.inputs.iter().map(|input| &input.source);

    spec.command.iter().chain(sources).chain(variables)
}

/// A variable's value for one task. Placeholders that differ between its attempts stay as they are.
fn expand(text: &str, row: &Row, index: u64) -> String {
    let value = |name: &str| match row.get(name) {
        _ if name == "index" => Some(index.to_string()),
        Some(value) if !BUILT_IN.contains(&name) => Some(value.to_owned()),
        _ => Some(format!("{{{name}}}")),
    };
    template::expand(text, value).unwrap_or_default()
}

/// A value as JSON: a number if it can be one and replaces one, and otherwise a string.
fn json_like(former: &str, value: String) -> String {
    let is_number = |json: &str| {
        let has_start = json.starts_with(|first: char| first == '-' || first.is_ascii_digit());
        has_start && serde_json::from_str::<&RawValue>(json).is_ok_and(|raw| raw.get() == json)
    };

    if is_number(former) && is_number(&value) {
        value
    } else {
        Value::String(value).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_values_of_its_revision() {
        for case in include_str!("revised.tsv").lines().skip(1) {
            let [argument, former, new, submitted, expected] = Vec::from_iter(case.split('\t'))[..]
            else {
                panic!("not five cells: {case}");
            };
            let revision = |number, text: &str| Revision {
                number,
                env: [("V".to_owned(), text.to_owned())].into(),
                ..Revision::default()
            };
            let spec = JobSpec {
                command: vec![argument.to_owned()],
                env: revision(1, new).env,
                ..JobSpec::default()
            };
            let job = Job {
                spec: Some(Box::new(spec)),
                revisions: vec![revision(0, former), revision(1, new)],
                ..Job::default()
            };

            assert_eq!(as_run(&job, 0, 7, submitted), submitted, "{case}");
            assert_eq!(as_run(&job, 1, 7, submitted), expected, "{case}");
        }
    }
}
