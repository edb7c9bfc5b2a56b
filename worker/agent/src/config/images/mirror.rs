//! Mirrors, which are asked before the registry that an image's reference names.

use millgrid_http::download::Origin;
use proto::image::{Location, Reference};

const FORM: &str = "is not a mirror; write `REGISTRY=https://HOST[:PORT][/PREFIX]`, e.g. `docker.io=https://mirror.lab`";

/// One entry of `image_mirrors`.
#[derive(Debug, Clone)]
pub struct Mirror {
    /// The host of the registry that is mirrored.
    registry: String,
    origin: Origin,
    host: String,
    /// The text before each repository's name; empty, or ending in `/`.
    prefix: String,
}

impl Mirror {
    /// Parses `REGISTRY=URL`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (registry, url) = text.split_once('=').ok_or(FORM)?;
        let (scheme, place) = url.trim_end_matches('/').split_once("://").ok_or(FORM)?;
        let (host, prefix) = place
            .split_once('/')
            .map_or((place, String::new()), |(host, path)| {
                (host, format!("{path}/"))
            });
        let origin = Origin::parse(&format!("{scheme}://{host}")).ok_or(FORM)?;
        // The parser of references checks both sides, and knows the names of Docker Hub.
        let location = |text: String| Reference::parse(&text).map(|reference| reference.location);
        match (
            location(format!("{registry}/a/b")),
            location(format!("localhost/{prefix}a")),
        ) {
            (
                Ok(Location::Registry {
                    host: registry,
                    name,
                }),
                Ok(_),
            ) if name == "a/b" && !host.ends_with('*') => Ok(Self {
                registry,
                origin,
                host: host.to_ascii_lowercase(),
                prefix,
            }),
            _ => Err(FORM),
        }
    }

    /// The mirror's server.
    pub fn origin(&self) -> Origin {
        self.origin.clone()
    }

    /// The host and name of a repository's copy; `None` if this mirrors another registry.
    pub fn copy_of(&self, host: &str, name: &str) -> Option<(&str, String)> {
        (host == self.registry).then(|| (self.host.as_str(), format!("{}{name}", self.prefix)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_mirror_has_the_repositories_of_one_registry_below_its_prefix() {
        let hub = Mirror::parse("docker.io=https://Mirror.lab:5000/hub/").unwrap();
        let copy = hub.copy_of("registry-1.docker.io", "library/debian");
        assert_eq!(
            copy,
            Some(("mirror.lab:5000", "hub/library/debian".to_owned()))
        );
        assert_eq!(hub.copy_of("ghcr.io", "a"), None);
        for text in [
            "https://m",
            "docker.io=m",
            "hub=https://m",
            "ghcr.io/a=https://m",
            "ghcr.io=https://m/A?b",
            "=https://m",
        ] {
            assert!(Mirror::parse(text).is_err(), "{text}");
        }
    }
}
