//! Reads Millgrid's claims about files: the record of a fetch, and tables of rows (`docs/guide/results.md`).

use std::collections::BTreeMap;

use e2e::{text, whole};
use serde_json::Value;

use super::{
    journal::{Files, Parameters},
    model::Job,
};

const NAME: &str = ".millgrid-fetch.json";

/// The content of a fetched directory.
pub struct FetchedDirectory {
    /// All files but the record.
    pub files: Files,
    /// The record's claims about the tasks' files, by path.
    pub claims: BTreeMap<String, Claim>,
    /// The job of each table of rows, by path.
    pub tables: BTreeMap<String, u64>,
}

/// The record's claims about one file.
#[derive(Debug)]
pub struct Claim {
    pub job: u64,
    pub index: u64,
    pub attempt: u64,
    pub revision: Option<u64>,
    pub commit: Option<String>,
    pub parameters: Parameters,
    pub status: String,
    pub is_out_of_date: bool,
    pub reused_from: Option<u64>,
    pub is_overwritten: bool,
}

impl FetchedDirectory {
    pub fn of(mut files: Files) -> Self {
        let record = files.remove(NAME);
        let record: Value = record.map_or(Value::Null, |json| serde_json::from_str(&json).unwrap());

        let mut claims = BTreeMap::new();
        let mut tables = BTreeMap::new();
        for job in items(&record["jobs"]) {
            if let Some(path) = job["table"]["path"].as_str() {
                tables.insert(path.to_owned(), whole(job, "job_id"));
            }
            for task in items(&job["tasks"]) {
                for file in items(&task["files"]) {
                    let path = text(file, "path");
                    let other = claims.insert(path.to_owned(), Claim::of(job, task, file));
                    assert!(other.is_none(), "`{path}` is in the record twice");
                }
            }
        }

        Self {
            files,
            claims,
            tables,
        }
    }
}

impl Claim {
    fn of(job: &Value, task: &Value, file: &Value) -> Self {
        let revision = task["revision"].as_u64();
        let commit = revision.map(|number| {
            let mut revisions = items(&job["revisions"]).iter();
            let code = revisions.find(|code| code["number"] == number);
            let code = code.unwrap_or_else(|| panic!("the record lacks revision {number}: {job}"));
            text(code, "git_commit").to_owned()
        });

        Self {
            job: whole(job, "job_id"),
            index: whole(task, "index"),
            attempt: whole(task, "attempt"),
            revision,
            commit,
            parameters: parameters_of(&task["parameters"], &job["command"]),
            status: text(task, "status").to_owned(),
            is_out_of_date: task["out_of_date"] == true,
            reused_from: task["reused_from"].as_u64(),
            is_overwritten: file["overwritten"] == true,
        }
    }
}

/// The items of an array; none if it is absent.
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// The parameters that Millgrid names for a task: those in its row, or else those in `sh task.sh A B`.
pub fn parameters_of(row: &Value, command: &Value) -> Parameters {
    let number = |value: &Value| {
        let parsed = value.to_string().trim_matches('"').parse::<u64>();
        parsed.unwrap_or_else(|_| panic!("no parameters in {row} or {command}"))
    };

    if row.is_null() {
        return Parameters {
            a: number(&command[2]),
            b: number(&command[3]),
        };
    }
    Parameters {
        a: number(&row["a"]),
        b: number(&row["b"]),
    }
}

/// Checks that a table has the state and the parameters of each of a sweep's tasks.
pub fn check_table(table: &str, job: &Job) {
    let mut lines = table.lines();
    let header = lines.next().unwrap();
    let rows: Vec<BTreeMap<&str, &str>> = lines
        .map(|line| header.split(',').zip(line.split(',')).collect())
        .collect();
    assert_eq!(rows.len(), job.tasks.len(), "{table}");

    for (index, (row, task)) in rows.iter().zip(&job.tasks).enumerate() {
        let found = ["directory", "state", "row.a", "row.b"].map(|name| row[name]);
        let Parameters { a, b } = task.parameters;
        assert_eq!(
            found.join(","),
            format!("{index},{},{a},{b}", task.state),
            "{table}"
        );
    }
}
