//! The umask and the soft resource limits that a job or a step takes over from its submitter.
//!
//! Hard limits never change, and neither does `RLIMIT_RTTIME`, by which the keeper recognizes a task's processes.

use std::env;

use cli_base::{failure::Failure, grammar::Malformed};
use rustix::{
    fs::Mode,
    process::{Resource, Rlimit, getrlimit, setrlimit, umask},
};
use serde::{Deserialize, Serialize};
use submission::sbatch::{OptionError, getopt::ParsedArgs, read};

/// The variable that replaces the submitter's umask, and tells a step its own.
pub const UMASK: &str = "SLURM_UMASK";
const MAX_UMASK: u16 = 0o777;

/// A limit that `--propagate` can name.
struct Kind {
    name: &'static str,
    resource: Resource,
    /// The options of `ulimit` to try, since shells disagree on one of them.
    options: &'static [&'static str],
    /// The unit of `ulimit` in `sh`.
    unit: u64,
}

/// `NPROC` is last, because a shell may not be able to fork after it.
static KINDS: [Kind; 10] = [
    Kind::new("AS", Resource::As, &["-v"], 1024),
    Kind::new("CORE", Resource::Core, &["-c"], 512),
    Kind::new("CPU", Resource::Cpu, &["-t"], 1),
    Kind::new("DATA", Resource::Data, &["-d"], 1024),
    Kind::new("FSIZE", Resource::Fsize, &["-f"], 512),
    Kind::new("MEMLOCK", Resource::Memlock, &["-l"], 1024),
    Kind::new("NOFILE", Resource::Nofile, &["-n"], 1),
    Kind::new("RSS", Resource::Rss, &["-m"], 1024),
    Kind::new("STACK", Resource::Stack, &["-s"], 1024),
    Kind::new("NPROC", Resource::Nproc, &["-u", "-p"], 1),
];

/// Sets a soft limit. As in Slurm, one that is above the worker's hard limit becomes that.
const SHELL_FUNCTION: &str =
    r#"slurm_limit() { ulimit -S $1 $2 || ulimit -S $1 "$(ulimit -H $1)"; } 2>/dev/null"#;

impl Kind {
    const fn new(
        name: &'static str,
        resource: Resource,
        options: &'static [&'static str],
        unit: u64,
    ) -> Self {
        Self {
            name,
            resource,
            options,
            unit,
        }
    }

    fn named(name: &str) -> Option<&'static Self> {
        KINDS.iter().find(|kind| kind.name == name)
    }
}

/// The submitter's umask and limits. The default changes nothing.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Limits {
    umask: Option<u16>,
    /// Soft limits by name; `None`: unlimited.
    soft: Vec<(String, Option<u64>)>,
}

impl Limits {
    /// This process's umask, and those of its limits that `--propagate` names: by default all.
    pub fn take(given: &mut ParsedArgs) -> Result<Self, OptionError> {
        let names = read(given, "propagate", propagated_names)?;
        let is_propagated = |kind: &&Kind| {
            names
                .as_ref()
                .is_none_or(|names| names.contains(&kind.name))
        };

        let soft = KINDS
            .iter()
            .filter(is_propagated)
            .map(|kind| (kind.name.to_owned(), getrlimit(kind.resource).current))
            .collect();
        let mask = env::var(UMASK).ok().and_then(|text| parse_umask(&text));

        Ok(Self {
            umask: Some(mask.unwrap_or_else(own_umask)),
            soft,
        })
    }

    /// The umask in octal, as in `0022`.
    pub fn umask_text(&self) -> Option<String> {
        self.umask.map(|mask| format!("{mask:04o}"))
    }

    /// The lines of `sh` that set the limits.
    pub fn shell_lines(&self) -> Vec<String> {
        let mut lines = vec![SHELL_FUNCTION.to_owned()];
        for (kind, limit) in self.known() {
            let value = limit.map_or("unlimited".to_owned(), |limit| {
                (limit / kind.unit).to_string()
            });
            let calls = kind
                .options
                .iter()
                .map(|option| format!("slurm_limit {option} {value}"));
            lines.push(Vec::from_iter(calls).join(" || "));
        }
        lines
    }

    /// Gives the umask to this process, and so to those that it starts.
    pub fn apply_umask(&self) {
        if let Some(mask) = self.umask {
            umask(Mode::from_bits_truncate(mask as _));
        }
    }

    /// The same for the umask and the limits.
    pub fn apply(&self) -> Result<(), Failure> {
        self.apply_umask();

        for (kind, limit) in self.known() {
            let maximum = getrlimit(kind.resource).maximum;
            let current = limit.into_iter().chain(maximum).min();

            setrlimit(kind.resource, Rlimit { current, maximum }).map_err(|error| {
                Failure::local(format!("can't set RLIMIT_{}: {error}", kind.name))
            })?;
        }
        Ok(())
    }

    fn known(&self) -> impl Iterator<Item = (&'static Kind, Option<u64>)> {
        self.soft
            .iter()
            .filter_map(|(name, limit)| Some((Kind::named(name)?, *limit)))
    }
}

/// The value of `--propagate`: nothing, `ALL`, `NONE` or `STACK,RLIMIT_CORE`.
fn propagated_names(text: &str) -> Result<Vec<&'static str>, Malformed> {
    let all = || KINDS.iter().map(|kind| kind.name).collect::<Vec<_>>();
    let known_name = |name: &str| {
        let kind = Kind::named(name.strip_prefix("RLIMIT_").unwrap_or(name));
        kind.map(|kind| kind.name).ok_or_else(|| {
            let known = all().join(", ");
            Malformed::new(format!(
                "Bad rlimit name: {name}; expected ALL, NONE or some of {known}"
            ))
        })
    };

    match text {
        "" | "ALL" => Ok(all()),
        "NONE" => Ok(Vec::new()),
        names => names.split(',').map(known_name).collect(),
    }
}

/// As in Slurm, a number is octal only if it begins with a zero.
fn parse_umask(text: &str) -> Option<u16> {
    let radix = if text.starts_with('0') { 8 } else { 10 };
    u16::from_str_radix(text, radix)
        .ok()
        .filter(|mask| *mask <= MAX_UMASK)
}

/// A process can read its umask only by setting it.
fn own_umask() -> u16 {
    let mask = umask(Mode::RWXG | Mode::RWXO);
    umask(mask);
    mask.bits() as u16
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_lowers_soft_limits_and_stops_at_the_hard_ones() {
        let soft = [
            ("NOFILE", Some(100)),
            ("STACK", Some(4 << 20)),
            ("NPROC", Some(4321)),
            ("CORE", None),
        ];
        let limits = Limits {
            umask: None,
            soft: soft.map(|(name, limit)| (name.to_owned(), limit)).to_vec(),
        };
        let lines = limits.shell_lines().join("\n");
        let script = format!(
            "ulimit -c 0; ulimit -n 200\n{lines}\nulimit -Sn; ulimit -Hn; ulimit -Ss; ulimit -Sc"
        );

        let output = Command::new("/bin/sh")
            .arg("-c")
            .arg(script)
            .output()
            .unwrap();

        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "100\n200\n4096\n0\n"
        );
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    }

    #[test]
    fn the_limit_that_tags_a_task_is_never_propagated() {
        assert_eq!(
            propagated_names("STACK,RLIMIT_CORE"),
            Ok(vec!["STACK", "CORE"])
        );
        assert!(propagated_names("RTTIME").is_err());
        assert!(!propagated_names("ALL").unwrap().contains(&"RTTIME"));
    }
}
