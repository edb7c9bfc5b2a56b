//! The rules for what is left out of a project. The first that applies decides:
//!
//! 1. `.git` is never shipped.
//! 2. `.millgridignore` files, of which `!` lines re-include what a later rule would leave out.
//! 3. The project's `uv.lock` and `.python-version` are shipped.
//! 4. `.gitignore` files, in the project and above it in its repository.
//! 5. Virtual environments, bytecode, `.env` files and private keys are left out.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::{failure::Failure, local::files};

const OWN_FILE: &str = ".millgridignore";
const GIT_FILE: &str = ".gitignore";
/// Projects often keep these out of git, but their environment depends on them.
const ENVIRONMENT_FILES: [&str; 2] = ["uv.lock", ".python-version"];
/// The suffixes of `.env.*` files that hold no secrets by convention.
const EXAMPLES: [&str; 3] = ["example", "sample", "template"];
/// The start of a file that is searched for the header of a private key.
const KEY_HEADER_BYTES: u64 = 100;

/// The decision on one file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Shipped,
    Ignored,
    /// The file is left out because it looks like a secret, which the submitter is told.
    Secret,
}

/// The ignore files that apply in one directory, outermost first.
pub(super) struct Rules {
    root: PathBuf,
    own: Vec<Gitignore>,
    git: Vec<Gitignore>,
}

impl Rules {
    /// The rules of the directories above a project, up to the root of its repository.
    pub fn above(root: &Path) -> Result<Self, Failure> {
        let levels = root.ancestors().position(|directory| directory.join(".git").exists()).unwrap_or(0);
        let directories: Vec<&Path> = root.ancestors().skip(1).take(levels).collect();
        let git = directories.into_iter().rev().map(|directory| read(directory, GIT_FILE)).collect::<Result<_, _>>()?;
        Ok(Self { root: root.to_owned(), own: Vec::new(), git })
    }

    /// Adds the rules of a directory, until [`Rules::leave`].
    pub fn enter(&mut self, directory: &Path) -> Result<(), Failure> {
        self.own.push(read(directory, OWN_FILE)?);
        self.git.push(read(directory, GIT_FILE)?);
        Ok(())
    }

    pub fn leave(&mut self) {
        self.own.pop();
        self.git.pop();
    }

    /// Decides on an entry of the directory that was entered last.
    pub fn verdict(&self, path: &Path, kind: std::fs::FileType) -> Verdict {
        let (name, is_directory) = (path.file_name().unwrap_or_default().to_string_lossy(), kind.is_dir());
        let ignores = |files: &[Gitignore]| {
            let mut matches = files.iter().rev().map(|file| file.matched(path, is_directory));
            matches.find(|found| !found.is_none()).map(|found| found.is_ignore())
        };
        if name == ".git" {
            return Verdict::Ignored;
        }
        if let Some(is_ignored) = ignores(&self.own) {
            return if is_ignored { Verdict::Ignored } else { Verdict::Shipped };
        }
        if ENVIRONMENT_FILES.contains(&&*name) && path.parent() == Some(self.root.as_path()) {
            return Verdict::Shipped;
        }
        // `!data/` also brings back the files in it that `.gitignore` matches by `data/*` or `*.csv`.
        if ignores(&self.git) == Some(true) && !self.is_in_reincluded(path) {
            return Verdict::Ignored;
        }
        if is_directory {
            let is_environment = path.join("pyvenv.cfg").exists() || path.join("conda-meta").is_dir();
            return if is_environment || name == "__pycache__" { Verdict::Ignored } else { Verdict::Shipped };
        }
        let is_dotenv = name == ".env" || name.strip_prefix(".env.").is_some_and(|suffix| !EXAMPLES.contains(&suffix));
        if kind.is_file() && (is_dotenv || is_private_key(path)) { Verdict::Secret } else { Verdict::Shipped }
    }

    fn is_in_reincluded(&self, path: &Path) -> bool {
        path.ancestors().skip(1).any(|directory| {
            let applies = |file: &&Gitignore| directory.parent().is_some_and(|parent| parent.starts_with(file.path()));
            self.own.iter().filter(applies).any(|file| file.matched(directory, true).is_whitelist())
        })
    }
}

/// The rules of one ignore file; none if it doesn't exist.
fn read(directory: &Path, name: &str) -> Result<Gitignore, Failure> {
    let path = directory.join(name);
    if !path.is_file() {
        return Ok(Gitignore::empty());
    }
    let text = files::read_settings(&path).map_err(|error| Failure::file("read", &path, &error))?;
    let wrong = |what: String| Failure::usage("", format!("{}{what}", path.display()));
    if text.contains(&0) {
        return Err(wrong(" is not UTF-8 text".to_owned()).hint("save it as UTF-8"));
    }
    let (text, mut builder) = (String::from_utf8_lossy(&text), GitignoreBuilder::new(directory));
    for (line, number) in text.trim_start_matches('\u{feff}').lines().flat_map(|line| line.split('\r')).zip(1..) {
        // Git skips a pattern that is invalid.
        if let Some(error) = builder.add_line(None, line).err().filter(|_| name == OWN_FILE) {
            return Err(wrong(format!(":{number}: {error}")).hint("write patterns as in `.gitignore`"));
        }
    }
    builder.build().map_err(|error| wrong(format!(": {error}")))
}

fn is_private_key(path: &Path) -> bool {
    let mut start = Vec::new();
    // A file that can't be read is reported when its content is needed.
    let _ = File::open(path).and_then(|file| file.take(KEY_HEADER_BYTES).read_to_end(&mut start));
    let start = String::from_utf8_lossy(&start);
    start.lines().any(|line| line.starts_with("-----BEGIN ") && line.contains("PRIVATE KEY"))
}
