//! References to OCI images, as `--image` takes them (`docs/guide/images.md`).

use std::fmt;

use crate::v1;

/// The label that is `on` for workers that can run images. A job with an image is constrained to them.
pub const LABEL: &str = crate::capabilities::IMAGES.label;
/// The hint shown with a malformed reference.
pub const HINT: &str = "write [REGISTRY/]NAME, s3://BUCKET/FOLDER or oci:/FOLDER, each with an optional :TAG or @sha256:HEX";

const MAX_BYTES: usize = 1_024;
const DOCKER_HUB: &str = "registry-1.docker.io";

/// A parsed reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The image's repository.
    pub location: Location,
    /// The tag, ignored when there is a digest.
    pub tag: Option<String>,
    /// The digest, present when the reference is pinned.
    pub digest: Option<Digest>,
}

/// A repository of images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A repository of a registry.
    Registry {
        /// The host name, with its port if the reference gives one.
        host: String,
        /// The repository's name, e.g. `library/debian`.
        name: String,
    },
    /// An image layout on S3: `s3://bucket/folder`, without a slash at the end.
    S3(String),
    /// An image layout on the worker: an absolute path.
    Disk(String),
}

/// A SHA-256, written as `sha256:HEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 32]);

impl v1::Image {
    /// Whether the reference has a digest, and so means the same content at any time.
    pub fn is_pinned(&self) -> bool {
        Reference::parse(&self.reference).is_ok_and(|reference| reference.digest.is_some())
    }
}

impl v1::JobSpec {
    /// Whether the submitter of a stored or granted spec has asked for `reuse`.
    pub fn wants_reuse(&self) -> bool {
        self.reuse || self.reuse_by_tag
    }

    /// Hides `reuse` from workers of older releases if the image has a tag: they would go on reusing after it has moved.
    pub fn hide_reuse_by_tag(&mut self) {
        self.reuse_by_tag =
            self.reuse && self.image.as_ref().is_some_and(|image| !image.is_pinned());
        self.reuse &= !self.reuse_by_tag;
    }

    /// Undoes [`Self::hide_reuse_by_tag`].
    pub fn reveal_reuse(&mut self) {
        (self.reuse, self.reuse_by_tag) = (self.wants_reuse(), false);
    }
}

impl Reference {
    /// Reads a reference, or says what is wrong with it. Names without a registry are Docker Hub's.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text.len() > MAX_BYTES
            || text.contains(char::is_control)
            || !crate::template::is_fixed(text)
        {
            return Err(
                "the reference has a placeholder, a control character, or more than 1024 bytes",
            );
        }
        if text.ends_with(".sif") {
            return Err("Apptainer's .sif files are not supported, only OCI images");
        }
        let (rest, digest) = split_suffix(text, '@');
        let digest = digest.map(|text| {
            Digest::parse(text).ok_or("a digest is `sha256:` and 64 hexadecimal digits")
        });
        let (rest, tag) = split_suffix(rest, ':');
        if tag.is_some_and(|tag| tag.len() > 128 || !is_word(tag)) {
            return Err("a tag has 1 to 128 letters, digits, `_`, `.` and `-`");
        }
        Ok(Self {
            location: Location::parse(rest)?,
            tag: tag.map(str::to_owned),
            digest: digest.transpose()?,
        })
    }
}

impl Location {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let layout = text.strip_prefix("oci:").unwrap_or(text);
        let layout = layout
            .strip_prefix("file://")
            .unwrap_or(layout)
            .trim_end_matches('/');
        if layout.starts_with('/') {
            return Ok(Self::Disk(layout.to_owned()));
        }
        if layout
            .strip_prefix("s3://")
            .is_some_and(|rest| !rest.starts_with('/'))
        {
            return Ok(Self::S3(layout.to_owned()));
        }
        let text = text.strip_prefix("docker://").unwrap_or(text);
        let (host, name) = match text.split_once('/') {
            Some(("docker.io" | "index.docker.io", name)) => (DOCKER_HUB, name),
            Some((host, name)) if host == "localhost" || host.contains(['.', ':']) => (host, name),
            _ => (DOCKER_HUB, text),
        };
        let (machine, port) = split_suffix(host, ':');
        if !is_word(machine)
            || port.is_some_and(|port| !is_word(port) || port.parse::<u16>().is_err())
        {
            return Err(
                "a registry is HOST or HOST:PORT, without a scheme, and a folder's path is absolute",
            );
        }
        if !name.split('/').all(is_word) || name.contains(char::is_uppercase) {
            return Err(
                "the name of an image has lower-case letters, digits, `_`, `.`, `-` and `/`",
            );
        }
        let library = if host == DOCKER_HUB && !name.contains('/') {
            "library/"
        } else {
            ""
        };
        Ok(Self::Registry {
            host: host.to_ascii_lowercase(),
            name: format!("{library}{name}"),
        })
    }
}

impl Digest {
    /// Reads `sha256:HEX`, in lower case.
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex = |hex: &&str| {
            hex.len() == 64
                && hex
                    .bytes()
                    .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        };
        let hex = text.strip_prefix("sha256:").filter(is_hex)?;
        let bytes: Vec<u8> = (0..64)
            .step_by(2)
            .flat_map(|at| u8::from_str_radix(&hex[at..at + 2], 16))
            .collect();
        bytes.try_into().ok().map(Self)
    }

    /// The 64 digits alone.
    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "sha256:{}", self.hex())
    }
}

/// Whether a text has the form `USER[:GROUP]`, by names or numbers.
pub fn is_user(text: &str) -> bool {
    text.len() <= 128 && text.splitn(2, ':').all(is_word)
}

/// Splits at the last separator, if that stands behind the last slash.
fn split_suffix(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.rsplit_once(separator) {
        Some((rest, suffix)) if !suffix.contains('/') => (rest, Some(suffix)),
        _ => (text, None),
    }
}

/// Whether a text can stand in a URL as one segment of its path.
fn is_word(text: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    text.starts_with(is_plain)
        && text
            .chars()
            .all(|letter| is_plain(letter) || matches!(letter, '.' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_read_as_docker_and_skopeo_write_them() {
        let registry = |host: &str, name: &str| Location::Registry {
            host: host.into(),
            name: name.into(),
        };
        for (text, location, tag) in [
            ("debian", registry(DOCKER_HUB, "library/debian"), None),
            (
                "docker://docker.io/lab/tool:1.2",
                registry(DOCKER_HUB, "lab/tool"),
                Some("1.2"),
            ),
            (
                "localhost:5000/tool",
                registry("localhost:5000", "tool"),
                None,
            ),
            (
                "s3://lab/tool/:v1",
                Location::S3("s3://lab/tool".into()),
                Some("v1"),
            ),
            ("oci:/a@b/tool", Location::Disk("/a@b/tool".into()), None),
        ] {
            let expected = Reference {
                location,
                tag: tag.map(str::to_owned),
                digest: None,
            };
            assert_eq!(Reference::parse(text).as_ref(), Ok(&expected));
            let pinned = format!("{text}@{}", Digest([0x1f; 32]));
            assert_eq!(
                Reference::parse(&pinned),
                Ok(Reference {
                    digest: Some(Digest([0x1f; 32])),
                    ..expected
                })
            );
            let is_pinned = |text: &str| {
                v1::Image {
                    reference: text.into(),
                    ..Default::default()
                }
                .is_pinned()
            };
            assert!(is_pinned(&pinned));
            assert!(!is_pinned(text));
        }
        for wrong in
            "|Debian|a:|a@sha256:12|a.io/../b|a.io/b?c|u@a.io/b|http://a/b|./a|s3://|/{job}|a.sif"
                .split('|')
        {
            assert!(Reference::parse(wrong).is_err(), "{wrong}");
        }
    }
}
