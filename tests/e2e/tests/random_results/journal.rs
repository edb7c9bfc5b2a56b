//! What the tasks really did. Each writes an entry outside the grid, and puts its stamp into every file (`task.sh`).

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The contents of files, by their paths.
pub type Files = BTreeMap<String, String>;

/// The parameters of a task. The value of `a` selects its behaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameters {
    pub a: u64,
    pub b: u64,
}

/// A run's own account of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    pub job: u64,
    pub index: u64,
    pub attempt: u64,
    /// The version of the code.
    pub code: u64,
    pub parameters: Parameters,
    /// The version of the object that a training has read.
    pub model: Option<u64>,
    /// The version of the local file that it has read.
    pub notes: Option<u64>,
    /// The attempt whose checkpoint it has read.
    pub resumed: Option<u64>,
}

/// An attempt whose process ran.
#[derive(Debug, Clone)]
pub struct Run {
    pub stamp: Stamp,
    pub has_exited_with_zero: bool,
    pub wrote: Files,
    /// The files of the checkpoint that it left.
    pub saved: Files,
    /// The files that a merge got from its `job:` input.
    pub read: Files,
    /// The table that a merge got from its `rows:` input.
    pub rows: Option<String>,
}

/// The directory of the entries.
pub struct Journal {
    pub path: PathBuf,
}

impl Stamp {
    /// Reads the stamp in a file. Panics for a file that no task wrote, such as a shipped one.
    pub fn parse(content: &str) -> Self {
        let optional = |name: &str| {
            let mut words = content.split_whitespace();
            let value = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            value.map(|value| value.parse::<u64>().unwrap())
        };
        let number =
            |name: &str| optional(name).unwrap_or_else(|| panic!("no task wrote this: {content}"));

        Self {
            job: number("job"),
            index: number("index"),
            attempt: number("attempt"),
            code: number("code"),
            parameters: Parameters {
                a: number("a"),
                b: number("b"),
            },
            model: optional("model"),
            notes: optional("notes"),
            resumed: optional("resumed"),
        }
    }
}

impl Journal {
    pub fn create(path: PathBuf) -> Self {
        fs::create_dir_all(path.join("runs")).unwrap();
        Self { path }
    }

    /// Makes the tasks that start from now on hang once they have written a result.
    pub fn begin_hanging(&self) {
        fs::write(self.path.join("hang"), "").unwrap();
    }

    pub fn end_hanging(&self) {
        fs::remove_file(self.path.join("hang")).unwrap();
    }

    /// The number of entries that haven't been taken.
    pub fn new_run_count(&self) -> usize {
        fs::read_dir(self.path.join("runs")).unwrap().count()
    }

    /// Reads and removes the entries, in the order of their attempts.
    pub fn take_runs(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        for entry in fs::read_dir(self.path.join("runs")).unwrap() {
            let entry = entry.unwrap().path();
            runs.push(read_run(&entry));
            fs::remove_dir_all(entry).unwrap();
        }

        runs.sort_by_key(|run| run.stamp.attempt);
        runs
    }
}

fn read_run(entry: &Path) -> Run {
    let read = |name: &str| fs::read_to_string(entry.join(name));
    let behaviour = read("behaviour").unwrap();

    Run {
        stamp: Stamp::parse(&read("stamp").unwrap()),
        has_exited_with_zero: !["fails", "hangs"].contains(&behaviour.trim()),
        wrote: files_below(&entry.join("wrote")),
        saved: files_below(&entry.join("saved")),
        read: files_below(&entry.join("read")),
        rows: read("rows.csv").ok(),
    }
}

/// All files below a directory; none if it doesn't exist.
pub fn files_below(directory: &Path) -> Files {
    let mut files = Files::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if let Ok(content) = fs::read_to_string(entry.path()) {
            files.insert(name, content);
            continue;
        }

        for (path, content) in files_below(&entry.path()) {
            files.insert(format!("{name}/{path}"), content);
        }
    }
    files
}
