//! The prices that the fleet reports.

use proto::internal::NotePrices;

use crate::{Outcome, Rejection, State, apply::Transition, limits, resources::pools::read_price};

impl State {
    pub(crate) fn admit_prices(&self, note: &NotePrices) -> Result<(), Rejection> {
        Rejection::at_most(
            "prices",
            note.prices.len(),
            limits::PRICES,
            "a group has {} prices",
        )?;
        if !note
            .prices
            .iter()
            .all(|price| super::is_name(&price.instance_type))
        {
            let message = format!(
                "an instance type's name has 1 to {} printable bytes",
                limits::GROUP_NAME_BYTES
            );
            return Err(Rejection::invalid("prices", message));
        }
        if ![0, 3].contains(&note.currency.len())
            || !note.currency.bytes().all(|byte| byte.is_ascii_uppercase())
        {
            return Err(Rejection::invalid(
                "currency",
                "a currency is an ISO 4217 code, such as `USD`",
            ));
        }
        Ok(())
    }
}

impl Transition<'_> {
    /// Changes nothing if the group is gone, or its pool has stopped fetching prices.
    pub fn note_prices(&mut self, note: &NotePrices) -> Outcome {
        let pool = self
            .state
            .pools
            .get_mut(&*note.pool)
            .filter(|pool| pool.auto_prices);
        let group = pool.and_then(|pool| {
            pool.groups
                .iter_mut()
                .find(|group| *group.name == *note.group)
        });
        let Some(group) = group else {
            return Outcome::Count(0);
        };
        group.prices = note.prices.iter().map(read_price).collect();
        group.currency = note.currency.as_str().into();
        Outcome::Count(1)
    }
}
