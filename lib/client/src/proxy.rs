//! The HTTP proxy that a user's environment names, and the hosts that it applies to.
//!
//! The Python package has the same rule. `proxy/cases.txt` holds the cases of both.

mod exceptions;
mod tunnel;

use std::{env, fmt};

use base64::{Engine, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;
use tonic::transport::Uri;

/// In each list, the first variable that isn't empty counts.
const PROXY_VARIABLES: [&str; 2] = ["https_proxy", "HTTPS_PROXY"];
const EXCEPTION_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];

const DEFAULT_PORT: u16 = 80;

/// An HTTP proxy. It is displayed by its address and its variable, without its password.
#[derive(Clone)]
pub struct Proxy {
    variable: &'static str,
    /// `None` if the variable's value can't be used. That is reported only when a direct connection fails too.
    server: Option<Server>,
    exceptions: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    /// `HOST:PORT`.
    address: String,
    /// `USER:PASSWORD` in Base64.
    login: Option<String>,
}

impl Proxy {
    /// The proxy of `https_proxy` or `HTTPS_PROXY`, with the exceptions of `no_proxy` or `NO_PROXY`.
    pub fn from_env() -> Option<Self> {
        Self::from_variables(|name| env::var(name).ok())
    }

    fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let first_of = |names: [&'static str; 2]| {
            names.into_iter().find_map(|name| {
                let value = lookup(name)?.trim().to_owned();
                (!value.is_empty()).then_some((name, value))
            })
        };

        let (variable, url) = first_of(PROXY_VARIABLES)?;
        let (_, exceptions) = first_of(EXCEPTION_VARIABLES).unwrap_or_default();
        Some(Self {
            variable,
            server: Server::parse(&url),
            exceptions,
        })
    }

    /// Whether the proxy is tried for a host name or address: it is neither loopback nor an exception.
    pub fn applies_to(&self, host: &str) -> bool {
        !exceptions::is_exempt(host, &self.exceptions)
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Some(server) => write!(f, "the proxy {} ({})", server.address, self.variable),
            None => write!(f, "the proxy in {}", self.variable),
        }
    }
}

impl Server {
    /// Reads `[http://][USER:PASSWORD@]HOST[:PORT][/]`.
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        if !scheme.eq_ignore_ascii_case("http") {
            return None;
        }

        // A URL parser would take a part of the password for the host, if it has an unescaped `/` or `#`.
        let (login, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        let authority = location.split('/').next()?;
        let uri: Uri = format!("http://{authority}").parse().ok()?;
        let host = uri.host().filter(|host| !host.is_empty())?;
        let port = match authority.strip_prefix(host)? {
            "" => DEFAULT_PORT,
            port => port.strip_prefix(':')?.parse().ok()?,
        };

        Some(Self {
            address: format!("{host}:{port}"),
            login: (!login.is_empty()).then(|| encode_login(login)),
        })
    }
}

fn encode_login(login: &str) -> String {
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let decoded: Vec<u8> = percent_decode_str(&format!("{user}:{password}")).collect();
    STANDARD.encode(decoded)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeMap;

    use super::*;

    fn route(host: &str, variables: &BTreeMap<&str, &str>) -> String {
        let proxy = Proxy::from_variables(|name| variables.get(name).map(ToString::to_string));
        let Some(proxy) = proxy.filter(|proxy| proxy.applies_to(host)) else {
            return "direct".to_owned();
        };
        assert!(!proxy.to_string().contains("secret"), "{proxy}");

        let Some(Server { address, login }) = proxy.server else {
            return "unusable".to_owned();
        };
        let Some(login) = login else {
            return address;
        };
        let login = String::from_utf8(STANDARD.decode(login).unwrap()).unwrap();
        format!("{login}@{address}")
    }

    #[test]
    fn the_environment_chooses_the_proxy_as_the_table_says() {
        let lines = include_str!("proxy/cases.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let cells: Vec<_> = line
                .trim_start_matches('!')
                .split('|')
                .map(str::trim)
                .collect();
            let variables = cells[2..]
                .iter()
                .map(|cell| cell.split_once('=').unwrap())
                .collect();
            assert_eq!(route(cells[0], &variables), cells[1], "{line}");
        }
    }
}
