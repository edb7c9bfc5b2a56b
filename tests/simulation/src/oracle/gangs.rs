//! The invariants of multi-node jobs: all nodes are granted together (G1), start only when all are ready (G2), and publish
//! only when all have succeeded (G4). `world::workers` checks that two attempts never run at once (G3).

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{AttemptKey, Cause};
use scheduler::{End, Event, Feature};
use worker_core::Key;

use super::Oracle;
use crate::{features::NODES_LABEL, figures::Figures};

impl Oracle {
    /// The number of nodes that a job's client has asked for; 0 for an ordinary job.
    pub(crate) fn nodes(&self, job: u64) -> u32 {
        self.state
            .labels(job)
            .and_then(|labels| labels.get(NODES_LABEL)?.parse().ok())
            .unwrap_or_default()
    }

    /// An attempt and, if it is a node, the other nodes of its job's attempt.
    pub(super) fn peers(&self, key: Key) -> Vec<Key> {
        match self.nodes(key.job) {
            0 => vec![key],
            nodes => (0..nodes).map(|ordinal| Key { ordinal, ..key }).collect(),
        }
    }

    /// Checks the grants and publications of an entry that has been applied.
    pub(super) fn check_gangs(&mut self, events: &[Event], figures: &mut Figures) {
        let mut grants: BTreeMap<u64, Vec<(u64, AttemptKey)>> = BTreeMap::new();
        for event in events {
            match event {
                Event::Granted { session, key, .. } if self.nodes(key.job_id) > 0 => {
                    grants.entry(key.job_id).or_default().push((*session, *key));
                }
                Event::AttemptEnded {
                    key,
                    cause: Cause::ExitCode,
                    end: End::Retried { .. },
                    ..
                } if self.nodes(key.job_id) > 0 => {
                    let keeps_turn = self
                        .state
                        .reservations()
                        .iter()
                        .any(|one| one.job_id == key.job_id);
                    if keeps_turn && self.state.has(Feature::Reservations) {
                        self.violated(
                            "R2",
                            format!(
                                "job {} has ended itself, and keeps a reservation",
                                key.job_id
                            ),
                        );
                    }
                }
                Event::PublicationAssigned { key, .. } if self.nodes(key.job_id) > 0 => {
                    let peers = self.peers((*key).into());
                    if let Some(peer) = peers
                        .iter()
                        .find(|peer| self.ended.get(peer) != Some(&Cause::ExitCode))
                    {
                        self.violated(
                            "G4",
                            format!("a node publishes its outputs, and {peer} has not succeeded"),
                        );
                    }
                }
                _ => {}
            }
        }
        for (job, grants) in grants {
            figures.gangs += 1;
            let zone_of = |session: u64| {
                self.state
                    .worker(&self.state.session(session)?.worker)?
                    .labels
                    .remove("zone")
            };
            let sessions: BTreeSet<u64> = grants.iter().map(|(session, _)| *session).collect();
            let zones: BTreeSet<String> = sessions.iter().copied().filter_map(zone_of).collect();
            let keys: Vec<Key> = grants.iter().map(|(_, key)| Key::from(*key)).collect();
            if keys != self.peers(keys[0]) || sessions.len() != keys.len() || zones.len() > 1 {
                let detail = format!(
                    "job {job} of {} nodes is granted {grants:?} in {zones:?}",
                    self.nodes(job)
                );
                self.violated("G1", detail);
            }
        }
    }

    /// A node has staged its inputs.
    pub(crate) fn staged(&mut self, key: Key) {
        self.staged.insert(key);
    }

    pub(super) fn check_barrier(&mut self, key: Key) {
        let late = self
            .peers(key)
            .into_iter()
            .find(|peer| !self.staged.contains(peer));
        if let Some(late) = late.filter(|_| self.nodes(key.job) > 0) {
            self.violated("G2", format!("{key} was started before {late} was ready"));
        }
    }
}
