//! Translates the options of `sbatch`, `srun` and `#SBATCH` lines that say what a job needs and when it runs.

use cli_base::{
    failure::Failure,
    grammar::{
        Malformed, array,
        slurm::{self, After},
    },
};
use proto::{
    limits::{LABEL_BYTES, PRIORITY},
    template,
};

use super::{placement::Placement, shape::Shape};
use crate::{
    options::{ArrayOptions, Options},
    sbatch::getopt::ParsedArgs,
};

/// Partitions of one job. Each costs a call to the grid.
const MAX_PARTITIONS: usize = 1_000;

/// An option whose value can't be read or can't be met.
#[derive(Debug)]
pub struct OptionError {
    /// The option's long name.
    pub option: &'static str,
    /// The cause, and the way out.
    pub problem: Malformed,
}

impl OptionError {
    /// The error in the words of Slurm's commands.
    pub fn into_failure(self) -> Failure {
        Failure::usage(
            "",
            format!("Invalid --{} specification: {}", self.option, self.problem),
        )
    }
}

/// A job as Slurm's options describe it.
#[derive(Debug, Default)]
pub struct Request {
    /// The equivalent Millgrid options.
    pub options: Options,
    /// The processes, and what each needs.
    pub shape: Shape,
    /// The settings that only the grid can resolve.
    pub placement: Placement,
}

impl Request {
    /// Takes every option that it knows out of `given`.
    pub fn take(given: &mut ParsedArgs) -> Result<Self, OptionError> {
        let mut options = Options {
            name: given
                .take("job-name")
                .map(|name| template::literal(&name).into_owned()),
            tasks: ArrayOptions {
                array: read(given, "array", |text| {
                    array::parse(without_brackets(text).as_str())
                })?,
                ..ArrayOptions::default()
            },
            time: read(given, "time", slurm::time_limit)?.flatten(),
            priority: priority(given)?,
            at: read(given, "begin", slurm::begin)?.flatten(),
            hold: given.flag("hold"),
            // A job with `--no-requeue` never starts twice, even if its machine is lost.
            at_most_once: given.flag("no-requeue"),
            ..Options::default()
        };
        for (name, rest) in [
            ("account", "account (the part that is too long for a label)"),
            ("comment", "comment (the part that is too long for a label)"),
            ("wckey", "wckey (the part that is too long for a label)"),
        ] {
            let value = given.take(name).unwrap_or_default();
            options.label.extend(slurm::label(name, &value));
            if value.len() > LABEL_BYTES {
                given.decline(rest);
            }
        }
        options.constraint = read_list(given, "constraint", slurm::constraints)?;
        options.prefer = read_list(given, "prefer", slurm::constraints)?;
        options.license = read_list(given, "licenses", slurm::licenses)?;
        let dependencies = read_list(given, "dependency", slurm::dependencies)?;
        let of = |kind| {
            dependencies
                .jobs
                .iter()
                .filter(|(one, _)| *one == kind)
                .map(|(_, job)| *job)
                .collect()
        };
        (options.after, options.after_any) = (of(After::Success), of(After::Any));
        (options.after_unsuccessful, options.after_element) =
            (of(After::Failure), of(After::Element));
        let mut placement = Placement {
            partitions: read_list(given, "partition", partitions)?,
            nodes: read_list(given, "nodelist", hosts)?,
            excluded: read_list(given, "exclude", hosts)?,
            singleton: dependencies.singleton,
            ..Placement::default()
        };
        let shape = Shape::take(given, &mut options, &mut placement)?;
        Ok(Self {
            options,
            shape,
            placement,
        })
    }
}

/// The value of an option, if it was given.
pub fn read<T>(
    given: &mut ParsedArgs,
    option: &'static str,
    parse: impl Fn(&str) -> Result<T, Malformed>,
) -> Result<Option<T>, OptionError> {
    given
        .take(option)
        .map(|text| parse(&text))
        .transpose()
        .map_err(|problem| OptionError { option, problem })
}

/// The value of an option that holds a list, which may be empty.
fn read_list<T: Default>(
    given: &mut ParsedArgs,
    option: &'static str,
    parse: impl Fn(&str) -> Result<T, Malformed>,
) -> Result<T, OptionError> {
    Ok(read(given, option, |text| {
        if text.is_empty() {
            Ok(T::default())
        } else {
            parse(text)
        }
    })?
    .unwrap_or_default())
}

/// Slurm also takes an array as it prints one: `[1-5]`.
pub fn without_brackets(array: &str) -> String {
    array
        .strip_prefix('[')
        .map_or_else(|| array.to_owned(), |rest| rest.replacen(']', "", 1))
}

fn partitions(text: &str) -> Result<Vec<String>, Malformed> {
    let names = text.split(',').filter(|name| !name.is_empty());
    if names.clone().count() > MAX_PARTITIONS {
        return Err(Malformed::new(format!(
            "name at most {MAX_PARTITIONS} partitions"
        )));
    }
    Ok(names.map(str::to_owned).collect())
}

/// The names in a list of nodes.
pub fn hosts(text: &str) -> Result<Vec<String>, Malformed> {
    slurm::hosts(text).ok_or_else(|| {
        Malformed::new(format!(
            "`{text}` is not a list of nodes, such as `n[01-04],m1`"
        ))
    })
}

/// `--nice` lowers the priority, by 100 if it has no value.
fn priority(given: &mut ParsedArgs) -> Result<Option<i32>, OptionError> {
    read(given, "nice", |text| {
        let nice: i32 = if text.is_empty() {
            Ok(100)
        } else {
            text.parse()
        }
        .map_err(|_| Malformed::new("expected a whole number"))?;
        Ok(nice
            .saturating_neg()
            .clamp(*PRIORITY.start(), *PRIORITY.end()))
    })
}
