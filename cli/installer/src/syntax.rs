//! The syntax of the options' values: names, regions, networks and the like.

use std::net::Ipv4Addr;

use cli_base::{connection::config::DEV_CONTEXT, grammar::Malformed};
use ipnet::Ipv4Net;

/// The longest address of `--email`.
const MAX_EMAIL_BYTES: usize = 254;

/// Parses the name of a grid.
pub fn name(text: &str) -> Result<String, Malformed> {
    if !is_name(text, 16) || text.len() < 2 || text.ends_with('-') {
        return Err(Malformed::new(
            "use 2 to 16 lower-case letters, digits and `-`, beginning with a letter",
        ));
    }
    if text.starts_with("aws") || text.starts_with("ssm") {
        return Err(Malformed::new(
            "AWS reserves names that begin with `aws` or `ssm`",
        ));
    }
    if text == DEV_CONTEXT {
        return Err(Malformed::new(
            "the context `dev` belongs to `millgrid dev`; choose another name",
        ));
    }
    Ok(text.to_owned())
}

/// Parses a region.
pub fn region(text: &str) -> Result<String, Malformed> {
    let is_region = is_name(text, 32)
        && text.split('-').count() >= 3
        && text.ends_with(|last: char| last.is_ascii_digit());
    is_region
        .then(|| text.to_owned())
        .ok_or_else(|| Malformed::new("expected an AWS region, such as `eu-central-1`"))
}

/// Parses the ID of a machine image.
pub fn image(text: &str) -> Result<String, Malformed> {
    let is_id = |id: &str| {
        (8..=17).contains(&id.len())
            && id
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let id = text
        .strip_prefix("ami-")
        .is_some_and(is_id)
        .then(|| text.to_owned());
    id.ok_or_else(|| Malformed::new("expected the ID of an image, such as `ami-0123456789abcdef0`"))
}

/// A value of `--allow`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allow {
    /// No public load balancer.
    None,
    /// A network that may connect to it.
    Network(Ipv4Net),
}

/// Parses a network, a single address or `none`.
pub fn allow(text: &str) -> Result<Allow, Malformed> {
    if text == "none" {
        return Ok(Allow::None);
    }
    let network = text
        .parse::<Ipv4Net>()
        .ok()
        .or_else(|| text.parse::<Ipv4Addr>().ok().map(Ipv4Net::from));
    let network = network.ok_or_else(|| {
        Malformed::new("expected an IPv4 address, a network such as `203.0.113.0/24`, or `none`")
    })?;
    if network != network.trunc() {
        let whole = network.trunc();
        let address = network.addr();
        return Err(Malformed::new(format!(
            "write `{whole}` for the network, or `{address}` for that address alone"
        )));
    }
    Ok(Allow::Network(network))
}

/// Parses an instance type.
pub fn instance_type(text: &str) -> Result<String, Malformed> {
    let is_size = |size: &str| is_name(&format!("x{size}"), 32) && !size.is_empty();
    if text
        .split_once('.')
        .is_some_and(|(family, size)| is_name(family, 32) && is_size(size))
    {
        return Ok(text.to_owned());
    }
    Err(Malformed::new(format!(
        "`{text}` is not an instance type, such as `m7i.xlarge`"
    )))
}

/// Parses an email address or `none`.
pub fn email(text: &str) -> Result<String, Malformed> {
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && !b"@,;<>".contains(&byte))
    };
    let is_address = text
        .split_once('@')
        .is_some_and(|(user, host)| is_part(user) && is_part(host) && host.contains('.'));
    if text == "none" || (is_address && text.len() <= MAX_EMAIL_BYTES) {
        return Ok(text.to_owned());
    }
    Err(Malformed::new(
        "expected one email address, such as `ops@example.com`, or `none`",
    ))
}

/// Whether the text has only lower-case letters, digits and `-`, and begins with a letter.
pub fn is_name(text: &str, max_bytes: usize) -> bool {
    text.len() <= max_bytes
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_never_widened_silently() {
        assert_eq!(allow("203.0.113.7"), allow("203.0.113.7/32"));
        assert_eq!(allow("none"), Ok(Allow::None));
        assert!(
            allow("203.0.113.7/0")
                .unwrap_err()
                .to_string()
                .contains("`0.0.0.0/0` for the network")
        );
        assert!(allow("2001:db8::/32").is_err());
    }
}
