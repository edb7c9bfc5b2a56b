//! The part of S3 that is the grid's own: logs, manifests. No job reads there, and none writes.
//!
//! Amazon's S3 takes a key as it is written; other stores keep keys as files, and proxies tidy them up. So a key is
//! also read in all the ways in which `..`, `//` or `%2e` could lead into the folder after all.

/// Whether an object, or all that begins with a prefix, is among the grid's own objects. Both are written as
/// `s3://bucket/key`; a grid without a place of its own (an empty `grid_prefix`) has no objects.
pub fn is_reserved(grid_prefix: &str, url: &str) -> bool {
    let (Some((own_bucket, own_key)), Some((bucket, key))) = (split(grid_prefix), split(url))
    else {
        return false;
    };
    if !bucket.eq_ignore_ascii_case(own_bucket)
        && !decoded(bucket).eq_ignore_ascii_case(own_bucket.as_bytes())
    {
        return false;
    }
    if key.starts_with(own_key) {
        return true;
    }
    let own_key = tidy(own_key.as_bytes());
    tidy(key.as_bytes()).starts_with(&own_key) || tidy(&decoded(key)).starts_with(&own_key)
}

fn split(url: &str) -> Option<(&str, &str)> {
    let location = url
        .strip_prefix("s3://")
        .filter(|location| !location.is_empty())?;
    Some(location.split_once('/').unwrap_or((location, "")))
}

/// Normalizes a key as a path without `.`, `..` and empty parts. A folder's path ends in a slash.
fn tidy(key: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    let mut folder = true;
    for part in key.split(|byte| *byte == b'/') {
        folder = matches!(part, b"" | b"." | b"..");
        match part {
            b"" | b"." => {}
            b".." => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    let mut path = parts.join(&b'/');
    if folder && !path.is_empty() {
        path.push(b'/');
    }
    path
}

/// The bytes that percent signs stand for.
pub(crate) fn decoded(text: &str) -> Vec<u8> {
    let hex = |byte: Option<&u8>| byte.and_then(|byte| char::from(*byte).to_digit(16));
    let mut rest = text.as_bytes();
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((first, behind)) = rest.split_first() {
        match (first, hex(behind.first()), hex(behind.get(1))) {
            (b'%', Some(high), Some(low)) => {
                bytes.push((high * 16 + low) as u8);
                rest = &behind[2..];
            }
            _ => {
                bytes.push(*first);
                rest = behind;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(url: &str, expected: bool) {
        assert_eq!(is_reserved("s3://dev/.millgrid/", url), expected, "{url}");
    }

    #[test]
    fn the_grids_folder_is_reserved_however_it_is_written() {
        for url in [
            "s3://dev/.millgrid/",
            "s3://dev/.millgrid/logs/1/1",
            "s3://DEV/.millgrid/logs/",
            "s3://dev//.millgrid/x",
            "s3://dev/./.millgrid//x",
            "s3://dev/a/../.millgrid/x",
            "s3://dev/../.millgrid/x",
            "s3://dev/.millgrid/a/..",
            "s3://dev/.millgrid/../x",
            "s3://dev/%2emillgrid/x",
            "s3://dev/a/%2E%2e%2F.millgrid%2fx",
            "s3://%64ev/.millgrid/x",
        ] {
            check(url, true);
        }
    }

    #[test]
    fn what_is_beside_it_is_free() {
        for url in [
            "s3://dev/",
            "s3://dev",
            "s3://dev/.millgrid",
            "s3://dev/.millgrid7/x",
            "s3://dev/a/.millgrid/x",
            "s3://devil/.millgrid/x",
            "s3://dev/100%/é%",
            "job:41/.millgrid/x",
        ] {
            check(url, false);
        }
    }

    #[test]
    fn a_grid_may_have_a_bucket_to_itself_or_nothing() {
        assert!(is_reserved("s3://grid/", "s3://grid/x"));
        assert!(is_reserved("s3://grid/", "s3://grid"));
        assert!(!is_reserved("s3://grid/", "s3://other/x"));
        assert!(!is_reserved("", "s3://grid/x"));
    }
}
