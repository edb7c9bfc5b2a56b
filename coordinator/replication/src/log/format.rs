//! The on-disk format of a segment. All numbers are little-endian.
//!
//! ```text
//! head    128 bytes   magic 8 | version 4 | crc32c 4 | number 8 | first sequence 8 | member 8 | length 2 | cluster id 64 | 0
//! record  32 bytes    length 4 | crc32c 4 | sequence 8 | synced 8 | kind 4 | 0 4      then payload, then 0 up to 8 bytes
//! ```
//!
//! A record's checksum begins with its segment's number, so that no byte of another segment can pass for it, and
//! covers everything but itself. Records begin at multiples of 8.

use std::ops::Range;

use super::Owner;

pub(super) const HEADER_BYTES: usize = 128;
pub(super) const RECORD_BYTES: usize = 32;
pub(super) const CLUSTER_ID_BYTES: usize = 64;
const MAGIC: &[u8; 8] = b"MILLGLOG";
const VERSION: u32 = 1;
/// Records begin at multiples of this many bytes.
pub(super) const ALIGNMENT: usize = 8;

// The fields of a segment's header.
const HEADER_MAGIC: Range<usize> = 0..8;
const HEADER_VERSION: Range<usize> = 8..12;
const HEADER_CHECKSUM: Range<usize> = 12..16;
const HEADER_NUMBER: Range<usize> = 16..24;
pub(super) const HEADER_FIRST_SEQUENCE: Range<usize> = 24..32;
const HEADER_MEMBER_ID: Range<usize> = 32..40;
const HEADER_CLUSTER_ID_LENGTH: Range<usize> = 40..42;
const HEADER_CLUSTER_ID_START: usize = 42;

// The fields of a record's header.
const RECORD_PAYLOAD_LENGTH: Range<usize> = 0..4;
const RECORD_CHECKSUM: Range<usize> = 4..8;
const RECORD_SEQUENCE: Range<usize> = 8..16;
const RECORD_SYNCED: Range<usize> = 16..24;
const RECORD_KIND: Range<usize> = 24..28;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// `LogState`: first in a segment, and after a compaction.
    State = 1,
    /// `LogWrite`.
    Write = 2,
    /// No payload: the record only carries its `synced` field.
    Mark = 3,
}

impl RecordKind {
    fn from_number(number: u32) -> Option<RecordKind> {
        match number {
            1 => Some(RecordKind::State),
            2 => Some(RecordKind::Write),
            3 => Some(RecordKind::Mark),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    /// The sequence of the first record. The previous segment's records from this sequence on were never acknowledged.
    pub(super) first_sequence: u64,
    pub(super) owner: Owner,
}

pub(super) struct Record<'a> {
    pub(super) sequence: u64,
    pub(super) synced: u64,
    pub(super) kind: RecordKind,
    pub(super) payload: &'a [u8],
    /// The offset of the next record.
    pub(super) end: usize,
}

pub(super) fn segment_name(number: u64) -> String {
    format!("segment-{number:016x}.log")
}

/// The number in a file's name, if the name is exactly what [`segment_name`] gives for it.
pub(super) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("segment-")?.strip_suffix(".log")?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

/// A record's length in bytes, with header and padding.
pub(super) fn record_length(payload: usize) -> u64 {
    (RECORD_BYTES + payload.next_multiple_of(ALIGNMENT)) as u64
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let cluster_id = self.owner.cluster_id.as_bytes();
        let id_length = cluster_id.len().min(CLUSTER_ID_BYTES);

        let mut bytes = [0; HEADER_BYTES];
        bytes[HEADER_MAGIC].copy_from_slice(MAGIC);
        bytes[HEADER_VERSION].copy_from_slice(&VERSION.to_le_bytes());
        bytes[HEADER_NUMBER].copy_from_slice(&self.number.to_le_bytes());
        bytes[HEADER_FIRST_SEQUENCE].copy_from_slice(&self.first_sequence.to_le_bytes());
        bytes[HEADER_MEMBER_ID].copy_from_slice(&self.owner.member_id.to_le_bytes());
        bytes[HEADER_CLUSTER_ID_LENGTH].copy_from_slice(&(id_length as u16).to_le_bytes());
        bytes[cluster_id_field(id_length)].copy_from_slice(&cluster_id[..id_length]);

        let checksum = crc32c::crc32c(&bytes);
        bytes[HEADER_CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// The header at the start of a segment, if it is whole, undamaged and of this version.
    pub(super) fn decode(segment: &[u8]) -> Option<Header> {
        let mut bytes: [u8; HEADER_BYTES] = *segment.first_chunk()?;
        if &bytes[HEADER_MAGIC] != MAGIC || u32_at(&bytes, HEADER_VERSION)? != VERSION {
            return None;
        }

        // The checksum was computed while its own field was zero.
        let checksum = u32_at(&bytes, HEADER_CHECKSUM)?;
        bytes[HEADER_CHECKSUM].fill(0);
        if crc32c::crc32c(&bytes) != checksum {
            return None;
        }

        let id_length = usize::from(u16_at(&bytes, HEADER_CLUSTER_ID_LENGTH)?);
        let cluster_id = bytes.get(cluster_id_field(id_length))?;
        let owner = Owner {
            cluster_id: std::str::from_utf8(cluster_id).ok()?.to_owned(),
            member_id: u64_at(&bytes, HEADER_MEMBER_ID)?,
        };
        Some(Header {
            number: u64_at(&bytes, HEADER_NUMBER)?,
            first_sequence: u64_at(&bytes, HEADER_FIRST_SEQUENCE)?,
            owner,
        })
    }
}

fn cluster_id_field(length: usize) -> Range<usize> {
    HEADER_CLUSTER_ID_START..HEADER_CLUSTER_ID_START + length
}

pub(super) fn encode_record(
    segment: u64,
    sequence: u64,
    synced: u64,
    kind: RecordKind,
    payload: &[u8],
) -> Vec<u8> {
    let mut header = [0; RECORD_BYTES];
    header[RECORD_PAYLOAD_LENGTH].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    header[RECORD_SEQUENCE].copy_from_slice(&sequence.to_le_bytes());
    header[RECORD_SYNCED].copy_from_slice(&synced.to_le_bytes());
    header[RECORD_KIND].copy_from_slice(&(kind as u32).to_le_bytes());

    let padded_length = record_length(payload.len()) as usize;
    let mut record = Vec::with_capacity(padded_length);
    record.extend_from_slice(&header);
    record.extend_from_slice(payload);
    record.resize(padded_length, 0);

    let checksum = record_checksum(segment, &record);
    record[RECORD_CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
    record
}

/// The record at `offset`, if there is a whole and undamaged one.
pub(super) fn decode_record(segment: u64, bytes: &[u8], offset: usize) -> Option<Record<'_>> {
    let payload_start = offset.checked_add(RECORD_BYTES)?;
    let header = bytes.get(offset..payload_start)?;
    let kind = RecordKind::from_number(u32_at(header, RECORD_KIND)?)?;
    let payload_length = u32_at(header, RECORD_PAYLOAD_LENGTH)? as usize;

    let end = payload_start.checked_add(payload_length.next_multiple_of(ALIGNMENT))?;
    let record = bytes.get(offset..end)?;
    if record_checksum(segment, record) != u32_at(header, RECORD_CHECKSUM)? {
        return None;
    }

    Some(Record {
        sequence: u64_at(header, RECORD_SEQUENCE)?,
        synced: u64_at(header, RECORD_SYNCED)?,
        kind,
        payload: &bytes[payload_start..payload_start + payload_length],
        end,
    })
}

fn record_checksum(segment: u64, record: &[u8]) -> u32 {
    let checksum = crc32c::crc32c(&segment.to_le_bytes());
    let checksum = crc32c::crc32c_append(checksum, &record[..RECORD_CHECKSUM.start]);
    crc32c::crc32c_append(checksum, &record[RECORD_CHECKSUM.end..])
}

fn u16_at(bytes: &[u8], field: Range<usize>) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(field)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], field: Range<usize>) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(field)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], field: Range<usize>) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(field)?.try_into().ok()?))
}
