//! The sources of rows, and the options that select them.

use std::path::{Path, PathBuf};

use clap::builder::FalseyValueParser;

use crate::{
    failure::Failure,
    grammar::sweep::{self, Axis},
    local::sheet::{self, FormatOptions},
};

/// Options that make a task of each row, beside `--each-line`.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SweepOptions {
    /// Run a task for each row of a CSV, TSV or Excel table with a header, as {COLUMN} or {row.COLUMN}; - is stdin
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_EACH_CSV",
        hide_env = true,
        value_name = "FILE",
        help_heading = "Arrays and sweeps"
    )]
    pub each_csv: Option<PathBuf>,
    /// The delimiter of the --each-csv table: tab, comma, semicolon, space or a character [default: detected]
    #[arg(long, env = "MILLGRID_SUBMIT_DELIMITER", hide_env = true, value_parser = sheet::delimiter, value_name = "CHAR", help_heading = "Arrays and sweeps")]
    pub delimiter: Option<u8>,
    /// The line of the --each-csv table that names its columns [default: detected]
    #[arg(long, env = "MILLGRID_SUBMIT_HEADER_ROW", hide_env = true, value_parser = clap::value_parser!(u64).range(1..=sheet::MAX_HEADER_ROW), value_name = "N", help_heading = "Arrays and sweeps")]
    pub header_row: Option<u64>,
    /// Run a task for each object of a JSON Lines file, as {KEY} or {row.KEY}; - is stdin
    #[arg(
        long,
        env = "MILLGRID_SUBMIT_EACH_JSONL",
        hide_env = true,
        value_name = "FILE",
        help_heading = "Arrays and sweeps"
    )]
    pub each_jsonl: Option<PathBuf>,
    /// Run a task for each value of {NAME}: a,b,c, 0..9, 0..1:0.1 or a JSON list; if repeated, for each combination
    #[arg(long, env = "MILLGRID_SUBMIT_SWEEP", hide_env = true, value_parser = sweep::axis, value_name = "NAME=VALUES", help_heading = "Arrays and sweeps")]
    pub sweep: Vec<Axis>,
    /// Pair the values of several --sweep options by position, instead of combining them
    #[arg(long, env = "MILLGRID_SUBMIT_ZIP", hide_env = true, value_parser = FalseyValueParser::new(), action = clap::ArgAction::SetTrue, help_heading = "Arrays and sweeps")]
    pub zip: bool,
    /// Only in job files: the rows of a job of before.
    #[arg(skip)]
    pub rows_of: Option<u64>,
}

impl SweepOptions {
    /// These options, with the form of the table as `above` describes it, where it does.
    pub fn with_form_of(self, above: &Self) -> Self {
        Self { delimiter: above.delimiter.or(self.delimiter), header_row: above.header_row.or(self.header_row), ..self }
    }

    /// Whether any of these options names a source of rows.
    pub fn is_given(&self) -> bool {
        self.each_csv.is_some() || self.each_jsonl.is_some() || !self.sweep.is_empty() || self.rows_of.is_some()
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
    /// The source that the options name, if any. `array` says whether `--array` was given.
    pub fn of(array: bool, each_line: Option<PathBuf>, given: SweepOptions) -> Result<Option<Self>, Failure> {
        let SweepOptions { each_csv, delimiter, header_row, each_jsonl, sweep, zip, rows_of } = given;
        let form = FormatOptions { delimiter, header_row };
        if form != FormatOptions::default() && each_csv.is_none() {
            let option = if delimiter.is_some() { "delimiter" } else { "header-row" };
            return Err(
                Failure::usage(option, "it describes a table, and there is none").hint("name one with `--each-csv`")
            );
        }
        if zip && sweep.len() < 2 {
            return Err(Failure::usage("zip", "it pairs the values of several `--sweep`")
                .hint("give at least two, e.g. `--sweep a=1,2 --sweep b=3,4 --zip`"));
        }
        let sweep = (!sweep.is_empty()).then_some(Self::Sweep { axes: sweep, zip });
        let files =
            [each_line.map(Self::Lines), each_csv.map(|file| Self::Csv(file, form)), each_jsonl.map(Self::Jsonl)];
        let mut all: Vec<Self> = files.into_iter().chain([sweep, rows_of.map(Self::Former)]).flatten().collect();
        let mut options: Vec<&str> = all.iter().map(Self::option).collect();
        if array {
            options.insert(0, "array");
        }
        if let [one, other, ..] = options.as_slice() {
            return Err(Failure::usage(one, format!("`--{one}` and `--{other}` can't be used together"))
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

    /// Whether the rows come from stdin.
    pub fn is_stdin(&self) -> bool {
        match self {
            Self::Lines(file) | Self::Csv(file, _) | Self::Jsonl(file) => file == Path::new("-"),
            Self::Sweep { .. } | Self::Former(_) => false,
        }
    }
}
