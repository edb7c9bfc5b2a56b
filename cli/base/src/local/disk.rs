//! The names that a file system accepts and tells apart. Python's `_fetch/disk.py` follows the same rules.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::Path,
};

use icu_normalizer::DecomposingNormalizerBorrowed;
use serde::Deserialize;

/// The limits on the length of a name that are tried, in bytes: the usual one, that of eCryptfs, and lower ones.
const NAME_LIMITS: [usize; 3] = [255, 143, 100];
/// The limit that is assumed if the disk refuses all of those.
const MIN_NAME_BYTES: usize = 64;
/// The most bytes at the end of a name that survive when it is shortened.
const MAX_ENDING_BYTES: usize = 32;

/// The printable characters that Windows refuses
/// (<https://learn.microsoft.com/windows/win32/fileio/naming-a-file>).
const WINDOWS_REFUSES: &str = r#"<>:"\|?*"#;
const DEVICES: [&str; 6] = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"];
const PORT_NUMBERS: &str = "0123456789¹²³";

/// What a file system does with names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Disk {
    /// Whether `a` and `A` are one name.
    pub ignores_case: bool,
    /// Whether the composed and the decomposed Unicode form of `é` are one name.
    pub ignores_form: bool,
    /// Whether it follows the rules of Windows, as exFAT and most shares do.
    pub has_windows_names: bool,
    /// Whether it has symbolic links.
    pub has_links: bool,
    /// The longest name, in bytes of UTF-8.
    pub max_name_bytes: usize,
}

impl Disk {
    /// Finds out by creating files in a temporary directory inside `directory`.
    pub fn probe(directory: &Path) -> io::Result<Self> {
        let temporary = tempfile::tempdir_in(directory)?;
        let path = |name: &str| temporary.path().join(name);
        let creates = |name: &str| File::create(path(name)).is_ok();
        fs::write(path("a"), "")?;

        let mut limits = NAME_LIMITS.into_iter();
        Ok(Self {
            ignores_case: path("A").exists(),
            ignores_form: creates("\u{e9}") && path("e\u{301}").exists(),
            has_windows_names: !creates(WINDOWS_REFUSES),
            has_links: symlink("a", path("link")).is_ok(),
            max_name_bytes: limits
                .find(|bytes| creates(&"x".repeat(*bytes)))
                .unwrap_or(MIN_NAME_BYTES),
        })
    }

    /// A text that is equal for all names or paths that the disk may take for one.
    pub fn key(&self, name: &str) -> String {
        let in_one_form = |text: &str| {
            if self.ignores_form {
                decomposed(text)
            } else {
                text.to_owned()
            }
        };

        let key = in_one_form(name);
        if self.ignores_case {
            // Disks differ in their tables, and the two steps together cover them all.
            in_one_form(&key.to_lowercase().to_uppercase())
        } else {
            key
        }
    }

    /// Whether a download can have this name, which has no `/`.
    pub fn accepts(&self, name: &str) -> bool {
        let is_refused = self.has_windows_names && windows_refuses(name);
        name.len() <= self.max_name_bytes && !is_refused
    }

    /// An accepted name to use instead of `name`, with a hash of it before the first dot. Each `round` gives another.
    pub fn substitute(&self, name: &str, round: usize) -> String {
        let hashed = format!("{name}{}", "/".repeat(round));
        let mark = format!("~{}", &blake3::hash(hashed.as_bytes()).to_hex()[..8]);

        let mut text = name.to_owned();
        if self.has_windows_names {
            text = text.replace(is_refused_character, "_");
            if text.ends_with(['.', ' ']) {
                text.pop();
                text.push('_');
            }
        }

        let mut dots = text.match_indices('.').map(|(at, _)| at);
        let dot = dots.find(|at| *at > 0).unwrap_or(text.len());
        let (mut stem, mut ending) = text.split_at(dot);

        let room = self.max_name_bytes - mark.len();
        if text.len() > room {
            let excess = ending.len().saturating_sub(MAX_ENDING_BYTES);
            ending = &ending[ending.ceil_char_boundary(excess)..];
            stem = &stem[..stem.floor_char_boundary(room - ending.len())];
        }
        format!("{stem}{mark}{ending}")
    }

    /// Whether a file is called `stored` only because another name had taken its own on a disk like this one. A name that
    /// another kind of disk has changed stays, since its user's scripts know it by now.
    pub fn was_taken(&self, name: &str, stored: &str) -> bool {
        let confuses_names = self.ignores_case || self.ignores_form;
        confuses_names && self.accepts(name) && stored == self.substitute(name, 0)
    }
}

/// A text in Unicode's normalization form D.
pub fn decomposed(text: &str) -> String {
    let normalizer = DecomposingNormalizerBorrowed::new_nfd();
    normalizer.normalize(text).into_owned()
}

fn windows_refuses(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default();

    name.contains(is_refused_character)
        || name.ends_with(['.', ' '])
        || is_device(&stem.trim_end_matches(' ').to_ascii_uppercase())
        || is_short_alias(stem)
}

fn is_refused_character(character: char) -> bool {
    character < ' ' || WINDOWS_REFUSES.contains(character)
}

fn is_device(stem: &str) -> bool {
    let port = stem.strip_prefix("COM").or(stem.strip_prefix("LPT"));
    let is_number = |rest: &str| rest.chars().count() == 1 && PORT_NUMBERS.contains(rest);
    DEVICES.contains(&stem) || port.is_some_and(is_number)
}

/// Whether a stem has the form `RESULT~1`, by which Windows also opens a file with a long name.
fn is_short_alias(stem: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_numbered = stem
        .rsplit_once('~')
        .is_some_and(|(_, number)| is_number(number));
    is_numbered && stem.chars().count() <= 8
}
