//! `A-B[:STEP]`, lists of these, and one `%N` at the end.

use proto::{ranges, v1::IndexRange};

use super::{Malformed, numbers};

/// An array as its submitter wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Array {
    /// The ranges in the order written; no index twice.
    pub ranges: Vec<IndexRange>,
    /// Tasks that may run at once, from `%N`.
    pub max_running: Option<u32>,
}

/// The value of `--array`.
pub fn parse(text: &str) -> Result<Array, Malformed> {
    let (list, max_running) = match text.split_once('%') {
        None => (text, None),
        Some((list, limit)) => {
            let limit = limit.parse().ok().filter(|limit| *limit > 0);
            let limit = limit.ok_or_else(|| {
                Malformed::new(
                    "`%N` must come last and give the most tasks that run at once, e.g. `0-999%50`",
                )
            })?;
            (list, Some(limit))
        }
    };
    Ok(Array {
        ranges: index_ranges(list)?,
        max_running,
    })
}

/// Ranges of indexes, checked: not empty, none twice, within the limits.
pub fn index_ranges(list: &str) -> Result<Vec<IndexRange>, Malformed> {
    if list.is_empty() {
        return Err(Malformed::new(ranges::Malformed::Empty.to_string()));
    }
    let ranges = list.split(',').map(range).collect::<Result<Vec<_>, _>>()?;
    ranges::validate(&ranges).map_err(|problem| Malformed::new(problem.to_string()))?;
    Ok(ranges)
}

/// Ranges as they would be written: `0-9,20-30:2`.
pub fn written(ranges: &[IndexRange]) -> String {
    let range = |range: &IndexRange| match (range.first == range.last, range.step > 1) {
        (true, _) => range.first.to_string(),
        (false, false) => format!("{}-{}", range.first, range.last),
        (false, true) => format!("{}-{}:{}", range.first, range.last, range.step),
    };
    ranges.iter().map(range).collect::<Vec<_>>().join(",")
}

fn range(part: &str) -> Result<IndexRange, Malformed> {
    let malformed = || {
        Malformed::new(format!(
            "`{part}` is not a range; write `0-9`, `0-100:10` or `7`"
        ))
    };
    let number = |digits: &str| numbers::whole::<u64>(digits).ok_or_else(malformed);
    let Some((first, rest)) = part.split_once('-') else {
        let only = number(part)?;
        return Ok(IndexRange {
            first: only,
            last: only,
            step: 1,
        });
    };
    let (last, step) = rest
        .split_once(':')
        .map_or((rest, 1), |(last, step)| (last, number(step).unwrap_or(0)));
    if step == 0 {
        return Err(malformed());
    }
    Ok(IndexRange {
        first: number(first)?,
        last: number(last)?,
        step,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_index_is_named() {
        assert!(parse("0-9,5").unwrap_err().to_string().contains('5'));
    }
}
