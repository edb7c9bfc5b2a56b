//! Amounts of money, as exact billionths, and the periods of budgets.

use proto::{sizes::decimal, v1::BudgetPeriod};

use super::Malformed;

const NANOS_PER_UNIT: u64 = 1_000_000_000;
/// The largest budget or cost limit, in the currency of the prices.
const MAX_AMOUNT: u64 = 10_000_000_000;

/// An amount, which may be zero.
pub fn nanos(text: &str) -> Result<u64, Malformed> {
    let amount = decimal(text).filter(|(value, scale)| *value <= u128::from(MAX_AMOUNT) * scale);
    amount
        .map(|(value, scale)| (value * u128::from(NANOS_PER_UNIT) / scale) as u64)
        .ok_or_else(|| {
            Malformed::new(format!(
                "expected an amount up to {MAX_AMOUNT} without a currency, e.g. `20` or `0.50`"
            ))
        })
}

/// The value of `--max-cost` in a submit.
pub fn max_cost(text: &str) -> Result<u64, Malformed> {
    match nanos(text)? {
        0 => Err(Malformed::new(
            "the limit is zero; give more, or leave the option out for no limit",
        )),
        nanos => Ok(nanos),
    }
}

/// The value of `job set --max-cost`. The result for `none` is 0.
pub fn limit(text: &str) -> Result<u64, Malformed> {
    if text == "none" {
        return Ok(0);
    }
    match nanos(text)? {
        0 => Err(Malformed::new(
            "the limit is zero; `none` removes it, and `millgrid job hold` holds the job",
        )),
        nanos => Ok(nanos),
    }
}

/// The text that [`nanos`] reads as this amount.
pub fn exact(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / NANOS_PER_UNIT, nanos % NANOS_PER_UNIT);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The value of `--per`.
pub fn period(text: &str) -> Result<BudgetPeriod, Malformed> {
    match text {
        "day" => Ok(BudgetPeriod::Day),
        "week" => Ok(BudgetPeriod::Week),
        "month" => Ok(BudgetPeriod::Month),
        _ => Err(Malformed::new("expected `day`, `week` or `month`")),
    }
}
