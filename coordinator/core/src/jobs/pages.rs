//! The size and the tokens of a page in a list.

use proto::internal::Refusal;

use crate::{limits, refusal::invalid};

pub(super) fn page_size(asked: u32, default: usize) -> usize {
    if asked == 0 {
        default
    } else {
        (asked as usize).min(limits::MAX_PAGE_SIZE)
    }
}

pub(super) fn page_start<T: std::str::FromStr>(token: &str) -> Result<Option<T>, Refusal> {
    if token.is_empty() {
        return Ok(None);
    }
    let malformed = |_| {
        invalid(
            "page_token",
            format!("invalid page token `{token}`"),
            "start again without a page token",
        )
    };
    token.parse().map(Some).map_err(malformed)
}

pub(super) fn token<T: ToString>(next: Option<T>) -> String {
    next.map(|next| next.to_string()).unwrap_or_default()
}
