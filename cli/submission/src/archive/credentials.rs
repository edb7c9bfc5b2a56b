//! Recognizes files that may hold credentials.

use std::{fs::File, io::Read, path::Path};

/// The suffixes of `.env.*` files that hold no secrets by convention.
const EXAMPLES: [&str; 3] = ["example", "sample", "template"];
/// The ends of paths that often hold credentials. A build may need them, so they are shipped.
const CREDENTIALS: [&str; 12] = [
    ".netrc",
    "_netrc",
    ".pypirc",
    ".npmrc",
    ".pgpass",
    ".git-credentials",
    ".s3cfg",
    ".Renviron",
    "kaggle.json",
    ".aws/credentials",
    ".docker/config.json",
    ".kube/config",
];
/// The start of a file that is searched for the header of a private key.
const KEY_HEADER_BYTES: u64 = 100;
/// A larger file of an input is taken for data, and isn't looked at.
pub const MAX_INPUT_BYTES: u64 = 64 << 10;

/// Whether a regular file is a `.env` file or a private key.
pub fn is_secret(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let suffix = name.strip_prefix(".env.");
    let is_dotenv = name == ".env" || suffix.is_some_and(|suffix| !EXAMPLES.contains(&suffix));
    is_dotenv || is_private_key(path)
}

/// Whether some tool keeps credentials at such a path.
pub fn is_usual_place(path: &Path) -> bool {
    path.iter().any(|name| name == ".ssh") || CREDENTIALS.iter().any(|end| path.ends_with(end))
}

fn is_private_key(path: &Path) -> bool {
    let mut start = Vec::new();
    // A file that can't be read is reported when its content is needed.
    let _ = File::open(path).and_then(|file| file.take(KEY_HEADER_BYTES).read_to_end(&mut start));
    let start = String::from_utf8_lossy(&start);
    start
        .lines()
        .any(|line| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY"))
}
