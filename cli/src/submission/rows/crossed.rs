//! `--sweep`: every combination of values, or with `--zip` the first with the first.

use proto::{ranges::MAX_ARRAY_TASKS, v1::JobSpec};
use serde_json::Value;

use super::{ReadSummary, Writer, names_of};
use crate::{failure::Failure, grammar::sweep::Axis, submission::placeholders};

pub(super) fn read(
    axes: &[Axis],
    zip: bool,
    spec: &JobSpec,
    writer: &mut Writer<'_>,
) -> Result<ReadSummary, Failure> {
    let twice = axes
        .iter()
        .enumerate()
        .find(|(at, axis)| axes[..*at].iter().any(|other| other.name == axis.name));
    if let Some((_, axis)) = twice {
        return Err(
            Failure::usage("sweep", format!("`{}` is given twice", axis.name))
                .hint("give all values at once"),
        );
    }
    let columns: Vec<String> = axes.iter().map(|axis| axis.name.clone()).collect();
    placeholders::check(spec, &names_of(&columns))?;
    let counts: Vec<u64> = axes.iter().map(|axis| axis.values.count()).collect();
    let total = if zip {
        zipped(axes, &counts)?
    } else {
        counts
            .iter()
            .fold(1, |all: u64, one| all.saturating_mul(*one))
    };
    if total > MAX_ARRAY_TASKS {
        let sizes: Vec<String> = counts.iter().map(u64::to_string).collect();
        let message = format!(
            "{} make more than {MAX_ARRAY_TASKS} tasks",
            sizes.join(" x ")
        );
        return Err(Failure::usage("sweep", message)
            .hint("take fewer values, or split them into several jobs"));
    }
    let mut positions = vec![0; axes.len()];
    let part = |axis: usize, position: u64| {
        format!(
            "{}:{}",
            Value::String(axes[axis].name.clone()),
            axes[axis].values.json(position)
        )
    };
    let mut parts: Vec<String> = (0..axes.len()).map(|axis| part(axis, 0)).collect();
    let mut row = String::new();
    for number in 0..total {
        row.clear();
        for (at, part) in parts.iter().enumerate() {
            row.push(if at == 0 { '{' } else { ',' });
            row.push_str(part);
        }
        row.push('}');
        writer.add(&row, || format!("combination {number}"))?;
        // The axes count like an odometer, the last one fastest. With `zip`, all advance together.
        for axis in (0..axes.len()).rev() {
            positions[axis] = (positions[axis] + 1) % counts[axis];
            parts[axis] = part(axis, positions[axis]);
            if positions[axis] != 0 && !zip {
                break;
            }
        }
    }
    Ok(ReadSummary {
        columns,
        notes: axes.iter().filter_map(Axis::warning).collect(),
    })
}

fn zipped(axes: &[Axis], counts: &[u64]) -> Result<u64, Failure> {
    let first = counts.first().copied().unwrap_or_default();
    match counts.iter().position(|count| *count != first) {
        None => Ok(first),
        Some(other) => {
            let message = format!(
                "`{}` has {first} and `{}` has {} values, which can't be paired",
                axes[0].name, axes[other].name, counts[other]
            );
            Err(Failure::usage("zip", message).hint(
                "give each the same number of values, or leave `--zip` out for all combinations",
            ))
        }
    }
}
