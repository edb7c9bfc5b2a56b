//! The published outputs of a job's tasks. They stay encoded, and neighbouring tasks share one allocation.

use std::sync::Arc;

use bytes::Buf;
use prost::{
    Message,
    encoding::{decode_varint, encode_varint},
};
use proto::{internal::state_tasks, v1::Manifest};

use super::small_map::SmallMap;
use crate::retention::memory::allocated;

/// Tasks in a block. A publication copies its block.
const BLOCK: u32 = 16;
/// The most bytes that the earlier publications of one task take. The oldest are forgotten first.
const MAX_EARLIER_BYTES: usize = 64 << 10;

/// The outputs that an accepted attempt published on S3.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Published {
    pub attempt: u32,
    /// The manifest, without upload ids and parts, which mean nothing any more.
    pub manifest: Manifest,
    pub etags: Vec<String>,
    /// The attempt's revision, present from [`crate::Feature::AttemptResults`] on.
    pub revision: Option<u32>,
    /// The wall clock of the entry that recorded the publication, present likewise.
    pub published_ms: Option<i64>,
    /// The task's last publication under each earlier revision, oldest first. These have no earlier ones themselves.
    pub earlier: Vec<Published>,
    /// The wall clock at which a later attempt first ended the task as failed or cancelled. Recorded from
    /// [`crate::Feature::ReadableSuperseded`] on.
    pub rerun_failed_ms: Option<i64>,
    /// The wall clock at which a later attempt first succeeded without outputs, recorded likewise.
    pub emptied_ms: Option<i64>,
}

impl Published {
    /// Takes over the publications that this one supersedes, except one of its own revision.
    pub fn supersede(&mut self, mut former: Self) {
        let mut earlier = std::mem::take(&mut former.earlier);
        earlier.push(former);
        earlier.retain(|one| one.revision.is_some() && one.revision != self.revision);

        let mut bytes = 0;
        let fitting = earlier
            .iter()
            .rev()
            .take_while(|one| {
                bytes += one.bytes();
                bytes <= MAX_EARLIER_BYTES
            })
            .count();
        self.earlier = earlier.split_off(earlier.len() - fitting);
    }

    /// The stored form, for the task with this ordinal.
    pub fn into_message(self, ordinal: u32) -> state_tasks::Published {
        let earlier = self.earlier.into_iter().map(|one| one.into_message(0));
        state_tasks::Published {
            ordinal,
            attempt: self.attempt,
            manifest: Some(self.manifest),
            etags: self.etags,
            revision: self.revision,
            published_ms: self.published_ms,
            earlier: earlier.collect(),
            rerun_failed_ms: self.rerun_failed_ms,
            emptied_ms: self.emptied_ms,
        }
    }

    /// The bytes of the manifest and the ETags. This is part of the rules, so it must never change.
    fn bytes(&self) -> usize {
        let etags_bytes: usize = self.etags.iter().map(String::len).sum();
        self.manifest.encoded_len() + etags_bytes
    }
}

impl From<state_tasks::Published> for Published {
    fn from(message: state_tasks::Published) -> Self {
        Self {
            attempt: message.attempt,
            manifest: message.manifest.unwrap_or_default(),
            etags: message.etags,
            revision: message.revision,
            published_ms: message.published_ms,
            earlier: message.earlier.into_iter().map(Self::from).collect(),
            rerun_failed_ms: message.rerun_failed_ms,
            emptied_ms: message.emptied_ms,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Outputs {
    /// For each task with outputs, in order: its position in the block, a length, and a message of that length.
    blocks: SmallMap<Arc<[u8]>>,
    /// Derived: the memory of all blocks.
    block_bytes: u64,
}

impl Outputs {
    pub fn is_empty(&self) -> bool {
        self.blocks.len() == 0
    }

    pub fn get(&self, ordinal: u32) -> Option<Published> {
        let mut entries = entries(self.blocks.get(&(ordinal / BLOCK))?);
        entries
            .find(|(position, _)| *position == ordinal % BLOCK)
            .map(|(_, message)| decode(message))
    }

    /// The outputs of the tasks from this ordinal on.
    pub fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, Published)> {
        let blocks = self.blocks.range(first / BLOCK..);
        blocks
            .flat_map(|(number, block)| {
                entries(block).map(move |(at, message)| (number * BLOCK + at, message))
            })
            .filter(move |(ordinal, _)| *ordinal >= first)
            .map(|(ordinal, message)| (ordinal, decode(message)))
    }

    /// Sets or replaces a task's outputs.
    pub fn insert(&mut self, ordinal: u32, published: Published) {
        let message = published.into_message(0);
        self.insert_encoded(ordinal / BLOCK, ordinal % BLOCK, &message.encode_to_vec());
    }

    /// Adds the outputs of other tasks, and shares their blocks where possible.
    pub fn extend(&mut self, other: &Self) {
        for (number, block) in other.blocks.range(..) {
            if self.blocks.contains_key(number) {
                entries(block).for_each(|(position, message)| {
                    self.insert_encoded(*number, position, message)
                });
            } else {
                self.set_block(*number, block.clone());
            }
        }
    }

    pub fn footprint(&self) -> u64 {
        self.blocks.footprint() + self.block_bytes
    }

    fn insert_encoded(&mut self, number: u32, position: u32, message: &[u8]) {
        let former = self.blocks.get(&number).map_or(&[][..], |block| block);
        let before = entries(former).take_while(|(other, _)| *other < position);
        let after = entries(former).skip_while(|(other, _)| *other <= position);
        let mut block = Vec::with_capacity(former.len() + message.len() + 8);
        for (position, message) in before.chain([(position, message)]).chain(after) {
            block.push(position as u8);
            encode_varint(message.len() as u64, &mut block);
            block.extend_from_slice(message);
        }
        self.set_block(number, block.into());
    }

    fn set_block(&mut self, number: u32, block: Arc<[u8]>) {
        let footprint = |block: &[u8]| allocated(16 + block.len() as u64);
        self.block_bytes += footprint(&block);
        self.block_bytes -= self
            .blocks
            .insert(number, block)
            .map_or(0, |former| footprint(&former));
    }
}

/// The positions and messages in a block.
fn entries(mut block: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let position = block.try_get_u8().ok()?;
        let length = decode_varint(&mut block).expect("this module wrote the block");
        Some((position.into(), block.split_off(..length as usize)?))
    })
}

fn decode(message: &[u8]) -> Published {
    state_tasks::Published::decode(message)
        .expect("this module encoded it")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The attempts that remain, oldest first, after publications of these revisions with an ETag of so many bytes each.
    fn kept(revisions: &[u32], bytes: usize) -> Vec<u32> {
        let mut outputs = Outputs::default();
        for (attempt, revision) in (1..).zip(revisions) {
            let mut published = Published {
                attempt,
                etags: vec!["e".repeat(bytes)],
                revision: Some(*revision),
                ..Published::default()
            };
            if let Some(former) = outputs.get(0) {
                published.supersede(former);
            }
            outputs.insert(0, published);
        }

        let last = outputs.get(0).expect("it was inserted");
        let all = last.earlier.iter().chain([&last]);
        all.map(|one| one.attempt).collect()
    }

    #[test]
    fn a_task_keeps_its_last_publication_of_each_revision_within_a_limit() {
        assert_eq!(kept(&[0, 0, 1, 1, 3], 1), [2, 4, 5]);
        assert_eq!(kept(&[0, 1, 2, 3, 4], MAX_EARLIER_BYTES / 2), [3, 4, 5]);
    }
}
