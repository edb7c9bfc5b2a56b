//! An outbox in a snapshot.

use std::{collections::BTreeMap, iter, sync::Arc};

use bytes::Bytes;
use proto::{internal::StateOutbox, v1::Destination};

use super::{JobCopy, Notice, Outbox, UnsentEnd};
use crate::SnapshotError;

/// Ends in one piece.
const ENDS_PER_PIECE: usize = 65_536;
/// Statuses of webhooks in one piece.
const DELIVERIES_PER_PIECE: usize = 1_024;
/// A piece of copies ends with the one that reaches this size.
const COPIES_PIECE_BYTES: u64 = 512 << 10;

impl Outbox {
    /// The outbox's snapshot pieces. A never used outbox has none, so older releases can read that snapshot.
    pub(super) fn pieces(&self) -> impl Iterator<Item = StateOutbox> + '_ {
        let is_unused = *self == Self::new(self.destination);
        let empty = (self.ends.is_empty() && !is_unused).then(|| self.header());
        let ends = self
            .ends
            .keys()
            .step_by(ENDS_PER_PIECE)
            .map(|first| self.piece_from(*first));
        let mut rest = self.deliveries.messages();
        let deliveries = iter::from_fn(move || {
            let deliveries: Vec<_> = rest.by_ref().take(DELIVERIES_PER_PIECE).collect();
            (!deliveries.is_empty()).then(|| StateOutbox {
                deliveries,
                ..self.header()
            })
        });
        empty
            .into_iter()
            .chain(ends)
            .chain(deliveries)
            .chain(self.pieces_of_copies())
    }

    fn pieces_of_copies(&self) -> impl Iterator<Item = StateOutbox> + '_ {
        let mut rest = self.copies.iter();

        iter::from_fn(move || {
            let mut piece = self.header();
            let mut bytes = 0;
            while bytes < COPIES_PIECE_BYTES
                && let Some(copy) = rest.next()
            {
                bytes += copy.bytes();
                piece.copies.push(copy.0.clone());
            }

            (!piece.copies.is_empty()).then_some(piece)
        })
    }

    fn header(&self) -> StateOutbox {
        StateOutbox {
            destination: self.destination.into(),
            open: self.open,
            all_tasks: self.all_tasks,
            first: self.first(),
            dropped: self.dropped,
            first_restored_session: self.first_restored_session,
            ..StateOutbox::default()
        }
    }

    fn piece_from(&self, first: u64) -> StateOutbox {
        let mut piece = self.header();
        let mut numbers = BTreeMap::new();
        let following = self
            .since(first + 1)
            .map(|(position, _)| position)
            .chain([self.next]);
        for ((position, (notice, owner)), next) in
            self.ends.range(first..).zip(following).take(ENDS_PER_PIECE)
        {
            let (job, task) = match *notice {
                Notice::End(end) => (end.job, end.task.map_or(0, |ordinal| ordinal + 1)),
                Notice::Slot { schedule, run } => {
                    piece.slots.push(piece.jobs.len() as u32);
                    (schedule, run)
                }
            };
            piece.jobs.push(job);
            piece.tasks.push(task);
            piece.gaps.push(next - position - 1);
            piece
                .owner_numbers
                .push(owner.as_deref().map_or(0, |owner| {
                    *numbers.entry(owner).or_insert_with(|| {
                        piece.owners.push(owner.to_owned());
                        piece.owners.len() as u32
                    })
                }));
        }
        // Members of older releases must compute the same digest.
        if piece.owners.is_empty() {
            piece.owner_numbers.clear();
        }
        if piece.gaps.iter().all(|gap| *gap == 0) {
            piece.gaps.clear();
        }
        piece
    }

    pub(super) fn read(&mut self, piece: StateOutbox) -> Result<(), SnapshotError> {
        self.next = self.next.max(piece.first);
        if Destination::try_from(piece.destination).is_err()
            || piece.jobs.len() != piece.tasks.len()
            || piece
                .gaps
                .iter()
                .copied()
                .fold(self.next, u64::saturating_add)
                > u64::MAX / 2
        {
            return Err(SnapshotError("an outbox that no grid has written"));
        }
        (self.open, self.all_tasks, self.dropped) = (piece.open, piece.all_tasks, piece.dropped);
        self.first_restored_session = piece.first_restored_session;
        let owners: Vec<Arc<str>> = piece.owners.into_iter().map(Arc::from).collect();
        let mut numbers = piece.owner_numbers.into_iter();
        let mut gaps = piece.gaps.into_iter();
        let mut slots = piece.slots.into_iter().peekable();
        for ((job, task), position) in piece.jobs.into_iter().zip(piece.tasks).zip(0..) {
            let owner = numbers
                .next()
                .and_then(|number| owners.get(number.checked_sub(1)? as usize));
            let notice = match slots.next_if_eq(&position) {
                Some(_) => Notice::Slot {
                    schedule: job,
                    run: task,
                },
                None => Notice::End(UnsentEnd {
                    job,
                    task: task.checked_sub(1),
                }),
            };
            self.push(notice, owner);
            self.next += gaps.next().unwrap_or(0);
        }
        for delivery in piece.deliveries {
            self.deliveries.record(
                delivery.job,
                delivery.position,
                &delivery.status.unwrap_or_default(),
            );
        }
        for mut copy in piece.copies {
            // A slice would keep the whole piece in memory.
            copy.record = Bytes::copy_from_slice(&copy.record);
            self.copies.insert(JobCopy(copy));
        }
        Ok(())
    }
}
