//! Inputs from the web: `https://HOST/PATH#sha256=HEX`.

/// The prefix of a web source.
pub const SCHEME: &str = "https://";
/// The separator between a source's URL and its checksum.
pub const CHECKSUM: &str = "#sha256=";
/// The hint shown with a malformed source.
pub const HINT: &str =
    "write https://HOST/PATH#sha256=HEX, with the 64 digits that `sha256sum` prints";

/// The address of a source and its SHA-256 in hexadecimal, once placeholders are replaced.
pub fn split(source: &str) -> Option<(&str, &str)> {
    let (url, sum) = source.rsplit_once(CHECKSUM)?;
    let has_host = url
        .strip_prefix(SCHEME)
        .is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
    (has_host && sum.len() == 64 && sum.bytes().all(|digit| digit.is_ascii_hexdigit()))
        .then_some((url, sum))
}

/// Whether a source has a checksum, or a placeholder in its place.
pub fn is_source(source: &str) -> bool {
    let later = source
        .rsplit_once(CHECKSUM)
        .is_some_and(|(_, sum)| !crate::template::placeholders(sum).is_empty());
    split(source).is_some() || (source.starts_with(SCHEME) && later)
}
