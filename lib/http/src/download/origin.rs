//! Servers that an operator allows although they aren't on the public internet.

use hyper::Uri;

/// `https://HOST[:PORT]` or `http://HOST[:PORT]`; the port `*` stands for all.
#[derive(Debug, Clone)]
pub struct Origin {
    uri: Uri,
    any_port: bool,
}

impl Origin {
    /// Parses an origin; `None` if the text has another form.
    pub fn parse(text: &str) -> Option<Self> {
        let uri = crate::parse(text.strip_suffix(":*").unwrap_or(text)).ok()?;
        (uri.path() == "/" && uri.query().is_none()).then(|| Self { uri, any_port: text.ends_with(":*") })
    }

    /// Whether a URL has this scheme, host and port.
    pub fn covers(&self, url: &str) -> bool {
        crate::parse(url).is_ok_and(|uri| {
            uri.scheme() == self.uri.scheme()
                && uri.host().zip(self.uri.host()).is_some_and(|(one, other)| one.eq_ignore_ascii_case(other))
                && (self.any_port || super::port(&uri) == super::port(&self.uri))
        })
    }
}
