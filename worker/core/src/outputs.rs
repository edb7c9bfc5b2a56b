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

impl Glob {
    /// Reads a glob; one that ends with a slash names everything below that folder.
    ///
    /// # Errors
    /// In a sentence what is wrong: it leaves the task's directory, or is malformed.
    pub fn parse(glob: &str) -> Result<Glob, String> {
        let glob = relative(glob).ok_or("an output must be relative and without `..`")?;
        let matcher = |glob: &str| GlobBuilder::new(glob).literal_separator(true).build();
        let component = |part: &str| match part {
            "**" => Some(GlobComponent::Deep),
            part => matcher(part)
                .ok()
                .map(|glob| GlobComponent::Named(glob.compile_matcher())),
        };
        Ok(Glob {
            folder: literal_folder(&glob),
            matcher: matcher(&glob)
                .map_err(|error| error.kind().to_string())?
                .compile_matcher(),
            components: glob.split('/').map(component).collect(),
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
        let mut directories = file
            .ancestors()
            .skip(1)
            .filter(|directory| !directory.as_os_str().is_empty());
        self.matcher.is_match(file)
            || (self.has_directories
                && directories.any(|directory| self.matcher.is_match(directory)))
    }

    /// Whether any file below this folder can be an output.
    pub fn reaches(&self, folder: &Path) -> bool {
        let Some(components) = &self.components else {
            return true;
        };
        let mut components = components.iter();
        for name in folder.components() {
            match components.next() {
                Some(GlobComponent::Deep) => return true,
                Some(GlobComponent::Named(matcher)) if matcher.is_match(name.as_os_str()) => {}
                Some(GlobComponent::Named(_)) => return false,
                None => return self.has_directories,
            }
        }
        self.has_directories || components.next().is_some()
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
    let parts: Option<Vec<&str>> = Path::new(path)
        .components()
        .filter(|component| *component != Component::CurDir)
        .map(|component| match component {
            Component::Normal(part) => part.to_str(),
            _ => None,
        })
        .collect();
    parts.filter(|parts| !parts.is_empty() && !path.contains('\0'))
}

/// Normalizes a glob; `None` if it leaves the directory.
fn relative(glob: &str) -> Option<String> {
    let mut relative = parts(glob)?.join("/");
    if glob.ends_with('/') {
        relative.push_str("/**");
    }
    Some(relative)
}

fn literal_folder(glob: &str) -> String {
    let folders: Vec<&str> = glob.split('/').collect();
    let literal = folders[..folders.len() - 1]
        .iter()
        .map_while(|part| literal(part));
    literal.map(|name| name + "/").collect()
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
