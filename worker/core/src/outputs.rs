//! Globs that select outputs among a task's files, by path alone.

use std::path::{Component, Path};

use globset::{GlobBuilder, GlobMatcher};

/// The files that one glob names. `*` and `?` stay within a folder, `**` crosses folders, `{a,b}` and `[ab]` are choices, and a
/// backslash makes a letter stand for itself.
#[derive(Debug)]
pub struct Glob {
    matcher: GlobMatcher,
    folder: String,
    components: Option<Vec<GlobComponent>>,
    /// Whether a directory that matches stands for all files below it.
    has_directories: bool,
}

/// One path component of a glob. A glob with braces that span folders has no components.
#[derive(Debug)]
enum GlobComponent {
    /// Any number of folders.
    Deep,
    Named(GlobMatcher),
}

impl GlobComponent {
    /// Reads one component; `None` if it is no glob by itself, such as one half of `{a/b,c}`.
    fn parse(part: &str) -> Option<Self> {
        if part == "**" {
            return Some(Self::Deep);
        }
        compile(part).ok().map(Self::Named)
    }
}

impl Glob {
    /// Reads a glob; one that ends with a slash names everything below that folder.
    ///
    /// # Errors
    /// In a sentence what is wrong: it leaves the task's directory, or is malformed.
    pub fn parse(glob: &str) -> Result<Glob, String> {
        let normalized = relative(glob).ok_or("an output must be relative and without `..`")?;
        let matcher = compile(&normalized).map_err(|error| error.kind().to_string())?;

        Ok(Glob {
            matcher,
            folder: literal_folder(&normalized),
            components: normalized.split('/').map(GlobComponent::parse).collect(),
            has_directories: false,
        })
    }

    /// The same glob, which also names all files below the directories that it matches.
    pub fn with_directories(self) -> Glob {
        Glob {
            has_directories: true,
            ..self
        }
    }

    /// The folders before the first wildcard, each with its slash: all files are below, and their keys begin behind it.
    pub fn folder(&self) -> &str {
        &self.folder
    }

    /// Whether this file, relative to the task's directory, is an output.
    pub fn names(&self, file: &Path) -> bool {
        if self.matcher.is_match(file) {
            return true;
        }
        if !self.has_directories {
            return false;
        }

        let mut directories = file
            .ancestors()
            .skip(1)
            .filter(|directory| !directory.as_os_str().is_empty());
        directories.any(|directory| self.matcher.is_match(directory))
    }

    /// Whether any file below this folder can be an output.
    pub fn reaches(&self, folder: &Path) -> bool {
        // A glob that can't be split into components rules out no folder.
        let Some(components) = &self.components else {
            return true;
        };

        let mut remaining = components.iter();
        for name in folder.components() {
            match remaining.next() {
                Some(GlobComponent::Deep) => return true,
                Some(GlobComponent::Named(matcher)) if matcher.is_match(name.as_os_str()) => {}
                Some(GlobComponent::Named(_)) => return false,
                // The whole glob has matched a directory above this folder.
                None => return self.has_directories,
            }
        }

        let goes_deeper = remaining.next().is_some();
        goes_deeper || self.has_directories
    }
}

/// [`Glob::folder`] without the work of reading the whole glob; `None` if it leaves the task's directory.
pub fn folder(glob: &str) -> Option<String> {
    relative(glob).map(|glob| literal_folder(&glob))
}

/// A text as part of a glob: it stands for itself, whatever is in it.
pub fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if matches!(letter, '*' | '?' | '[' | ']' | '{' | '}' | ',' | '\\') {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// The parts of a relative path that stays below where it starts; `None` for any other.
pub fn parts(path: &str) -> Option<Vec<&str>> {
    if path.contains('\0') {
        return None;
    }

    let mut parts = Vec::new();
    for component in Path::new(path).components() {
        match component {
            Component::Normal(part) => parts.push(part.to_str()?),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }

    if parts.is_empty() { None } else { Some(parts) }
}

/// Normalizes a glob; `None` if it leaves the directory.
fn relative(glob: &str) -> Option<String> {
    let mut relative = parts(glob)?.join("/");
    if glob.ends_with('/') {
        relative.push_str("/**");
    }
    Some(relative)
}

/// Compiles a glob whose `*` and `?` don't match a slash.
fn compile(pattern: &str) -> Result<GlobMatcher, globset::Error> {
    let glob = GlobBuilder::new(pattern).literal_separator(true).build()?;
    Ok(glob.compile_matcher())
}

/// The folders of a glob before its first wildcard, each with its slash.
fn literal_folder(glob: &str) -> String {
    let Some((folders, _file_name)) = glob.rsplit_once('/') else {
        return String::new();
    };

    let names = folders.split('/').map_while(literal);
    names.map(|name| name + "/").collect()
}

/// The one name that a part of a glob stands for; `None` if there may be others.
fn literal(part: &str) -> Option<String> {
    let mut name = String::with_capacity(part.len());
    let mut letters = part.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '*' | '?' | '[' | '{' => return None,
            '\\' => name.push(letters.next()?),
            letter => name.push(letter),
        }
    }
    Some(name)
}
