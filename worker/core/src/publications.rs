//! Uploads of accepted attempts that this session has to complete.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{Manifest, PublicationFailed, Publish, Published, report_item::Item};

use crate::{
    Core, Effect, Key, PublishFailure,
    attempts::clip,
    timer::Timer,
    timing::{MAX_DOUBLINGS, MAX_PUBLISH_RETRY_MS, MIN_PUBLISH_RETRY_MS},
};

/// A publication is entered by an instruction; left when the report of its end is acknowledged, or with the session.
/// After a crash of the agent the coordinator asks again, and completing again changes nothing.
#[derive(Debug)]
enum PublicationState {
    /// The driver is completing the uploads.
    Working,
    /// A transient failure occurred; a retry is scheduled.
    Waiting,
    /// The publication's end is in the upstream.
    Reported,
}

#[derive(Debug)]
struct Publication {
    stage: PublicationState,
    tries: u32,
    manifest: Manifest,
    index: u64,
    has_checkpoint: bool,
}

impl Publication {
    /// The delay before the next try, which doubles with each transient failure.
    fn retry_delay_ms(&self) -> u64 {
        let doubled_ms = MIN_PUBLISH_RETRY_MS << self.tries.min(MAX_DOUBLINGS);
        doubled_ms.min(MAX_PUBLISH_RETRY_MS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Publications {
    all: BTreeMap<Key, Publication>,
    /// The publications in [`PublicationState::Waiting`], by the time of their next try.
    again: BTreeSet<Timer>,
}

impl Publications {
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.all.keys().copied()
    }

    pub(crate) fn remove(&mut self, key: Key) {
        self.all.remove(&key);
    }

    pub(crate) fn timer_ms(&self) -> Option<u64> {
        self.again.first().map(|timer| timer.due_ms)
    }
}

impl Core {
    /// Whether outputs are being published, or the grid has yet to acknowledge that they are.
    pub fn is_publishing(&self) -> bool {
        !self.publications.all.is_empty()
    }

    /// Takes the grid's order to complete an attempt's uploads; a repeat changes nothing.
    pub(crate) fn publish(&mut self, publish: Publish) {
        let Some(key) = publish.attempt.map(Key::from) else {
            return;
        };
        let Some(manifest) = publish.manifest else {
            return;
        };
        if self.publications.all.contains_key(&key) {
            return;
        }

        // An agent that was restarted doesn't know that this end was accepted, and may be uploading once more.
        self.end_was_accepted(key);

        let publication = Publication {
            stage: PublicationState::Working,
            tries: 0,
            manifest: manifest.clone(),
            index: publish.task_index,
            has_checkpoint: publish.has_checkpoint,
        };
        self.publications.all.insert(key, publication);
        self.effects.push(Effect::Publish {
            key,
            manifest,
            index: publish.task_index,
        });
    }

    /// Reports the result of a publication, or plans another try after a transient failure.
    pub(crate) fn publish_ended(&mut self, key: Key, result: Result<Vec<String>, PublishFailure>) {
        let Some(publication) = self.publications.all.get_mut(&key) else {
            return;
        };
        if !matches!(publication.stage, PublicationState::Working) {
            return;
        }

        let item = match result {
            Ok(etags) => Item::Published(Published { etags }),
            Err(PublishFailure::Final { detail, retryable }) => {
                Item::PublicationFailed(PublicationFailed {
                    detail: clip(detail),
                    retryable,
                })
            }
            Err(PublishFailure::Passing { .. }) => {
                let due_ms = self.now_ms + publication.retry_delay_ms();
                publication.tries += 1;
                publication.stage = PublicationState::Waiting;
                self.publications.again.insert(Timer { due_ms, key });
                return;
            }
        };

        publication.stage = PublicationState::Reported;
        self.queue_report(key, item);
    }

    /// Forgets a publication that the grid has accepted. Its task has succeeded, and needs no checkpoints any more.
    pub(crate) fn publication_accepted(&mut self, key: Key) {
        if let Some(publication) = self.publications.all.remove(&key)
            && publication.has_checkpoint
        {
            self.effects.push(Effect::DeleteCheckpoints { key });
        }
    }

    /// Retries the publications whose delay is over.
    pub(crate) fn publish_again(&mut self) {
        while let Some(timer) = self.publications.again.first().copied()
            && timer.is_due(self.now_ms)
        {
            self.publications.again.pop_first();

            if let Some(publication) = self.publications.all.get_mut(&timer.key)
                && matches!(publication.stage, PublicationState::Waiting)
            {
                publication.stage = PublicationState::Working;
                self.effects.push(Effect::Publish {
                    key: timer.key,
                    manifest: publication.manifest.clone(),
                    index: publication.index,
                });
            }
        }
    }

    pub(crate) fn drop_publication(&mut self, key: Key) {
        if let Some(publication) = self.publications.all.remove(&key)
            && matches!(publication.stage, PublicationState::Working)
        {
            self.effects.push(Effect::BreakOffPublish { key });
        }
    }
}
