//! Selects the outputs among a task's files, and derives their keys.
//!
//! A link stands for what it points to, as long as that is in the task's directory; one that leads elsewhere is refused
//! by its name.

use std::{
    collections::{HashMap, hash_map::Entry},
    fs::Metadata,
    os::unix::fs::MetadataExt,
    path::Path,
};

use walkdir::{DirEntry, WalkDir};
use worker_core::outputs::{self, Glob};

use super::{ResolvedOutput, StageFailure, object::ObjectUrl, place};
use crate::files::is_image_link;

/// The most files that one attempt may leave; more are refused.
const MAX_FILES: usize = 100_000;
/// S3's limit on a key, in bytes of UTF-8.
pub(super) const MAX_KEY_BYTES: usize = 1_024;

/// A file that is to become an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Selected {
    /// The path, relative to the task's directory.
    pub path: String,
    pub object: ObjectUrl,
    /// The file's size when it was found, in bytes.
    pub size: u64,
    /// Whether the object is to be marked as executable.
    pub executable: bool,
    /// See [`ResolvedOutput::to_grid`].
    pub to_grid: bool,
}

/// Whether it is clear without a walk that there are no outputs, and that this is fine.
pub(super) fn leaves_nothing(directory: &Path, outputs: &[ResolvedOutput]) -> bool {
    let nothing = |output: &ResolvedOutput| {
        let folder = outputs::folder(&output.glob);
        output.optional
            && folder.is_some_and(|folder| !folder.is_empty() && !directory.join(folder).exists())
    };
    outputs.iter().all(nothing)
}

/// All outputs, in the order of their definitions and then of their paths.
pub(super) fn select(
    directory: &Path,
    outputs: &[ResolvedOutput],
) -> Result<Vec<Selected>, StageFailure> {
    let mut all = Vec::new();
    let mut paths_by_url = HashMap::new();

    for output in outputs {
        let found = Pattern::parse(output)?.matches(directory)?;
        if found.is_empty() && !output.optional {
            let what = "no file matches this output";
            return Err(StageFailure::permanent(&output.glob, what));
        }

        for selected in found {
            let is_new = claim_url(&mut paths_by_url, &selected, output)?;
            if is_new {
                all.push(selected);
            }
        }
    }

    if all.len() > MAX_FILES {
        let what = format!("{} files; at most {MAX_FILES} are allowed", all.len());
        return Err(StageFailure::permanent("outputs", what));
    }
    Ok(all)
}

/// Reserves a file's URL for it. Returns false if the same file has it already, and fails if another one does.
fn claim_url(
    paths_by_url: &mut HashMap<String, String>,
    selected: &Selected,
    output: &ResolvedOutput,
) -> Result<bool, StageFailure> {
    let taken = match paths_by_url.entry(selected.object.to_string()) {
        Entry::Occupied(taken) => taken,
        Entry::Vacant(free) => {
            free.insert(selected.path.clone());
            return Ok(true);
        }
    };

    // One output may name a directory, and another a file in it.
    let other_path = taken.get();
    if output.current_staging && *other_path == selected.path {
        return Ok(false);
    }

    let what = format!(
        "both `{other_path}` and `{}` would be stored there",
        selected.path
    );
    Err(StageFailure::permanent(taken.key(), what))
}

/// Whether XML 1.0 allows a character (section 2.2 of the standard).
pub(super) fn is_xml(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

struct Pattern<'a> {
    output: &'a ResolvedOutput,
    glob: Glob,
}

impl Pattern<'_> {
    fn parse(output: &ResolvedOutput) -> Result<Pattern<'_>, StageFailure> {
        let glob = output.parse_glob()?;
        Ok(Pattern { output, glob })
    }

    fn matches(&self, directory: &Path) -> Result<Vec<Selected>, StageFailure> {
        let root = directory.join(self.glob.folder());
        if !root.is_dir() {
            return Ok(Vec::new());
        }
        self.check_link(directory, &root)?;

        let mut found = Vec::new();
        let mut links = FollowedLinks::default();
        let mut walk = WalkDir::new(root)
            .follow_links(true)
            .sort_by_file_name()
            .into_iter();

        while let Some(entry) = walk.next() {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    self.pass_over(directory, &error)?;
                    continue;
                }
            };
            let Ok(path) = entry.path().strip_prefix(directory) else {
                continue;
            };

            let is_folder = entry.file_type().is_dir();
            if !self.wants(&entry, path) {
                if is_folder {
                    walk.skip_current_dir();
                }
                continue;
            }

            links.visit(&entry);
            if entry.path_is_symlink() {
                self.check_link(directory, entry.path())?;
                if is_folder && holds_itself(entry.path()) {
                    walk.skip_current_dir();
                    continue;
                }
                links.follow(&entry);
            }

            self.check_count(links.entries_behind.max(found.len()))?;
            if entry.file_type().is_file() {
                found.push(self.selected(path, entry.metadata().ok())?);
            }
        }
        Ok(found)
    }

    /// Whether the glob matches a file, or may match something below a folder. Links into an image are left out.
    fn wants(&self, entry: &DirEntry, path: &Path) -> bool {
        let fits_glob = if entry.file_type().is_dir() {
            self.glob.reaches(path)
        } else {
            self.glob.names(path)
        };
        if !fits_glob {
            return false;
        }

        let leads_into_image = entry.path_is_symlink() && is_image_link(entry.path());
        !leads_into_image
    }

    fn check_count(&self, count: usize) -> Result<(), StageFailure> {
        if count <= MAX_FILES {
            return Ok(());
        }

        let what =
            format!("too many files; at most {MAX_FILES} are allowed, those behind links included");
        Err(StageFailure::permanent(&self.output.glob, what))
    }

    fn selected(&self, path: &Path, facts: Option<Metadata>) -> Result<Selected, StageFailure> {
        let Some(path) = path.to_str() else {
            let what = format!("the name of {} is not UTF-8", path.display());
            return Err(StageFailure::permanent(&self.output.glob, what));
        };
        let object = self.output.object(&self.glob, path)?;
        if let Some(character) = object.key.chars().find(|character| !is_xml(*character)) {
            let what = format!(
                "a key can't contain {character:?}, because S3 answers in XML; rename {path:?}"
            );
            return Err(StageFailure::permanent("outputs", what));
        }
        if object.key.len() > MAX_KEY_BYTES {
            // The reason comes before the path, because the grid keeps only the start of a message.
            let what = format!(
                "a key of {} bytes exceeds S3's limit of {MAX_KEY_BYTES}; shorten the prefix or the path `{path}`",
                object.key.len()
            );
            return Err(StageFailure::permanent("outputs", what));
        }
        let (size, mode) = facts.map_or((0, 0), |facts| (facts.len(), facts.mode()));
        Ok(Selected {
            path: path.to_owned(),
            object,
            size,
            executable: self.output.current_staging && mode & 0o100 != 0,
            to_grid: self.output.to_grid,
        })
    }

    /// Refuses what is not in the task's directory, whatever its path says.
    fn check_link(&self, directory: &Path, path: &Path) -> Result<(), StageFailure> {
        match place::leads_inside(directory, path) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let name = path
                    .strip_prefix(directory)
                    .unwrap_or(path)
                    .to_string_lossy();
                let what =
                    "is a link that leads out of the task's directory; copy what it points to";
                Err(StageFailure::permanent(name.trim_end_matches('/'), what))
            }
            Err(error) => Err(StageFailure::of_disk(&self.output.glob, &error)),
        }
    }

    /// Handles an error of the walk. Link cycles, and broken links that the glob doesn't match, are ignored.
    fn pass_over(&self, directory: &Path, error: &walkdir::Error) -> Result<(), StageFailure> {
        let is_link = |path: &&Path| {
            path.symlink_metadata()
                .is_ok_and(|found| found.is_symlink())
        };
        let Some(path) = error.path().filter(is_link) else {
            return Err(StageFailure::transient(&self.output.glob, error));
        };
        let name = path.strip_prefix(directory).unwrap_or(path);
        if error.loop_ancestor().is_some() || !self.glob.names(name) || is_image_link(path) {
            return Ok(());
        }
        Err(StageFailure::permanent(
            &name.to_string_lossy(),
            "is a link that leads nowhere; remove it, or create its target",
        ))
    }
}

/// Counts the entries that a walk sees behind links, because a few links can make a huge tree.
#[derive(Default)]
struct FollowedLinks {
    /// The depth of the outermost link that the walk is behind.
    depth: Option<usize>,
    entries_behind: usize,
}

impl FollowedLinks {
    fn visit(&mut self, entry: &DirEntry) {
        let is_behind_link = self.depth.is_some_and(|depth| entry.depth() > depth);
        if is_behind_link {
            self.entries_behind += 1;
        } else {
            self.depth = None;
        }
    }

    fn follow(&mut self, link: &DirEntry) {
        self.depth = self.depth.or(Some(link.depth()));
    }
}

/// Whether a link points to one of its own ancestors, whose files are reachable without it.
fn holds_itself(link: &Path) -> bool {
    let parent = link.parent().and_then(|parent| parent.canonicalize().ok());
    link.canonicalize()
        .is_ok_and(|folder| parent.is_some_and(|parent| parent.starts_with(folder)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs, os::unix::fs::symlink};

    use worker_core::outputs::escaped;

    use super::*;

    fn output(glob: &str, prefix: &str) -> ResolvedOutput {
        ResolvedOutput {
            glob: glob.into(),
            prefix: prefix.into(),
            optional: false,
            current_staging: true,
            to_grid: false,
        }
    }

    fn directory() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        for file in [
            "a.txt",
            "b.bam",
            "res/1.bam",
            "res/2.bam",
            "res/deep/3.bam",
            "res/deep/3.log",
        ] {
            let path = directory.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, file).unwrap();
        }
        directory
    }

    #[track_caller]
    fn check(glob: &str, expected: &[&str]) {
        let directory = directory();
        let selected = select(directory.path(), &[output(glob, "s3://out/p/")]).unwrap();
        assert_eq!(
            selected
                .iter()
                .map(|file| file.object.to_string())
                .collect::<Vec<_>>(),
            expected,
            "{glob}"
        );
    }

    #[test]
    fn the_literal_folder_is_dropped_from_the_key() {
        check("res/*.bam", &["s3://out/p/1.bam", "s3://out/p/2.bam"]);
        check("./res/1.bam", &["s3://out/p/1.bam"]);
        check("*.bam", &["s3://out/p/b.bam"]);
        check("res/deep/3.*", &["s3://out/p/3.bam", "s3://out/p/3.log"]);
    }

    #[test]
    fn only_two_stars_cross_folders() {
        check(
            "**/*.bam",
            &[
                "s3://out/p/b.bam",
                "s3://out/p/res/1.bam",
                "s3://out/p/res/2.bam",
                "s3://out/p/res/deep/3.bam",
            ],
        );
        check(
            "res/**",
            &[
                "s3://out/p/1.bam",
                "s3://out/p/2.bam",
                "s3://out/p/deep/3.bam",
                "s3://out/p/deep/3.log",
            ],
        );
        check(
            "res/",
            &[
                "s3://out/p/1.bam",
                "s3://out/p/2.bam",
                "s3://out/p/deep/3.bam",
                "s3://out/p/deep/3.log",
            ],
        );
        check(
            "res/{1,deep/3}.bam",
            &["s3://out/p/1.bam", "s3://out/p/deep/3.bam"],
        );
    }

    #[test]
    fn a_directory_that_matches_is_published_with_all_below_it() {
        let deep = ["s3://out/p/deep/3.bam", "s3://out/p/deep/3.log"];
        check("res/deep", &deep);
        check("res/d*", &deep);
        check("res/{deep,none}", &deep);
        check(
            "res/*",
            &["s3://out/p/1.bam", "s3://out/p/2.bam", deep[0], deep[1]],
        );
        check(
            "**/deep",
            &["s3://out/p/res/deep/3.bam", "s3://out/p/res/deep/3.log"],
        );
        let stored = |glob| ResolvedOutput {
            current_staging: false,
            ..output(glob, "s3://o/")
        };
        assert_eq!(
            select(directory().path(), &[stored("res/*")])
                .unwrap()
                .len(),
            2,
            "a job of rules 7 has files only"
        );
        refused(&[stored("res")], "res: no file matches this output");
    }

    #[test]
    fn a_prefix_is_a_prefix_and_no_folder() {
        let directory = directory();
        let selected = select(directory.path(), &[output("a.txt", "s3://out/x-")]).unwrap();
        assert_eq!(selected[0].object.to_string(), "s3://out/x-a.txt");
    }

    #[track_caller]
    fn refused(outputs: &[ResolvedOutput], expected: &str) {
        let failure = select(directory().path(), outputs).unwrap_err();
        assert_eq!(
            failure,
            StageFailure {
                detail: expected.into(),
                retryable: false
            }
        );
    }

    #[test]
    fn an_output_that_matches_nothing_fails_unless_it_is_optional() {
        refused(
            &[output("*.cram", "s3://o/")],
            "*.cram: no file matches this output",
        );
        refused(
            &[output("none/*.cram", "s3://o/")],
            "none/*.cram: no file matches this output",
        );
        let optional = ResolvedOutput {
            optional: true,
            ..output("*.cram", "s3://o/")
        };
        assert_eq!(select(directory().path(), &[optional]).unwrap(), []);
    }

    #[test]
    fn without_its_folder_an_optional_output_is_not_looked_for() {
        let directory = directory();
        let nothing = |glob: &str, optional| {
            leaves_nothing(
                directory.path(),
                &[ResolvedOutput {
                    optional,
                    ..output(glob, "s3://o/")
                }],
            )
        };
        assert!(nothing("none/*.bam", true));
        assert!(nothing("none/", true));
        assert!(nothing("res/none/**", true));
        assert!(!nothing("none/*.bam", false), "its absence is an error");
        assert!(!nothing("res/*.cram", true), "a walk decides");
        assert!(!nothing("*.cram", true), "a walk decides");
        assert!(!nothing("none", true), "a walk decides");
        assert!(!nothing("../*", true), "it is an error");
        assert!(leaves_nothing(directory.path(), &[]));
    }

    #[test]
    fn an_output_stays_in_the_directory() {
        for glob in ["../*", "/etc/*", "a/../../b"] {
            refused(
                &[output(glob, "s3://o/")],
                &format!("{glob}: an output must be relative and without `..`"),
            );
        }
    }

    #[test]
    fn two_files_never_become_one_object() {
        let outputs = [
            output("res/*.bam", "s3://o/deep/"),
            output("res/**/3.bam", "s3://o/"),
            output("b.bam", "s3://o/deep/3.bam"),
        ];
        assert_eq!(select(directory().path(), &outputs).unwrap().len(), 4);
        let outputs = [
            output("res/*", "s3://o/"),
            output("res/deep/*", "s3://o/deep/"),
        ];
        assert_eq!(
            select(directory().path(), &outputs).unwrap().len(),
            4,
            "a file that is named twice counts once"
        );
        let directory = directory();
        fs::write(directory.path().join("res/b.bam"), "").unwrap();
        let failure = select(
            directory.path(),
            &[output("b.bam", "s3://o/"), output("res/b.bam", "s3://o/")],
        );
        assert_eq!(
            failure.unwrap_err().detail,
            "s3://o/b.bam: both `b.bam` and `res/b.bam` would be stored there"
        );
    }

    #[test]
    fn a_value_in_a_glob_is_text() {
        let directory = tempfile::tempdir().unwrap();
        for name in [
            "s[1].txt",
            "s1.txt",
            "a*{b},c\\d.txt",
            "s[1]/x.bam",
            "s1/x.bam",
        ] {
            fs::create_dir_all(directory.path().join(name).parent().unwrap()).unwrap();
            fs::write(directory.path().join(name), "").unwrap();
        }
        for (glob, key) in [
            (format!("{}.txt", escaped("s[1]")), "s[1].txt"),
            (format!("{}.*", escaped("a*{b},c\\d")), "a*{b},c\\d.txt"),
            // A folder that is named, not matched, isn't in the key.
            (format!("{}/*.bam", escaped("s[1]")), "x.bam"),
            (
                format!("{{{},{}}}.txt", escaped("s[1]"), escaped("x,s1")),
                "s[1].txt",
            ),
        ] {
            let selected = select(directory.path(), &[output(&glob, "s3://o/")]).unwrap();
            assert_eq!(
                selected
                    .iter()
                    .map(|file| file.object.key.as_str())
                    .collect::<Vec<_>>(),
                [key],
                "{glob}"
            );
        }
    }

    #[test]
    fn links_stand_for_what_they_point_to_inside() {
        let directory = directory();
        let root = directory.path();
        symlink("res", root.join("link")).unwrap();
        symlink(root.join("res/deep"), root.join("absolute")).unwrap();
        symlink(root.join("a.txt"), root.join("b.txt")).unwrap();
        // A link to an ancestor, and a dangling link that no glob matches.
        symlink("..", root.join("res/loop")).unwrap();
        symlink("nowhere", root.join("res/dangling")).unwrap();
        let check = |glob: &str, expected: &[&str]| {
            let selected = select(root, &[output(glob, "s3://o/")]).unwrap();
            assert_eq!(
                selected
                    .iter()
                    .map(|file| file.path.as_str())
                    .collect::<Vec<_>>(),
                expected,
                "{glob}"
            );
        };
        check("*.txt", &["a.txt", "b.txt"]);
        check("link/*.bam", &["link/1.bam", "link/2.bam"]);
        check("l*/*.bam", &["link/1.bam", "link/2.bam"]);
        check("absolute/", &["absolute/3.bam", "absolute/3.log"]);
        check("res/**/*.log", &["res/deep/3.log"]);
    }

    #[test]
    fn links_that_lead_elsewhere_are_refused_by_their_name() {
        let directory = directory();
        let outside = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::write(outside.path().join("x.bam"), "").unwrap();
        symlink(outside.path(), root.join("away")).unwrap();
        symlink(outside.path().join("x.bam"), root.join("res/x.bam")).unwrap();
        symlink("nowhere", root.join("res/gone.log")).unwrap();
        for (glob, name) in [
            ("away/*", "away:"),
            ("aw*/*", "away:"),
            ("res/*.bam", "res/x.bam:"),
            ("res/*.log", "res/gone.log:"),
        ] {
            let failure = select(root, &[output(glob, "s3://o/")]).unwrap_err();
            assert!(!failure.retryable, "{glob}: {failure}");
            assert!(failure.detail.starts_with(name), "{glob}: {failure}");
        }
        // Bad links are harmless when the glob doesn't match them.
        assert_eq!(
            select(root, &[output("*.txt", "s3://o/")]).unwrap().len(),
            1
        );
    }

    #[test]
    fn links_can_not_make_a_walk_endless() {
        let directory = tempfile::tempdir().unwrap();
        // Each folder has ten links to the next: 10^12 paths.
        for level in 0..12 {
            let folder = directory.path().join(format!("{level}"));
            fs::create_dir(&folder).unwrap();
            for link in 0..10 {
                symlink(format!("../{}", level + 1), folder.join(format!("{link}"))).unwrap();
            }
        }
        fs::create_dir(directory.path().join("12")).unwrap();
        let failure = select(directory.path(), &[output("0/**", "s3://o/")]).unwrap_err();
        assert!(failure.detail.contains("too many files"), "{failure}");
    }
}
