//! The indexes and rows of a job's tasks.

use proto::{
    internal::Refusal,
    limits,
    ranges::Effort,
    v1::{IndexRange, JobSpec, Rows, TaskArray},
};

use crate::refusal::invalid;

/// The ranges, taken out of the spec, and whether the job is an array.
pub(super) fn ranges(
    spec: &mut JobSpec,
    effort: &mut Effort,
) -> Result<(Vec<IndexRange>, bool), Refusal> {
    let Some(TaskArray { ranges, rows }) = spec.array.as_mut() else {
        return Ok((
            vec![IndexRange {
                first: 0,
                last: 0,
                step: 1,
            }],
            false,
        ));
    };
    let mut ranges = std::mem::take(ranges);
    if let Some(rows) = rows {
        let count = row_count(rows)?;
        if ranges.is_empty() && count > 0 {
            ranges = vec![IndexRange {
                first: 0,
                last: count - 1,
                step: 1,
            }];
        }
        let tasks = ranges
            .iter()
            .map(IndexRange::count)
            .fold(0, u64::saturating_add);
        if tasks != count && count > 0 {
            let message = format!("{tasks} tasks, but {count} rows");
            return Err(invalid("array.rows", message, "give one row for each task"));
        }
    }
    proto::ranges::validate_within(effort, &ranges).map_err(|malformed| {
        invalid(
            "array",
            malformed.to_string(),
            "write e.g. `--array 0-99` or `0-9,20-30:2`",
        )
    })?;
    Ok((ranges, true))
}

fn row_count(rows: &Rows) -> Result<u64, Refusal> {
    let chunks = rows.blob.as_ref().map_or(0, |blob| blob.chunk_hashes.len());
    if chunks != rows.rows_in_chunk.len() {
        let message = format!(
            "{chunks} chunks, but {} row counts",
            rows.rows_in_chunk.len()
        );
        return Err(invalid(
            "array.rows",
            message,
            "give the number of rows of each chunk",
        ));
    }
    // Chunks are limited because each grant searches them for its row.
    if chunks > limits::BLOBS_OF_A_JOB {
        let message = format!("{chunks} chunks, {} at most", limits::BLOBS_OF_A_JOB);
        return Err(invalid(
            "array.rows",
            message,
            "fill each chunk, or split the table into several jobs",
        ));
    }
    Ok(rows.rows_in_chunk.iter().map(|rows| u64::from(*rows)).sum())
}
