//! The checks that keep web pages out.

use hyper::{HeaderMap, header};

/// Refuses a `Host` that is not a loopback name, which defeats DNS rebinding, and an `Origin` that is another site. Any
/// port passes, so that a tunnel may use another one.
pub fn check(headers: &HeaderMap) -> Result<(), &'static str> {
    let hosts: Vec<_> = headers
        .get_all(header::HOST)
        .iter()
        .map(|host| host.to_str().unwrap_or_default())
        .collect();
    let host = if let [host] = hosts[..] { host } else { "" };
    let without_port = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = without_port.map_or(host, |(name, _)| name);
    if !["127.0.0.1", "localhost", "[::1]"]
        .iter()
        .any(|loopback| name.eq_ignore_ascii_case(loopback))
    {
        return Err(
            "this server answers only as 127.0.0.1 or localhost; from another machine, use `ssh -L`\n",
        );
    }
    let own = format!("http://{host}");
    let is_foreign = headers
        .get_all(header::ORIGIN)
        .iter()
        .any(|origin| origin.as_bytes() != own.as_bytes());
    if is_foreign {
        return Err("pages of other sites may not make this request\n");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn passes(hosts: &[&'static str], origin: Option<&'static str>) -> bool {
        let hosts = hosts.iter().map(|host| (header::HOST, *host));
        let headers = hosts.chain(origin.map(|origin| (header::ORIGIN, origin)));
        let headers: HeaderMap = headers
            .map(|(name, value)| (name, HeaderValue::from_static(value)))
            .collect();
        check(&headers).is_ok()
    }

    #[test]
    fn the_host_must_be_a_loopback_name() {
        for host in [
            "127.0.0.1:7270",
            "localhost:9000",
            "LOCALHOST",
            "[::1]:7270",
            "[::1]",
        ] {
            assert!(passes(&[host], None), "{host}");
        }
        for host in [
            "",
            "example.org:7270",
            "localhost.example.org",
            "localhost:1@example.org",
            "0.0.0.0:7270",
        ] {
            assert!(!passes(&[host], None), "{host}");
        }
        assert!(!passes(&[], None));
        assert!(!passes(&["localhost", "example.org"], None));
    }

    #[test]
    fn the_origin_must_be_the_host() {
        let host = ["localhost:7270"];
        assert!(passes(&host, Some("http://localhost:7270")));
        for origin in [
            "null",
            "http://localhost:8888",
            "http://localhost",
            "https://localhost:7270",
            "http://a.org",
        ] {
            assert!(!passes(&host, Some(origin)), "{origin}");
        }
    }
}
