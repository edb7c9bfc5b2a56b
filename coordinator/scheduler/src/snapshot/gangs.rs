//! The state of multi-node jobs in a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use proto::{
    internal::{state_header, state_jobs, state_tasks},
    v1::Cause,
};

use super::{SnapshotError, fact_bytes, fact_from};
use crate::{
    GangReservation,
    job::{Gang, NodeEnd},
};

impl Gang {
    pub(super) fn encode(&self) -> state_jobs::Gang {
        state_jobs::Gang {
            addresses: self.addresses.clone(),
            port: self.port,
            ready_by_ms: self.ready_by_ms,
            first_failure: self.first_failure,
            stopped: self.stopped.unwrap_or_default().into(),
        }
    }

    pub(super) fn decode(gang: state_jobs::Gang) -> Arc<Self> {
        let stopped = if_set(gang.stopped());
        let state_jobs::Gang {
            addresses,
            port,
            ready_by_ms,
            first_failure,
            ..
        } = gang;
        Arc::new(Self {
            addresses,
            port,
            ready_by_ms,
            first_failure,
            stopped,
        })
    }
}

impl NodeEnd {
    pub(super) fn encode(&self) -> state_tasks::NodeEnd {
        state_tasks::NodeEnd {
            fact: fact_bytes(&self.fact).into(),
            kill_cause: self.killed.unwrap_or_default().into(),
            retryable: self.retryable,
            manifest: self.manifest.clone(),
        }
    }

    pub(super) fn decode(end: &state_tasks::NodeEnd) -> Result<Arc<Self>, SnapshotError> {
        Ok(Arc::new(Self {
            fact: fact_from(&end.fact).ok_or(SnapshotError("a fact that can't be read"))?,
            killed: if_set(end.kill_cause()),
            retryable: end.retryable,
            // A slice would keep its whole piece in memory.
            manifest: end.manifest.as_deref().map(Bytes::copy_from_slice),
        }))
    }
}

impl GangReservation {
    pub(super) fn encode((pool, kept): (&Arc<str>, &Self)) -> state_header::GangReservation {
        let pool = pool.to_string();
        let zone = kept.zone.to_string();
        state_header::GangReservation {
            pool,
            job_id: kept.job,
            zone,
            sessions: kept.sessions.clone(),
        }
    }

    pub(super) fn decode(kept: state_header::GangReservation) -> (Arc<str>, Self) {
        (
            kept.pool.into(),
            Self {
                job: kept.job_id,
                zone: kept.zone.into(),
                sessions: kept.sessions,
            },
        )
    }
}

fn if_set(cause: Cause) -> Option<Cause> {
    (cause != Cause::Unspecified).then_some(cause)
}
