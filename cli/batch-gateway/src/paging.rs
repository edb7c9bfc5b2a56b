//! Page sizes and tokens.

use std::{collections::BTreeMap, time::Duration};

use super::error::{ApiError, ApiResult, ensure, invalid};

/// A search that has taken this long returns a short page.
pub const SEARCH_TIME: Duration = Duration::from_secs(5);

/// The requested page size, which is `most` by default.
pub fn page_size(field: &str, asked: Option<usize>, most: usize) -> ApiResult<usize> {
    let size = asked.unwrap_or(most);
    ensure(
        (1..=most).contains(&size),
        field,
        &format!("must be from 1 to {most}"),
    )
    .map(|()| size)
}

pub fn invalid_token() -> ApiError {
    invalid(
        "nextToken",
        "is invalid; pass the token of the previous answer",
    )
}

/// The grid's page token as a `nextToken`.
pub fn next_token(token: String) -> Option<String> {
    Some(token).filter(|token| !token.is_empty())
}

/// A page of a complete list, and the next token. A token names an item, so it stays valid when others are deleted.
pub fn page_by_name<T>(
    mut all: BTreeMap<String, T>,
    size: usize,
    token: &str,
) -> ApiResult<(Vec<T>, Option<String>)> {
    let first = if token.is_empty() {
        ""
    } else {
        token.strip_prefix("from/").ok_or_else(invalid_token)?
    };
    let mut rest = all.split_off(first).into_iter();
    let page = rest.by_ref().take(size).map(|(_, item)| item).collect();
    Ok((page, rest.next().map(|(name, _)| format!("from/{name}"))))
}

/// Reads `N` numbers that are joined by hyphens.
pub fn numbers<const N: usize>(text: &str) -> Option<[u64; N]> {
    text.split('-')
        .map(|number| number.parse().ok())
        .collect::<Option<Vec<u64>>>()?
        .try_into()
        .ok()
}
