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

/// The outputs that an accepted attempt published on S3.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Published {
    pub attempt: u32,
    /// The manifest, without upload ids and parts, which mean nothing any more.
    pub manifest: Manifest,
    pub etags: Vec<String>,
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
    pub fn insert(
        &mut self,
        ordinal: u32,
        Published {
            attempt,
            manifest,
            etags,
        }: Published,
    ) {
        let message = state_tasks::Published {
            ordinal: 0,
            attempt,
            manifest: Some(manifest),
            etags,
        };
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
    let message = state_tasks::Published::decode(message).expect("this module encoded it");
    Published {
        attempt: message.attempt,
        manifest: message.manifest.unwrap_or_default(),
        etags: message.etags,
    }
}
