//! Values of which `Debug`, and so the log, shows only a part.

use std::{fmt, ops::Deref};

/// A value that `Debug` doesn't show.
#[derive(Clone)]
pub struct Secret<T>(pub T);

impl<T> Deref for Secret<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"(redacted)\"")
    }
}

/// A URL that `Debug` shows without its user and password.
#[derive(Clone)]
pub struct SecretUrl(pub String);

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(url) = self;
        match (url.find("://"), url.rfind('@')) {
            (Some(scheme), Some(at)) if at > scheme => {
                write!(f, "\"{}://(redacted){}\"", &url[..scheme], &url[at..])
            }
            _ => write!(f, "{url:?}"),
        }
    }
}
