//! What reservations ask of the pools.

use scheduler::{Offer, State};

use super::render;

/// The machines to start, keep and stop, if each pool has one group without a name.
pub fn describe(state: &State) -> String {
    let heard = state.sessions().map(|session| session.id).collect();
    let offer = |pool| Offer {
        pool,
        group: String::new(),
        zones: Vec::new(),
    };
    let offers: Vec<Offer> = state.pool_names().into_iter().map(offer).collect();
    let demand = state.gang_demand(&heard, &offers, state.time_ms());

    let mut parts = Vec::new();
    for session in demand.spared {
        parts.push(format!("keep session {session}"));
    }
    for (machine, job) in demand.displaced {
        parts.push(format!("stop {machine} for job {job}"));
    }
    for (pool, count) in demand.held {
        parts.push(format!("hold {count} of {pool}"));
    }
    for launch in demand.launches {
        parts.push(format!(
            "start {} of {} for job {}",
            launch.count, launch.pool, launch.job
        ));
    }
    render::list(parts.into_iter(), "; ")
}
