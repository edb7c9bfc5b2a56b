//! Machines whose tasks would cost half as much or less on another size.

use super::{Supply, supply_of};
use crate::{
    State,
    resources::{
        pools::Size,
        session::Session,
        shape::{Resource, Shape},
    },
};

impl State {
    /// The sessions of the machines that are oversized for the resources in use, or idle while there is a much cheaper size.
    pub fn oversized(&self) -> Vec<u64> {
        let sizes = self.sizes();
        let mut found = Vec::new();
        for own in &sizes {
            let machines = own
                .pool
                .machines
                .iter()
                .filter(|(_, machine)| machine.group == own.group.name);
            found.extend(
                machines
                    .filter_map(|(name, machine)| self.session_on(name, machine))
                    .filter(|id| {
                        let session = &self.sessions[id];
                        session.accepts()
                            && sizes.iter().any(|other| {
                                replacements(own, other, &session.holds.used).is_some()
                            })
                    }),
            );
        }
        found
    }

    /// The pool that could replace a group's machine which has been oversized since this log time, if all its tasks have
    /// started since then. While an older task runs, the machine is paid for anyway, and its room is free.
    pub fn cheaper_pool(
        &self,
        id: u64,
        group: &str,
        since_ms: u64,
        supplies: &[Supply],
    ) -> Option<&str> {
        let session = self.sessions.get(&id)?;
        self.oldest_grant_ms(session)
            .filter(|granted_ms| *granted_ms > since_ms)?;
        if !session.claims.is_empty()
            || self
                .reservations()
                .iter()
                .any(|one| one.sessions.contains(&id))
        {
            return None;
        }
        let sizes = self.sizes();
        let capacity = self.pool_capacity();
        let own = sizes
            .iter()
            .find(|size| size.name == session.descriptor.pool && *size.group.name == *group)?;
        let can_replace = |other: &&Size| {
            let most = supply_of(supplies, other).map_or(0, |at| supplies[at].most);
            let most = u64::from(most.min(capacity.places(other.name, other.pool)));
            replacements(own, other, &session.holds.used).is_some_and(|count| count <= most)
                && self.could_move(session, other)
        };
        sizes
            .iter()
            .filter(can_replace)
            .min_by_key(|other| other.price)
            .map(|other| other.name)
    }

    fn could_move(&self, session: &Session, other: &Size) -> bool {
        let could_move = |(id, ordinal): &(u64, u32)| {
            let job = self.jobs.get(*id)?;
            let shape = job
                .records
                .get(ordinal)?
                .lease()?
                .shape(job.settings.shape());
            Some(
                job.settings.requirements.nodes == 0
                    && shape.fits(&other.next.capacity)
                    && job.settings.requirements.unmet(&other.next).is_none(),
            )
        };
        session
            .holds
            .leases
            .iter()
            .all(|lease| could_move(lease) == Some(true))
    }
}

/// The number of `other` machines that have the `used` resources, if they cost at most half of `own`.
fn replacements(own: &Size, other: &Size, used: &Shape) -> Option<u64> {
    let mut count = 1;
    for resource in Resource::ALL
        .into_iter()
        .filter(|resource| used.amount(*resource) > 0)
    {
        count = count.max(
            (used.amount(resource) - 1).checked_div(other.next.capacity.amount(resource))? + 1,
        );
    }
    let wastes_gpus = used.gpus == 0 && other.next.capacity.gpus > 0;
    (!wastes_gpus && other.price.saturating_mul(count) <= own.price / 2).then_some(count)
}
