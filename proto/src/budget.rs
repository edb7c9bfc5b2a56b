//! The use of a budget, and amounts of money as text.

use crate::v1::Budget;

impl Budget {
    /// The spending in percent of the limit. It is rounded down, so only a spent budget has 100 or more.
    pub fn spent_percent(&self) -> u64 {
        let percent = (u128::from(self.spent_nanos) * 100).checked_div(self.limit_nanos.into());
        percent.unwrap_or(100).try_into().unwrap_or(u64::MAX)
    }
}

/// An amount and its currency, which may be empty: `12.50 USD`. Below 0.01 it has as many decimals as show two digits.
pub fn money(nanos: u64, currency: &str) -> String {
    let decimals = nanos
        .checked_ilog10()
        .filter(|power| *power < 7)
        .map_or(2, |power| (10 - power).min(9));
    let step = 10_u64.pow(9 - decimals);
    let scale = 10_u64.pow(decimals);
    let rounded = nanos.saturating_add(step / 2) / step;
    let width = decimals as usize;
    format!("{}.{:0width$} {currency}", rounded / scale, rounded % scale)
        .trim_end()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_rounded_but_never_to_zero() {
        let texts = [0, 1, 31_400, 50_000_000, 1_999_000_000].map(|nanos| money(nanos, ""));
        assert_eq!(texts, ["0.00", "0.000000001", "0.000031", "0.05", "2.00"]);
        assert_eq!(money(12_500_000_000, "USD"), "12.50 USD");
    }
}
