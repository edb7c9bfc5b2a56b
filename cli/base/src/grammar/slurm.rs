//! Parsers for the values of Slurm's options, where they differ from Millgrid's (see `sbatch(1)`).

mod begin;
mod features;
mod hosts;

use std::{ops::RangeInclusive, time::Duration};

use proto::{limits::LABEL_BYTES, task_id, v1::IndexRange};

pub use self::{begin::begin, features::constraints, hosts::hosts};
use super::{
    Malformed, array, needs, numbers, resources,
    selector::{JobRef, Selector},
};

/// Longest time that is well-formed, in minutes: a hundred years.
const MAX_MINUTES: u64 = 100 * 366 * 24 * 60;

/// The signals that every shell knows by name.
const SIGNAL_NAMES: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM CHLD CONT STOP TSTP TTIN \
    TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";
/// The highest number of a signal on Linux.
const MAX_SIGNAL: u64 = 64;

/// `minutes`, `minutes:seconds`, `hours:minutes:seconds`, `days-hours`, `days-hours:minutes` or
/// `days-hours:minutes:seconds`, rounded up to minutes as there. `None`: zero and `UNLIMITED` are no limit.
pub fn time_limit(text: &str) -> Result<Option<Duration>, Malformed> {
    if matches!(
        text.to_ascii_uppercase().as_str(),
        "UNLIMITED" | "INFINITE" | "-1"
    ) {
        return Ok(None);
    }
    let malformed = || {
        Malformed::new(format!(
            "`{text}` is not a time; Slurm accepts e.g. `90` (minutes), `1:30:00`, `2-12`"
        ))
    };
    let (days, clock) = text
        .split_once('-')
        .map_or((None, text), |(days, clock)| (Some(days), clock));
    let number = |digits: &str| {
        numbers::whole::<u64>(digits)
            .filter(|_| digits.len() <= 9)
            .ok_or_else(malformed)
    };
    let fields = clock
        .split(':')
        .map(number)
        .collect::<Result<Vec<u64>, _>>()?;
    let (hours, minutes, seconds) = match (days, fields.as_slice()) {
        (None, [minutes]) => (0, *minutes, 0),
        (None, [minutes, seconds]) => (0, *minutes, *seconds),
        (_, [hours, minutes, seconds]) => (*hours, *minutes, *seconds),
        (Some(_), [hours]) => (*hours, 0, 0),
        (Some(_), [hours, minutes]) => (*hours, *minutes, 0),
        _ => return Err(malformed()),
    };
    let days = days.map_or(Ok(0), number)?;
    let minutes = (days * 24 + hours) * 60 + minutes + seconds.div_ceil(60);
    match minutes {
        0 => Ok(None),
        1..=MAX_MINUTES => Ok(Some(Duration::from_secs(minutes * 60))),
        _ => Err(Malformed::new("longer than a hundred years")),
    }
}

/// Memory in MiB; without a unit it is in megabytes. `None`: zero is all that a machine has.
pub fn mib(text: &str) -> Result<Option<u64>, Malformed> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    if !digits.is_empty() && digits.bytes().all(|byte| byte == b'0') {
        return Ok(None);
    }
    let unit = if numbers::whole::<u64>(text).is_some() {
        "M"
    } else {
        ""
    };
    resources::mib(&format!("{text}{unit}")).map(Some)
}

/// A request for GPUs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gpus {
    /// The number of GPUs.
    pub count: u32,
    /// The model, in lower case as in the label `gpu_model`; `None`: any.
    pub model: Option<String>,
}

/// The value of `--gpus` and its relatives: `2` or `a100:2`.
pub fn gpus(text: &str) -> Result<Gpus, Malformed> {
    let text = text.strip_prefix("gpu:").unwrap_or(text);
    let last = text.rsplit(':').next().unwrap_or_default();
    resources::refuse_part_of_gpu(last)?;

    let (model, count) = match (text.split_once(':'), numbers::whole(text)) {
        (Some((model, count)), _) => (Some(model), numbers::whole(count)),
        (None, Some(count)) => (None, Some(count)),
        (None, None) => (Some(text).filter(|model| *model != "gpu"), Some(1)),
    };
    let is_name =
        |model: &str| !model.is_empty() && !model.contains([',', ' ']) && !model.starts_with('-');
    match count.filter(|_| model.is_none_or(is_name)) {
        Some(count) => Ok(Gpus {
            count,
            model: model.map(str::to_ascii_lowercase),
        }),
        None => Err(Malformed::new(format!(
            "`{text}` is not a number of GPUs of one model; write `2` or `a100:2`"
        ))),
    }
}

/// The value of `--gres`: `gpu`, `gpu:2`, `gpu:a100:2` or `none`.
pub fn generic_resources(text: &str) -> Result<Gpus, Malformed> {
    let text = text
        .strip_prefix("gres:")
        .or(text.strip_prefix("gres/"))
        .unwrap_or(text);
    if text.eq_ignore_ascii_case("none") {
        return Ok(Gpus::default());
    }
    match text
        .split(',')
        .map(|part| part.split(':').next().unwrap_or_default())
        .find(|name| *name != "gpu")
    {
        None => gpus(text),
        Some(name) => Err(Malformed::new(format!(
            "`{name}` is not a resource of this grid, which counts only `gpu`; request disk space with `--tmp`, and \
             shared resources with `--licenses`"
        ))),
    }
}

/// A number of processes, from 1 to a million.
pub fn count(text: &str) -> Result<u64, Malformed> {
    text.parse()
        .ok()
        .filter(|count| (1..=1_000_000).contains(count))
        .ok_or_else(|| Malformed::new("expected a number of at least 1"))
}

/// The value of `--nodes`: `4`, or `MIN-MAX`.
pub fn node_range(text: &str) -> Result<RangeInclusive<u64>, Malformed> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let range = count(least)
        .ok()
        .zip(count(most).ok())
        .map(|(least, most)| least..=most);
    range
        .filter(|range| !range.is_empty())
        .ok_or(Malformed::new("expected a number of nodes, or `MIN-MAX`"))
}

/// Licenses, e.g. `matlab:2,solver`.
pub fn licenses(text: &str) -> Result<Vec<(String, u32)>, Malformed> {
    text.split(',')
        .map(|part| needs::license(&part.replacen(':', "=", 1)))
        .collect()
}

/// An account, a comment or a wckey as a label, cut to the length that one may have.
pub fn label(name: &str, value: &str) -> Option<(String, String)> {
    (!value.is_empty()).then(|| {
        (
            name.to_owned(),
            value[..value.floor_char_boundary(LABEL_BYTES)].to_owned(),
        )
    })
}

/// A signal that a job gets before its time is over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signal {
    /// Whether the signal goes to the batch script instead of its steps.
    pub batch: bool,
    /// The signal's name for `kill`: `USR2`, or a number.
    pub name: String,
    /// The seconds between the signal and the time limit.
    pub seconds: u64,
}

/// `[B:]SIGNAL[@SECONDS]`: the value of `--signal`.
pub fn signal(text: &str) -> Result<Signal, Malformed> {
    let malformed = || {
        Malformed::new(format!(
            "`{text}` is not a signal; write e.g. `USR2@90`, or `B:USR2@90`"
        ))
    };
    let (flags, rest) = text.rsplit_once(':').unwrap_or(("", text));
    let (name, seconds) = rest.split_once('@').unwrap_or((rest, "60"));
    let name = signal_name(name).ok_or_else(malformed)?;
    let seconds = numbers::whole(seconds)
        .filter(|seconds| *seconds <= 65_535)
        .ok_or_else(malformed)?;
    if !flags.bytes().all(|flag| matches!(flag, b'B' | b'R')) {
        return Err(malformed());
    }

    Ok(Signal {
        batch: flags.contains('B'),
        name,
        seconds,
    })
}

/// A signal as `kill` takes it: `USR1` for `sigusr1`, or a number.
pub fn signal_name(text: &str) -> Option<String> {
    if let Some(number) = numbers::whole::<u64>(text) {
        return (1..=MAX_SIGNAL)
            .contains(&number)
            .then(|| number.to_string());
    }

    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    SIGNAL_NAMES
        .split(' ')
        .find(|known| *known == name)
        .map(str::to_owned)
}

/// `42`, `42_7`, `42_[0-3,5]` or a task's own number: a job, or some of its tasks.
pub fn selector(text: &str) -> Result<Selector, Malformed> {
    let malformed = || Malformed::new(format!("Invalid job id {text}"));
    if let Some((job, index)) = numbers::whole(text).and_then(task_id::decode) {
        return Ok(Selector {
            job: JobRef::Id(job),
            tasks: vec![IndexRange {
                first: index,
                last: index,
                step: 1,
            }],
        });
    }
    let (job, tasks) = text
        .split_once('_')
        .map_or((text, None), |(job, tasks)| (job, Some(tasks)));
    let job = numbers::whole(job)
        .filter(|job| *job > 0)
        .map(JobRef::Id)
        .ok_or_else(malformed)?;
    let ranges = |tasks: &str| {
        let list = tasks
            .strip_prefix('[')
            .map_or(Some(tasks), |tasks| tasks.strip_suffix(']'))
            .ok_or_else(malformed)?;
        array::index_ranges(list.split('%').next().unwrap_or_default()).map_err(|_| malformed())
    };
    Ok(Selector {
        job,
        tasks: tasks.map(ranges).transpose()?.unwrap_or_default(),
    })
}

/// The condition of a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum After {
    /// `afterok`: the other job has succeeded.
    Success,
    /// `afterany`: the other job has ended.
    Any,
    /// `afternotok`: the other job has failed, or was cancelled or skipped.
    Failure,
    /// `aftercorr`: the task at the same place has succeeded.
    Element,
}

/// The value of `--dependency`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dependencies {
    /// The jobs to wait for.
    pub jobs: Vec<(After, JobRef)>,
    /// Whether to wait for the owner's earlier jobs of the same name.
    pub singleton: bool,
}

/// `afterok:41:42,afterany:43,singleton`: all of them must hold.
pub fn dependencies(text: &str) -> Result<Dependencies, Malformed> {
    if text.contains('?') {
        return Err(Malformed::new(
            "`?` (any one of several jobs) is not supported; use `,` to wait for all of them",
        ));
    }
    let mut all = Dependencies::default();
    for part in text.split(',') {
        if part.eq_ignore_ascii_case("singleton") {
            all.singleton = true;
            continue;
        }
        let (kind, jobs) = part
            .split_once(':')
            .unwrap_or(match numbers::whole::<u64>(part) {
                // A bare number is the old form of `afterany`.
                Some(_) => ("afterany", part),
                None => (part, ""),
            });
        let kind = match kind.to_ascii_lowercase().as_str() {
            "afterok" => After::Success,
            "afterany" => After::Any,
            "afternotok" => After::Failure,
            "aftercorr" => After::Element,
            _ => {
                let known = "the supported types are afterok, afterany, afternotok, aftercorr and singleton";
                return Err(Malformed::new(format!(
                    "`{part}` is not a supported dependency; {known}"
                )));
            }
        };
        for job in jobs.split(':') {
            if selector(job).is_ok_and(|selector| !selector.tasks.is_empty()) {
                let way_out = "wait for the whole array, or task by task with aftercorr";
                return Err(Malformed::new(format!(
                    "`{job}` is one element of an array; {way_out}"
                )));
            }
            let job = JobRef::numbered(job)
                .map_err(|problem| Malformed::new(format!("`{part}`: {problem}")))?;
            all.jobs.push((kind, job));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_and_signals_are_read_as_there() {
        let words =
            |gpus: Gpus| format!("{} {}", gpus.count, gpus.model.as_deref().unwrap_or("any"));
        for (text, expected) in [
            ("gpu", Some("1 any")),
            ("gpu:3", Some("3 any")),
            ("gpu:A100:2", Some("2 a100")),
            ("gres:gpu:a100", Some("1 a100")),
            ("none", Some("0 any")),
            ("gpu:1,lscratch:10", None),
            ("gpu:a100:1,gpu:v100:1", None),
            ("gpu:", None),
        ] {
            assert_eq!(
                generic_resources(text).ok().map(words).as_deref(),
                expected,
                "{text:?}"
            );
        }
        assert_eq!(gpus("v100:2").ok().map(words).as_deref(), Some("2 v100"));
        for fraction in ["0.5", "gpu:0.5", "a100:0.5"] {
            let error = gpus(fraction).unwrap_err().to_string();
            assert!(error.contains("a part of a GPU"), "{error}");
        }
        let signal = |text| {
            signal(text)
                .ok()
                .map(|signal| (signal.batch, signal.name, signal.seconds))
        };
        assert_eq!(signal("USR2@90"), Some((false, "USR2".to_owned(), 90)));
        assert_eq!(signal("B:SIGUSR1"), Some((true, "USR1".to_owned(), 60)));
        assert_eq!(signal("10"), Some((false, "10".to_owned(), 60)));
        assert!(signal("$(id)").is_none());
        assert!(signal("USR2@x").is_none());
        assert!(signal("X:USR2").is_none());
        assert!(signal("").is_none());
        assert!(signal("FOO").is_none());
        assert!(signal("0").is_none());
    }

    #[test]
    fn jobs_and_their_elements_are_named_as_there() {
        for (text, expected) in [
            ("42", Some("42")),
            ("42_7", Some("42.7")),
            ("1000000420015925", Some("42.7")),
            ("42_[0-3,5%2]", Some("42.0-3,5")),
            ("42_", None),
            ("42_[1", None),
            ("last", None),
            ("0", None),
        ] {
            assert_eq!(
                selector(text)
                    .ok()
                    .map(|selector| selector.to_string())
                    .as_deref(),
                expected,
                "{text:?}"
            );
        }
    }
}
