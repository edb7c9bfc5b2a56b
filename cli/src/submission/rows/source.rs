//! The sources of rows, and the options that select them.

use std::path::PathBuf;

use crate::{
    failure::Failure, grammar::sweep::Axis, local::sheet::FormatOptions,
    submission::options::ArrayOptions,
};

impl ArrayOptions {
    /// Whether the options ask for an array of tasks.
    pub fn is_array(&self) -> bool {
        self.array.is_some()
            || self.files().next().is_some()
            || !self.sweep.is_empty()
            || self.rows_of.is_some()
    }

    /// Whether the rows come from stdin.
    pub fn reads_stdin(&self) -> bool {
        self.files().any(|file| file.as_os_str() == "-")
    }

    fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.each_line, &self.each_csv, &self.each_jsonl]
            .into_iter()
            .flatten()
    }
}

/// A source of rows, with one task for each row.
#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    /// `--each-line`.
    Lines(PathBuf),
    /// `--each-csv`.
    Csv(PathBuf, FormatOptions),
    /// `--each-jsonl`.
    Jsonl(PathBuf),
    /// `--sweep`.
    Sweep {
        /// The parameters; the first varies slowest.
        axes: Vec<Axis>,
        /// Pairs instead of combinations.
        zip: bool,
    },
    /// The rows of an earlier job, which the grid already has.
    Former(u64),
}

impl Source {
    /// The source that the options name, if any.
    pub fn of(given: ArrayOptions) -> Result<Option<Self>, Failure> {
        let ArrayOptions {
            array,
            each_line,
            each_csv,
            delimiter,
            header_row,
            each_jsonl,
            sweep,
            zip,
            rows_of,
            ..
        } = given;
        let form = FormatOptions {
            delimiter,
            header_row,
        };
        if form != FormatOptions::default() && each_csv.is_none() {
            let option = if delimiter.is_some() {
                "delimiter"
            } else {
                "header-row"
            };
            return Err(
                Failure::usage(option, "it describes a table, and there is none")
                    .hint("name one with `--each-csv`"),
            );
        }
        if zip && sweep.len() < 2 {
            return Err(
                Failure::usage("zip", "it pairs the values of several `--sweep`")
                    .hint("give at least two, e.g. `--sweep a=1,2 --sweep b=3,4 --zip`"),
            );
        }
        let sweep = (!sweep.is_empty()).then_some(Self::Sweep { axes: sweep, zip });
        let files = [
            each_line.map(Self::Lines),
            each_csv.map(|file| Self::Csv(file, form)),
            each_jsonl.map(Self::Jsonl),
        ];
        let mut all: Vec<Self> = files
            .into_iter()
            .chain([sweep, rows_of.map(Self::Former)])
            .flatten()
            .collect();
        let mut options: Vec<&str> = all.iter().map(Self::option).collect();
        if array.is_some() {
            options.insert(0, "array");
        }
        if let [one, other, ..] = options.as_slice() {
            return Err(Failure::usage(
                one,
                format!("`--{one}` and `--{other}` can't be used together"),
            )
            .hint("use only one of them"));
        }
        Ok(all.pop())
    }

    /// The option's name without its dashes.
    pub fn option(&self) -> &'static str {
        match self {
            Self::Lines(_) => "each-line",
            Self::Csv(..) => "each-csv",
            Self::Jsonl(_) => "each-jsonl",
            Self::Sweep { .. } => "sweep",
            Self::Former(_) => "array",
        }
    }
}
