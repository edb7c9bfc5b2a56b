use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, Dir, FileType};

use super::{Record, Result, Store, objects::is_file, open_folder};

/// The parameters of a listing.
#[derive(Debug, Clone, Default)]
pub struct Query {
    /// The prefix that listed keys must have.
    pub prefix: String,
    /// Keys that contain the delimiter after the prefix are grouped into one common prefix.
    pub delimiter: Option<String>,
    /// Only keys above this one.
    pub after: Option<String>,
    /// A common prefix of the previous page, whose keys are skipped.
    pub after_prefix: Option<String>,
    /// At most this many entries.
    pub limit: usize,
}

/// One line of a listing.
#[derive(Debug)]
pub enum Entry {
    Object { key: String, record: Box<Record> },
    Prefix(String),
}

/// A page of a bucket, in the order of the keys' bytes.
#[derive(Debug)]
pub struct Listing {
    pub entries: Vec<Entry>,
    /// Whether more follows.
    pub truncated: bool,
}

impl Entry {
    pub fn text(&self) -> &str {
        match self {
            Self::Object { key, .. } => key,
            Self::Prefix(prefix) => prefix,
        }
    }
}

impl Store {
    pub fn list(&self, bucket: &str, query: &Query) -> Result<Listing> {
        let mut walk = Walk::new(self.bucket(bucket)?, query)?;
        let mut entries = Vec::new();
        while let Some(found) = walk.next()? {
            let FoundEntry { key, folder, name } = found;
            if entries.len() == query.limit {
                return Ok(Listing {
                    entries,
                    truncated: query.limit > 0,
                });
            }
            let common = query
                .delimiter
                .as_deref()
                .and_then(|delimiter| common_prefix(&key, &query.prefix, delimiter));
            if let Some(prefix) = common {
                walk.skip = Some(prefix.to_owned());
                entries.push(Entry::Prefix(prefix.to_owned()));
                continue;
            }
            // A file that was deleted since its folder was read is skipped.
            let Ok(stat) = rustix::fs::statat(&folder, &name, AtFlags::SYMLINK_NOFOLLOW) else {
                continue;
            };
            if is_file(&stat) {
                let record = Box::new(self.record(bucket, &key, &stat));
                entries.push(Entry::Object { key, record });
            }
        }
        Ok(Listing {
            entries,
            truncated: false,
        })
    }
}

/// The part of `key` up to the first delimiter behind `prefix`.
fn common_prefix<'a>(key: &'a str, prefix: &str, delimiter: &str) -> Option<&'a str> {
    if delimiter.is_empty() {
        return None;
    }
    let at = key.get(prefix.len()..)?.find(delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// A walk through a bucket's files in the order of their keys, which enters no folder that can't matter.
struct Walk<'a> {
    query: &'a Query,
    stack: Vec<Level>,
    /// A common prefix that was already listed, whose keys are skipped.
    skip: Option<String>,
}

struct Level {
    folder: std::sync::Arc<OwnedFd>,
    /// Key of the folder with a `/` behind, empty for the bucket.
    path: String,
    /// Names, those of folders with a `/` behind, the next one last: `a.b` comes before `a/b`.
    names: Vec<String>,
}

struct FoundEntry {
    key: String,
    folder: std::sync::Arc<OwnedFd>,
    name: String,
}

impl<'a> Walk<'a> {
    fn new(bucket: OwnedFd, query: &'a Query) -> Result<Self> {
        let top = Level {
            names: names(&bucket)?,
            folder: bucket.into(),
            path: String::new(),
        };
        Ok(Self {
            query,
            stack: vec![top],
            skip: query.after_prefix.clone(),
        })
    }

    fn next(&mut self) -> Result<Option<FoundEntry>> {
        while let Some(level) = self.stack.last_mut() {
            let Some(name) = level.names.pop() else {
                self.stack.pop();
                continue;
            };
            let path = format!("{}{name}", level.path);
            let folder = level.folder.clone();
            match name.strip_suffix('/') {
                None if self.wants_key(&path) => {
                    return Ok(Some(FoundEntry {
                        key: path,
                        folder,
                        name,
                    }));
                }
                Some(inner) if self.may_hold(&path) => {
                    use rustix::io::Errno;
                    match open_folder(&folder, inner) {
                        Ok(opened) => {
                            let names = names(&opened)?;
                            self.stack.push(Level {
                                names,
                                folder: opened.into(),
                                path,
                            });
                        }
                        // The folder was removed or replaced since its name was read.
                        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                _ => {}
            }
        }
        Ok(None)
    }

    fn wants_key(&self, key: &str) -> bool {
        key.starts_with(&self.query.prefix)
            && self.query.after.as_deref().is_none_or(|after| key > after)
            && self
                .skip
                .as_deref()
                .is_none_or(|skip| !key.starts_with(skip))
    }

    /// Whether a key that begins with `path` may be wanted.
    fn may_hold(&self, path: &str) -> bool {
        let prefix = self.query.prefix.as_str();
        (path.starts_with(prefix) || prefix.starts_with(path))
            && self
                .query
                .after
                .as_deref()
                .is_none_or(|after| path > after || after.starts_with(path))
            && self
                .skip
                .as_deref()
                .is_none_or(|skip| !path.starts_with(skip))
    }
}

/// The names of files and folders in a folder, in reverse order. Names that are not UTF-8 are skipped.
fn names(folder: &OwnedFd) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(folder)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().to_str() else {
            continue;
        };
        if name == "." || name == ".." {
            continue;
        }
        let kind = match entry.file_type() {
            FileType::Unknown => {
                match rustix::fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW) {
                    Ok(stat) => FileType::from_raw_mode(stat.st_mode),
                    Err(_) => continue,
                }
            }
            kind => kind,
        };
        match kind {
            FileType::RegularFile => names.push(name.to_owned()),
            FileType::Directory => names.push(format!("{name}/")),
            _ => {}
        }
    }
    names.sort_unstable_by(|one, other| other.cmp(one));
    Ok(names)
}
