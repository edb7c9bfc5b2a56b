//! The index of the large inputs that workers have cached. This is a hint in the leader's memory: workers repeat it
//! with each renewal, so a new leader has it again within seconds.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use prost::Message;
use proto::{
    locality::{CACHED_INPUTS, fingerprint},
    template,
    v1::{CachedInput, Input, TaskArray},
};
use scheduler::{Cursor, Hints, Holders, Locality, Plan, State};

use crate::jobs::rows::RowReader;

/// The work that one plan spends on inputs, in bytes read: a few milliseconds. Further tasks are placed as usual.
const PLAN_EFFORT: usize = 4 << 20;
/// The effort charged for examining one input, or one of its holders.
const LOOKUP_COST: usize = 128;

/// The cached inputs that sessions have reported.
#[derive(Debug, Default)]
pub(crate) struct Caches {
    by_session: BTreeMap<u64, Vec<CachedInput>>,
    /// Sizes in MiB, by fingerprint and session.
    by_input: BTreeMap<(u64, u64), u32>,
}

impl Caches {
    /// Replaces a session's list of cached inputs.
    pub(crate) fn set(&mut self, session: u64, inputs: &[CachedInput]) {
        let inputs = &inputs[..inputs.len().min(CACHED_INPUTS)];
        if self.by_session.get(&session).map_or(&[][..], Vec::as_slice) == inputs {
            return;
        }
        for former in self.by_session.remove(&session).unwrap_or_default() {
            self.by_input.remove(&(former.fingerprint, session));
        }
        if !inputs.is_empty() {
            self.by_input.extend(
                inputs
                    .iter()
                    .map(|input| ((input.fingerprint, session), input.size_mib)),
            );
            self.by_session.insert(session, inputs.to_vec());
        }
    }

    /// [`scheduler::plan`], with the hints, and a preference for the holders of inputs if there are any.
    pub(crate) fn plan(
        &self,
        state: &State,
        heard: &BTreeSet<u64>,
        hints: &Hints,
        cursor: &Cursor,
        budget: usize,
    ) -> Plan {
        if self.by_input.is_empty() || heard.len() < 2 {
            return scheduler::plan_near(state, heard, None, hints, cursor, budget);
        }
        let mut search = Search {
            caches: self,
            state,
            jobs: BTreeMap::new(),
            effort: 0,
        };
        scheduler::plan_near(state, heard, Some(&mut search), hints, cursor, budget)
    }
}

/// The inputs of an encoded `JobSpec`. Decoding skips all other fields, so a job without inputs allocates nothing.
#[derive(Message)]
struct SpecInputs {
    #[prost(message, repeated, tag = "16")]
    inputs: Vec<Input>,
}

/// The array of an encoded `JobSpec`, decoded without the other fields.
#[derive(Message)]
struct SpecArray {
    #[prost(message, optional, tag = "13")]
    array: Option<TaskArray>,
}

/// The look-ups of one plan.
struct Search<'s> {
    caches: &'s Caches,
    state: &'s State,
    jobs: BTreeMap<u64, (Vec<Input>, TaskArray, RowReader)>,
    effort: usize,
}

impl Locality for Search<'_> {
    fn holders(&mut self, job: u64, spec: &[u8], ordinal: u32) -> Option<Holders> {
        let Self {
            caches,
            state,
            jobs,
            effort,
        } = self;
        if *effort > PLAN_EFFORT {
            return None;
        }
        let (inputs, array, reader) = match jobs.entry(job) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                *effort += spec.len();
                let inputs = SpecInputs::decode(spec)
                    .ok()
                    .filter(|spec| !spec.inputs.is_empty())?
                    .inputs;
                new.insert((
                    inputs,
                    SpecArray::decode(spec).ok()?.array.unwrap_or_default(),
                    RowReader::default(),
                ))
            }
        };
        let index = state.index_of(job, ordinal)?;
        let mut holders = Holders {
            of_all_tasks: true,
            ..Holders::default()
        };
        for Input { source, .. } in inputs {
            let row = || {
                let Some(rows) = &array.rows else {
                    return String::new();
                };
                let split = reader.split_bytes();
                let row = reader.row(state, rows, ordinal).unwrap_or_default();
                *effort += row.len() + rows.rows_in_chunk.len() + reader.split_bytes() - split;
                row
            };
            let input = fingerprint(source, job, index, row);
            holders.of_all_tasks &= template::is_fixed(source);
            for ((_, session), mib) in caches.by_input.range((input, 0)..=(input, u64::MAX)) {
                let sum = holders.held_mib.entry(*session).or_default();
                *sum = sum.saturating_add(*mib);
                *effort += LOOKUP_COST;
            }
            *effort += LOOKUP_COST + source.len();
            if *effort > PLAN_EFFORT {
                return None;
            }
        }
        Some(holders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_bounded_and_replaces_the_one_before() {
        let inputs: Vec<_> = (0..1_000)
            .map(|fingerprint| CachedInput {
                fingerprint,
                size_mib: 20,
            })
            .collect();
        let mut caches = Caches::default();
        caches.set(1, &inputs);
        caches.set(2, &inputs[..1]);
        assert_eq!(caches.by_input.len(), CACHED_INPUTS + 1);
        caches.set(1, &inputs[999..]);
        caches.set(2, &[]);
        assert_eq!(
            (caches.by_input, caches.by_session.len()),
            ([((999, 1), 20)].into(), 1)
        );
    }
}
