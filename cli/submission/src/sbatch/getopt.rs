//! The options of Slurm's commands and of `#SBATCH` lines, read as `getopt_long` reads them.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
};

use clap::{Arg, ArgAction, Command};
use cli_base::{
    failure::{Failure, usage},
    terminal::tell,
};

/// The syntax of a command.
pub struct Syntax {
    /// The command's name.
    pub program: &'static str,
    /// The options: `array,a=` takes a value and has a letter, `wait` takes none, `exclusive?` may have one.
    pub options: &'static str,
    /// Whether the first word that is no option begins a command, whose options are its own.
    pub command_follows: bool,
}

/// The clap id of the positional arguments.
const POSITIONAL_ID: &str = " words";

/// Former names of options that Slurm's users still write, and their current names.
const ALIASES: [(&str, &str); 4] = [
    ("tasks-per-node", "ntasks-per-node"),
    ("workdir", "chdir"),
    ("cpu_bind", "cpu-bind"),
    ("mem_bind", "mem-bind"),
];

/// Sets of options of which one replaces the others.
const EXCLUSIVE_OPTIONS: [&[&str]; 3] = [
    &["mem", "mem-per-cpu", "mem-per-gpu"],
    &["cpus-per-task", "cpus-per-gpu"],
    &["requeue", "no-requeue"],
];

/// The parsed arguments; the last value of a repeated option counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParsedArgs {
    values: BTreeMap<&'static str, String>,
    /// The positional arguments.
    pub words: Vec<String>,
}

impl ParsedArgs {
    /// Removes an option and returns its value, which is empty for a flag.
    pub fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name)
    }

    /// The value of an option, which stays.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// Adds the options that only the environment sets. `variables` has words such as `label=SLURM_LABELIO`.
    pub fn or_variables(self, variables: &'static str) -> Self {
        let pairs = variables
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        let values =
            pairs.filter_map(|(name, variable)| Some((name, std::env::var(variable).ok()?)));
        self.over(Self {
            values: values.filter(|(_, value)| !value.is_empty()).collect(),
            words: Vec::new(),
        })
    }

    /// Refuses positional arguments, which a listing would seem to be filtered by.
    pub fn without_words(self) -> Result<Self, Failure> {
        match self.words.first() {
            Some(word) => Err(Failure::usage("", format!("Unrecognized option: {word}"))
                .hint("select jobs with `-j ID,ID`")),
            None => Ok(self),
        }
    }

    /// Passes over `--clusters` if it includes this grid.
    pub fn pass_own_cluster(&mut self) {
        let is_own = |names: &str| {
            names
                .split(',')
                .any(|name| ["all", "millgrid"].contains(&name))
        };
        self.values
            .retain(|name, value| !(["cluster", "clusters"].contains(name) && is_own(value)));
    }

    /// Removes an option and returns the parts between its commas; none if it wasn't given.
    pub fn list(&mut self, name: &str) -> Vec<String> {
        self.take(name)
            .map(|value| value.split(',').map(str::to_owned).collect())
            .unwrap_or_default()
    }

    /// Whether an option was given. A variable turns one off with `0`, `no`, `false` or `F`.
    pub fn flag(&mut self, name: &str) -> bool {
        let is_off = |value: &str| {
            ["0", "no", "false", "f"]
                .iter()
                .any(|word| value.eq_ignore_ascii_case(word))
        };
        self.take(name).is_some_and(|value| !is_off(&value))
    }

    /// Drops all options but these, which have blanks between them.
    pub fn only(mut self, names: &str) -> Self {
        self.values
            .retain(|name, _| names.split(' ').any(|kept| kept == *name));
        self
    }

    /// Passes over options, with blanks between them, that change nothing here and of which nobody needs to be told.
    pub fn pass(&mut self, names: &str) {
        self.values
            .retain(|name, _| !names.split(' ').any(|passed| passed == *name));
    }

    /// Passes over these options, and has `program` warn of all others that were never taken.
    pub fn finish(&mut self, program: &str, passed: &str) {
        self.pass(passed);
        if let Some(remark) = self.remark() {
            note(program, &remark);
        }
    }

    /// The options that were given and not taken yet.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.values.keys().copied()
    }

    /// Adds an option to those that [`ParsedArgs::remark`] names.
    pub fn decline(&mut self, option: &'static str) {
        self.values.insert(option, String::new());
    }

    /// Merges these options with `others`; these take precedence.
    pub fn over(mut self, mut others: Self) -> Self {
        for rivals in EXCLUSIVE_OPTIONS
            .into_iter()
            .filter(|rivals| self.names().any(|name| rivals.contains(&name)))
        {
            others.values.retain(|name, _| !rivals.contains(name));
        }
        for (name, value) in others.values {
            self.values.entry(name).or_insert(value);
        }
        self
    }

    /// A warning that names the options that were never taken, and so have no effect.
    pub fn remark(&self) -> Option<String> {
        let names: Vec<String> = self.values.keys().map(|name| format!("--{name}")).collect();
        (!names.is_empty())
            .then(|| format!("these options have no meaning here: {}", names.join(", ")))
    }
}

/// Prints a note that Slurm's command wouldn't, unless [`are_streams_merged`].
pub fn note(program: &str, text: &str) {
    if !are_streams_merged() {
        tell!("{program}: {text}");
    }
}

/// Whether stdout and stderr are the same pipe or file. Tools parse the two together, and a note would break them.
pub fn are_streams_merged() -> bool {
    let (Ok(stdout), Ok(stderr)) = (
        rustix::fs::fstat(io::stdout()),
        rustix::fs::fstat(io::stderr()),
    ) else {
        return false;
    };

    let is_same_file = stdout.st_dev == stderr.st_dev && stdout.st_ino == stderr.st_ino;
    is_same_file && !io::stderr().is_terminal()
}

impl Syntax {
    /// Reads words.
    pub fn parse(&self, mut words: Vec<String>) -> Result<ParsedArgs, Failure> {
        let rest = Arg::new(POSITIONAL_ID)
            .num_args(0..)
            .trailing_var_arg(self.command_follows);
        let mut command = Command::new(self.program)
            .no_binary_name(true)
            .disable_help_flag(true)
            .disable_version_flag(true)
            .infer_long_args(true)
            .args(
                self.names()
                    .map(|(name, letter, takes)| argument(name, letter, takes, self.adds_up(name))),
            )
            .arg(rest);
        let mut matches = command.try_get_matches_from_mut(&words);
        // Clap needs `-K=1` for `-K1`. A word that caused no error may belong to the user's command, and stays.
        for letter in self
            .names()
            .filter(|(.., takes)| *takes == Some('?'))
            .filter_map(|(_, letter, _)| letter)
        {
            let is_joined = |word: &&mut String| {
                word.strip_prefix(&format!("-{letter}"))
                    .is_some_and(|rest| rest.parse::<u32>().is_ok())
            };
            if matches.is_err()
                && let Some(word) = words.iter_mut().find(is_joined)
            {
                word.insert(2, '=');
                matches = command.try_get_matches_from_mut(&words);
            }
        }
        let matches = matches.map_err(|error| {
            let (message, _) = usage::of(&error);
            Failure::usage("", message).hint(format!(
                "Try \"{} --help\" for more information",
                self.program
            ))
        })?;
        let given = |name: &str| {
            let values: Vec<&str> = matches
                .get_many::<String>(name)?
                .map(String::as_str)
                .collect();
            Some(values.join(","))
        };
        Ok(ParsedArgs {
            values: self
                .names()
                .filter_map(|(name, ..)| Some((name, given(name)?)))
                .collect(),
            words: matches
                .get_many::<String>(POSITIONAL_ID)
                .unwrap_or_default()
                .cloned()
                .collect(),
        })
    }

    /// The answer to `--help`. Tools search it for the options that they may use.
    pub fn help(&self) -> String {
        let option = |(name, letter, takes): (&str, Option<char>, Option<char>)| {
            let letter = letter
                .map(|letter| format!("-{letter},"))
                .unwrap_or_default();
            let value = takes.map_or("", |takes| if takes == '=' { "=VALUE" } else { "[=VALUE]" });
            format!("\n  {letter:3} --{name}{value}")
        };
        format!(
            "Usage: {0} [OPTIONS...] [ARGUMENTS...]\n\nSlurm's {0} for a Millgrid grid. Options mean what Slurm's manual says; one that \
             has no\nmeaning here is ignored.\n{1}",
            self.program,
            self.names().map(option).collect::<String>()
        )
    }

    /// The options set in the environment: `SBATCH_PARTITION`, and the like.
    pub fn environment(&self, prefix: &str) -> ParsedArgs {
        let value = |name: &'static str| {
            // The variables for these two options have irregular names.
            let variable = match name {
                "array" => "ARRAY_INX".to_owned(),
                "time" => "TIMELIMIT".to_owned(),
                other => other.to_ascii_uppercase().replace('-', "_"),
            };
            std::env::var(format!("{prefix}{variable}"))
                .ok()
                .map(|value| (name, value))
        };
        ParsedArgs {
            values: self.names().filter_map(|(name, ..)| value(name)).collect(),
            words: Vec::new(),
        }
    }

    /// Whether a repeated option adds to its list. Of all others the last one counts.
    fn adds_up(&self, name: &str) -> bool {
        name == "jobs"
            || (self.program == "sacct"
                && ["accounts", "format", "name", "partition", "state", "user"].contains(&name))
    }

    fn names(&self) -> impl Iterator<Item = (&'static str, Option<char>, Option<char>)> {
        self.options.split_ascii_whitespace().map(|option| {
            let takes = option
                .chars()
                .next_back()
                .filter(|last| matches!(last, '=' | '?'));
            let names = option.trim_end_matches(['=', '?']);
            let (name, letter) = names.split_once(',').unwrap_or((names, ""));
            (name, letter.chars().next(), takes)
        })
    }
}

fn argument(name: &'static str, letter: Option<char>, takes: Option<char>, adds_up: bool) -> Arg {
    let former = ALIASES
        .into_iter()
        .filter(|(_, current)| *current == name)
        .map(|(former, _)| former);
    let argument = Arg::new(name).long(name).aliases(former);
    let argument = if adds_up {
        argument.action(ArgAction::Append)
    } else {
        argument.overrides_with(name)
    };
    let argument = match letter {
        Some(letter) => argument.short(letter),
        None => argument,
    };
    match takes {
        Some('=') => argument.num_args(1).allow_hyphen_values(true),
        Some(_) => argument
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value(""),
        // A flag is stored as an empty string, not as a bool, so that all options are read alike.
        None => argument
            .action(ArgAction::Set)
            .num_args(0)
            .default_missing_value(""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNTAX: Syntax = Syntax {
        program: "x",
        options: "mem= mem-per-cpu= wait,W cpus,c= exclusive? jobs,j=",
        command_follows: true,
    };

    fn parse(words: &str) -> Result<ParsedArgs, Failure> {
        SYNTAX.parse(words.split_whitespace().map(str::to_owned).collect())
    }

    #[test]
    fn options_are_read_as_getopt_does() {
        let mut given =
            parse("--mem 1G -c4 --mem=2G --exclusive --mem-p 3 -W job.sh --mem 9 -x").unwrap();
        assert_eq!(given.words, ["job.sh", "--mem", "9", "-x"]);
        assert_eq!(
            (given.take("mem").as_deref(), given.take("cpus").as_deref()),
            (Some("2G"), Some("4"))
        );
        assert!(given.flag("wait"));
        assert!(!given.flag("wait"));
        assert_eq!(
            given.remark().unwrap(),
            "these options have no meaning here: --exclusive, --mem-per-cpu"
        );
        assert_eq!(
            parse("-j 1,2 --job 3").unwrap().take("jobs").as_deref(),
            Some("1,2,3")
        );
        assert!(parse("--nosuch job.sh").is_err());
        assert!(parse("--mem").is_err());
    }

    #[test]
    fn what_stands_above_wins() {
        let mut given = parse("--mem 1")
            .unwrap()
            .over(parse("--mem 2 -c 3").unwrap());
        assert_eq!(
            (given.take("mem").as_deref(), given.take("cpus").as_deref()),
            (Some("1"), Some("3"))
        );
        let given = parse("--mem-per-cpu 1")
            .unwrap()
            .over(parse("--mem 2").unwrap());
        assert_eq!(given.names().collect::<Vec<_>>(), ["mem-per-cpu"]);
    }
}
