//! The indexes and rows of a job's tasks.

use proto::{
    internal::Refusal,
    limits,
    ranges::Effort,
    v1::{IndexRange, JobSpec, Rows},
};

use crate::refusal::invalid;

/// Takes the indexes of a job's tasks out of its spec. A job that isn't an array has one task, with index 0.
pub(super) fn take_ranges(
    spec: &mut JobSpec,
    effort: &mut Effort,
) -> Result<Vec<IndexRange>, Refusal> {
    let Some(array) = &mut spec.array else {
        return Ok(first_indexes(1));
    };
    let mut ranges = std::mem::take(&mut array.ranges);

    let row_count = match &array.rows {
        Some(rows) => count_rows(rows)?,
        None => 0,
    };
    if row_count > 0 {
        if ranges.is_empty() {
            ranges = first_indexes(row_count);
        }
        check_one_row_per_task(&ranges, row_count)?;
    }

    if let Err(malformed) = proto::ranges::validate_within(effort, &ranges) {
        let hint = "write e.g. `--array 0-99` or `0-9,20-30:2`";
        return Err(invalid("array", malformed.to_string(), hint));
    }
    Ok(ranges)
}

/// The indexes from 0 to `count - 1`.
fn first_indexes(count: u64) -> Vec<IndexRange> {
    vec![IndexRange {
        first: 0,
        last: count - 1,
        step: 1,
    }]
}

fn check_one_row_per_task(ranges: &[IndexRange], row_count: u64) -> Result<(), Refusal> {
    let tasks = ranges
        .iter()
        .map(IndexRange::count)
        .fold(0, u64::saturating_add);
    if tasks != row_count {
        let message = format!("{tasks} tasks, but {row_count} rows");
        return Err(invalid("array.rows", message, "give one row for each task"));
    }
    Ok(())
}

/// The number of rows in a job's table. Refuses a table with too many chunks, or without a count for each.
fn count_rows(rows: &Rows) -> Result<u64, Refusal> {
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
