//! Arrays and selections of their tasks.

use proto::{
    ranges,
    v1::{CancelJobRequest, IndexRange},
};

/// Arrays up to this size are compared task by task.
const MAX_COMPARED_TASKS: u64 = 2_000;

/// Decodes ranges from a request: the first `job_id` of them are the array, the others the selection.
pub(crate) fn run(data: &[u8]) {
    let Ok(CancelJobRequest {
        job_id,
        ranges: all,
        ..
    }) = CancelJobRequest::decode(data)
    else {
        return;
    };
    let (array, selection) = all.split_at((job_id as usize).min(all.len()));
    let Ok(count) = ranges::validate(array) else {
        return;
    };
    let chosen = ranges::select(array, selection);
    if count > MAX_COMPARED_TASKS
        || selection
            .iter()
            .map(IndexRange::count)
            .fold(0, u64::saturating_add)
            > MAX_COMPARED_TASKS
    {
        return;
    }
    let mut seen = std::collections::BTreeSet::new();
    for ordinal in 0..count as u32 {
        let index = ranges::index_of(array, ordinal).expect("each ordinal has an index");
        assert_eq!(ranges::ordinal_of(array, index), Some(ordinal));
        assert!(seen.insert(index), "index {index} occurs twice");
    }
    assert_eq!(ranges::index_of(array, count as u32), None);
    let Ok(chosen) = chosen else { return };
    let mut found: Vec<u32> = chosen
        .iter()
        .flat_map(|run| (0..run.count).map(|at| run.first + at * run.stride()))
        .collect();
    found.sort_unstable();
    let is_chosen = |ordinal: &u32| {
        let index = ranges::index_of(array, *ordinal).expect("each ordinal has an index");
        selection
            .iter()
            .any(|range| range.position(index).is_some())
    };
    assert_eq!(
        found,
        (0..count as u32).filter(is_chosen).collect::<Vec<_>>()
    );
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let range = |first, last, step| IndexRange { first, last, step };
    let far = (1 << 53) - 1;
    let all = [
        (1, vec![range(0, 99, 1), range(90, 250, 1), range(5, 5, 1)]),
        (
            2,
            vec![range(0, 0, 1), range(far, far, 1), range(0, far, 2)],
        ),
        (
            3,
            vec![
                range(0, 90, 10),
                range(5, 95, 10),
                range(101, 999, 7),
                range(0, 999, 3),
            ],
        ),
    ];
    let encode = |(job_id, ranges)| {
        CancelJobRequest {
            job_id,
            ranges,
            ..CancelJobRequest::default()
        }
        .encode_to_vec()
    };
    all.map(encode).into()
}
