//! Warnings about budgets and cost limits.

use std::collections::BTreeMap;

use cli_base::{connection::context::Context, view::budget};
use proto::v1::{Budget, ListPoolsRequest, Pool};

/// Warns once of each of these budgets.
pub fn warn_of_budgets<'a>(budgets: impl IntoIterator<Item = &'a Budget>, context: &Context) {
    let distinct: BTreeMap<&str, &Budget> = budgets
        .into_iter()
        .map(|one| (one.name.as_str(), one))
        .collect();
    for one in distinct.into_values() {
        context.note(&format!("warning: {}", budget::describe(one)));
    }
}

/// Warns if no pool has a price, so that `limit` can never be reached.
pub async fn warn_without_prices(limit: &str, grid: &client::Grid, context: &Context) {
    // A failure to find out must not fail the command.
    let Ok(listed) = grid.workers().pools(ListPoolsRequest {}).await else {
        return;
    };
    let is_priced = |pool: &Pool| {
        !pool.prices.is_empty()
            || pool
                .groups
                .iter()
                .any(|group| !group.fetched_prices.is_empty())
    };
    if !listed.pools.iter().any(is_priced) {
        context.note(&format!(
            "warning: {limit} has no effect while no price is known; an operator can set one with \
             `millgrid pool set POOL --price TYPE=0.71`"
        ));
    }
}
