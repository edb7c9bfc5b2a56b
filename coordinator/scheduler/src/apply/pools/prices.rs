//! The prices that the fleet reports.

use proto::internal::NotePrices;

use super::is_name;
use crate::{Outcome, Rejection, State, apply::Transition, limits, resources::pools::read_price};

/// The letters of an ISO 4217 code.
const CURRENCY_LETTERS: usize = 3;

impl State {
    pub(crate) fn admit_prices(&self, note: &NotePrices) -> Result<(), Rejection> {
        let prices = &note.prices;
        Rejection::at_most(
            "prices",
            prices.len(),
            limits::PRICES,
            "a group has {} prices",
        )?;

        if !prices.iter().all(|price| is_name(&price.instance_type)) {
            let most = limits::GROUP_NAME_BYTES;
            let message = format!("an instance type's name has 1 to {most} printable bytes");
            return Err(Rejection::invalid("prices", message));
        }

        if !note.currency.is_empty() && !is_currency(&note.currency) {
            let message = "a currency is an ISO 4217 code, such as `USD`";
            return Err(Rejection::invalid("currency", message));
        }
        Ok(())
    }
}

impl Transition<'_> {
    /// Replaces a group's prices. Changes nothing if the group is gone, or its pool has stopped fetching prices.
    pub fn note_prices(&mut self, note: &NotePrices) -> Outcome {
        let Some(pool) = self.state.pools.get_mut(&*note.pool) else {
            return Outcome::Count(0);
        };
        if !pool.auto_prices {
            return Outcome::Count(0);
        }
        let mut groups = pool.groups.iter_mut();
        let Some(group) = groups.find(|group| *group.name == *note.group) else {
            return Outcome::Count(0);
        };

        group.prices = note.prices.iter().map(read_price).collect();
        group.currency = note.currency.as_str().into();
        Outcome::Count(1)
    }
}

fn is_currency(code: &str) -> bool {
    code.len() == CURRENCY_LETTERS && code.bytes().all(|byte| byte.is_ascii_uppercase())
}
