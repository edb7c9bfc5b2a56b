//! Checks of the kinds of value that several keys share. Each error names the key that it is given.

use std::{net::SocketAddr, time::Duration};

use crate::config::{InvalidConfigError, keys::missing};

/// The limit on configured pauses. A longer pause would be a mistake, since waiting data stays in memory.
const MAX_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) fn word(field: &'static str, text: &str, hint: &'static str) -> InvalidConfigError {
    InvalidConfigError::Value {
        field,
        problem: format!("`{text}` can't be used"),
        hint,
    }
}

pub(super) fn given<T>(key: &str, value: Option<T>) -> Result<T, InvalidConfigError> {
    value.ok_or_else(|| InvalidConfigError::Unreadable(missing(key)))
}

/// Treats an empty text like a key that isn't set.
pub(super) fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Checks a key's value, if the key is set.
pub(super) fn optional<T>(
    field: &'static str,
    text: Option<String>,
    check: fn(&'static str, &str) -> Result<T, InvalidConfigError>,
) -> Result<Option<T>, InvalidConfigError> {
    text.map(|text| check(field, &text)).transpose()
}

/// The items of a text with commas.
pub(super) fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|one| !one.is_empty())
}

pub(super) fn name(field: &'static str, text: String) -> Result<String, InvalidConfigError> {
    let good = (1..=63).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'));
    if good {
        Ok(text)
    } else {
        Err(word(
            field,
            &text,
            "write 1 to 63 letters, digits, `-`, `_` or `.`",
        ))
    }
}

pub(super) fn socket(field: &'static str, text: &str) -> Result<SocketAddr, InvalidConfigError> {
    text.parse().map_err(|_| InvalidConfigError::Value {
        field,
        problem: format!("`{text}` is not an IP:PORT address"),
        hint: "write it as 127.0.0.1:7070",
    })
}

pub(super) fn url(
    field: &'static str,
    text: String,
    scheme: &str,
) -> Result<String, InvalidConfigError> {
    let good = text.starts_with(scheme)
        && text
            .split_once("://")
            .is_some_and(|(_, rest)| !rest.is_empty());
    if good {
        Ok(text)
    } else {
        Err(word(field, &text, "write it as https://HOST:PORT"))
    }
}

pub(super) fn host_and_port(
    field: &'static str,
    text: String,
) -> Result<String, InvalidConfigError> {
    let good = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
    });
    if good {
        Ok(text)
    } else {
        Err(word(field, &text, "write it as HOST:PORT"))
    }
}

/// The URL of a service that [`millgrid_http::Service`] will agree to ask.
pub(super) fn service(
    field: &'static str,
    url: Option<String>,
) -> Result<Option<String>, InvalidConfigError> {
    let Some(url) = url.filter(|url| !url.is_empty()) else {
        return Ok(None);
    };
    match millgrid_http::Service::at(&url) {
        Ok(_) => Ok(Some(url)),
        Err(failure) => Err(InvalidConfigError::Value {
            field,
            problem: failure.to_string(),
            hint: "http:// is allowed only for loopback addresses",
        }),
    }
}

pub(super) fn pause(field: &'static str, text: &str) -> Result<Duration, InvalidConfigError> {
    match humantime::parse_duration(text) {
        Ok(pause) if pause <= MAX_PAUSE => Ok(pause),
        _ => Err(word(
            field,
            text,
            "write a time of at most one day, e.g. `60s`",
        )),
    }
}
