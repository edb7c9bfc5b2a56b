//! Constraints, resources and licenses: `zone=a,b`, `!gpu`, `cpus=8,mem=16G`, `matlab=2`.

use proto::v1::{Constraint, Resources};

use super::{Malformed, numbers, resources};

/// The default request: one cpu.
pub const DEFAULT_CPU_MILLI: u64 = 1000;
/// Values of one constraint.
const MAX_VALUES: usize = proto::limits::CONSTRAINT_VALUES;

/// `LABEL=V1,V2`, `LABEL!=V1,V2`, `LABEL` (it is there) or `!LABEL` (it isn't). `A|B` stands for either label.
pub fn constraint(text: &str) -> Result<Constraint, Malformed> {
    let malformed = |what: &str| {
        Malformed::new(format!(
            "{what}; write `zone=a,b`, `lifecycle!=spot`, `gpu` (it has the label) or `!gpu`"
        ))
    };
    let (bare, absent) = text
        .strip_prefix('!')
        .map_or((text, false), |rest| (rest, true));
    let (label, values, negated) = match bare.split_once('=') {
        None => (bare, None, absent),
        Some(_) if absent => return Err(malformed("to negate a value, put `!` before the `=`")),
        Some((label, values)) => match label.strip_suffix('!') {
            Some(label) => (label, Some(values), true),
            None => (label, Some(values), false),
        },
    };
    if label.split('|').any(str::is_empty) || label.contains(['!', ',', ' ']) {
        return Err(malformed("invalid worker label"));
    }
    let values: Vec<String> = values.map_or_else(Vec::new, |values| {
        values.split(',').map(str::to_owned).collect()
    });
    if values.iter().any(String::is_empty) {
        return Err(malformed("a value is empty"));
    }
    if values.len() > MAX_VALUES {
        return Err(Malformed::new(format!("more than {MAX_VALUES} values")));
    }
    let mut labels = label.split('|').map(str::to_owned);
    let label = labels.next().unwrap_or_default();
    Ok(Constraint {
        label,
        values,
        negated,
        preferred: false,
        or_labels: labels.collect(),
    })
}

/// Parses an alternative set of resources; omitted ones have their defaults.
pub fn alternative(text: &str) -> Result<Resources, Malformed> {
    let mut found = Resources {
        cpu_milli: DEFAULT_CPU_MILLI,
        ..Resources::default()
    };
    let mut named = Vec::new();
    for word in text.split(',') {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        if named.contains(&name) {
            return Err(Malformed::new(format!("`{name}` is given twice")));
        }
        match name {
            "cpus" => found.cpu_milli = resources::cpu_milli(value)?,
            "mem" => found.memory_mib = resources::mib(value)?,
            "scratch" => found.scratch_gib = resources::gib(value)?,
            "gpus" => found.gpus = resources::gpus(value)?,
            _ => {
                let message = format!(
                    "invalid resource `{word}`; write e.g. `cpus=8,mem=16G,gpus=1,scratch=10G`"
                );
                return Err(Malformed::new(message));
            }
        }
        named.push(name);
    }
    Ok(found)
}

/// `NAME`, or `NAME=N` of them.
pub fn license(text: &str) -> Result<(String, u32), Malformed> {
    let (name, count) = text
        .split_once('=')
        .map_or((text, Some(1)), |(name, count)| {
            (name, numbers::whole(count))
        });
    match count.filter(|count| *count > 0) {
        Some(count) if !name.is_empty() => Ok((name.to_owned(), count)),
        _ => Err(Malformed::new(
            "expected a license name with an optional count; write `matlab` or `matlab=2`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternatives_are_whole() {
        let resources_of = |cpu_milli, memory_mib, gpus, scratch_gib| {
            Some(Resources {
                cpu_milli,
                memory_mib,
                gpus,
                scratch_gib,
            })
        };
        for (text, expected) in [
            (
                "cpus=8,mem=16G,gpus=1,scratch=10G",
                resources_of(8000, 16 << 10, 1, 10),
            ),
            ("mem=4G", resources_of(1000, 4096, 0, 0)),
            ("cpus=0.5", resources_of(500, 0, 0, 0)),
            ("", None),
            ("cpus", None),
            ("cpus=0", None),
            ("cpus=1,cpus=2", None),
            ("mem=8", None),
            ("gpus=-1", None),
            ("memory=8G", None),
            ("cpus=1,", None),
        ] {
            assert_eq!(alternative(text).ok(), expected, "{text:?}");
        }
    }

    #[test]
    fn a_license_is_counted_from_one() {
        for (text, expected) in [
            ("matlab", Some(("matlab".to_owned(), 1))),
            ("matlab=2", Some(("matlab".to_owned(), 2))),
            ("matlab=0", None),
            ("matlab=", None),
            ("matlab=-1", None),
            ("=2", None),
            ("", None),
        ] {
            assert_eq!(license(text).ok(), expected, "{text:?}");
        }
    }
}
