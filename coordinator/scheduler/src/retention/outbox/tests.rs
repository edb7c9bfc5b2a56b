use proto::v1::WebhookState;

use super::*;
use crate::limits;

#[test]
fn a_flood_of_tasks_leaves_capacity_for_jobs_and_survives_a_snapshot() {
    let mut outbox = Outbox {
        open: true,
        ..Outbox::default()
    };
    let flood = (0..).map(|ordinal| UnsentEnd {
        job: 1,
        task: Some(ordinal),
    });
    outbox.add(None, flood, 100_000, 70_000);
    outbox.add(
        Some(&"ann".into()),
        std::iter::once(UnsentEnd { job: 1, task: None }),
        1,
        limits::UNSENT_ENDS,
    );
    assert_eq!((outbox.waiting(), outbox.dropped()), (70_001, 30_000));
    [0, 7, 65_537, 65_538, 69_999]
        .into_iter()
        .for_each(|position| outbox.remove(position));
    let mut read = Outbox::default();
    assert!(outbox.pieces().all(|piece| read.read(piece).is_ok()));
    assert!(read == outbox);
    assert_eq!(Outbox::default().pieces().count(), 0);
}

#[test]
fn an_owner_leaves_capacity_for_the_next_and_gets_back_what_was_sent() {
    let mut outbox = Outbox::default();
    let flood = |outbox: &mut Outbox, owner: &str| {
        let before = outbox.waiting();
        outbox.add(
            Some(&owner.into()),
            std::iter::repeat(UnsentEnd { job: 1, task: None }),
            1_000,
            100,
        );
        outbox.waiting() - before
    };
    assert_eq!(
        ["ann", "ann", "bob", "cat"].map(|owner| flood(&mut outbox, owner)),
        [50, 0, 25, 12]
    );
    (0..75).for_each(|position| outbox.remove(position));
    assert_eq!(outbox.shares.len(), 1);
    assert_eq!(flood(&mut outbox, "ann"), 44);
}

#[test]
fn a_flood_of_webhooks_is_bounded_and_its_owner_learns_what_was_dropped() {
    let mut state = State::new();
    let outbox = state.outbox_mut(Destination::Webhooks);
    (2..=10_002).for_each(|job| outbox.add_webhook(job, Some(&"ann".into()), usize::MAX));
    outbox.add_webhook(1, Some(&"bob".into()), usize::MAX);
    assert_eq!((outbox.waiting(), outbox.dropped()), (10_001, 1));
    let mut read = Outbox::new(Destination::Webhooks);
    assert!(outbox.pieces().all(|piece| read.read(piece).is_ok()));
    assert!(read == *outbox);
    let states =
        [1, 3, 4, 10_002].map(|job| state.webhook_status(job).map(|status| status.state()));
    assert_eq!(
        states,
        [
            Some(WebhookState::Pending),
            None,
            Some(WebhookState::Pending),
            Some(WebhookState::Failed)
        ]
    );
}
