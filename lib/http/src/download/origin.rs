//! Servers that an operator allows although they aren't on the public internet.

use url::Url;

/// `https://HOST[:PORT]` or `http://HOST[:PORT]`; the port `*` stands for all.
#[derive(Debug, Clone)]
pub struct Origin {
    url: Url,
    any_port: bool,
}

impl Origin {
    /// Parses an origin; `None` if the text has another form.
    pub fn parse(text: &str) -> Option<Self> {
        let url = crate::parse(text.strip_suffix(":*").unwrap_or(text))?;
        (url.path() == "/" && url.query().is_none()).then(|| Self {
            url,
            any_port: text.ends_with(":*"),
        })
    }

    /// Whether a URL has this scheme, host and port.
    pub fn covers(&self, url: &str) -> bool {
        crate::parse(url).is_some_and(|url| self.includes(&url))
    }

    pub(super) fn includes(&self, url: &Url) -> bool {
        url.scheme() == self.url.scheme()
            && url.host() == self.url.host()
            && (self.any_port || url.port() == self.url.port())
    }
}
