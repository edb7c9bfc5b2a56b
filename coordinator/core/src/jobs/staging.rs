//! Workers' reports of slow staging. They are for display only: `explain` and `show` say why a task that has a worker
//! doesn't go on.

use proto::v1::{Explanation, Staging};
use scheduler::State;

use crate::limits;

/// Truncates and sanitizes a worker's staging reports.
pub(crate) fn heard(mut staging: Vec<Staging>) -> Vec<Staging> {
    staging.truncate(limits::MAX_STAGING_REPORTS);
    for one in &mut staging {
        one.activity = line(&one.activity);
        one.trouble = line(&one.trouble);
    }
    staging
}

/// Untrusted text as one short line without control characters.
pub(crate) fn line(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(limits::MAX_STAGING_TEXT_BYTES)];
    text.chars()
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect()
}

/// Adds the workers' staging reports to the explanation of a job or of one of its tasks. `said` holds each report with
/// its session.
pub(crate) fn explain<'a>(
    state: &State,
    said: impl Iterator<Item = (u64, &'a Staging)>,
    ordinal: Option<u32>,
    explanation: &mut Explanation,
) {
    let sentences = said.filter_map(|(session, one)| sentence(state, ordinal, session, one));
    for sentence in sentences.take(limits::MAX_EXPLAINED_STAGINGS) {
        explanation.summary.push_str("; ");
        explanation.summary.push_str(&sentence);
    }
}

/// The staging reports as sentences, for a job or for its task with this index.
pub(crate) fn sentences<'a>(
    state: &State,
    said: impl Iterator<Item = (u64, &'a Staging)>,
    index: Option<u64>,
) -> Vec<String> {
    let index_of = |one: &Staging| {
        one.attempt
            .and_then(|key| state.index_of(key.job_id, key.ordinal))
    };
    let asked = said.filter(|(_, one)| index.is_none() || index_of(one) == index);
    asked
        .filter_map(|(session, one)| sentence(state, None, session, one))
        .take(limits::MAX_EXPLAINED_STAGINGS)
        .collect()
}

/// One report as a sentence; `None` if it is about another task, or one that this worker doesn't hold.
fn sentence(
    state: &State,
    ordinal: Option<u32>,
    session: u64,
    staging: &Staging,
) -> Option<String> {
    let key = staging
        .attempt
        .filter(|key| ordinal.is_none_or(|ordinal| ordinal == key.ordinal))?;
    if !state.holds(session, &key) {
        return None;
    }
    let index = state.index_of(key.job_id, key.ordinal)?;
    let Staging {
        activity,
        seconds,
        trouble,
        ..
    } = staging;
    let why = if trouble.is_empty() {
        String::new()
    } else {
        format!(": {trouble}")
    };
    Some(format!(
        "for task {}.{index} its worker {activity} for {seconds} s{why}",
        key.job_id
    ))
}
