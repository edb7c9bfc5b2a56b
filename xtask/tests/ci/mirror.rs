//! `.ci/run` on a small workspace, whose `cargo xtask test` prints what it was compiled from.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
    process::Command,
    time::SystemTime,
};

use test_needs::Need;

const NEEDS: [Need; 3] = [
    Need::Program("git"),
    Need::Program("python3"),
    Need::Program("flock"),
];

/// The files of this project that the small workspace has too.
const REAL_FILES: [&str; 5] = [
    ".ci/run",
    ".ci/mirror.py",
    ".cargo/config.toml",
    "lib/build-script/commit.rs",
    "cli/installer/build.rs",
];

const FILES: [(&str, &str); 10] = [
    (
        "Cargo.toml",
        "[workspace]\nresolver = '2'\nmembers = ['xtask']",
    ),
    (
        "xtask/Cargo.toml",
        "[package]\nname = 'xtask'\nedition = '2024'\nbuild = '../lib/build-script/commit.rs'\n\
         [dependencies]\ninstaller.path = '../cli/installer'",
    ),
    (
        "xtask/src/main.rs",
        r#"fn main() { println!("{} {} {}", installer::WORD, installer::modules(), env!("BUILD_RELEASE")); }"#,
    ),
    (
        "cli/installer/Cargo.toml",
        "[package]\nname = 'installer'\nedition = '2024'",
    ),
    (
        "cli/installer/src/lib.rs",
        r#"pub const WORD: &str = include_str!("word");
           pub fn modules() -> usize { std::fs::read_dir(concat!(env!("OUT_DIR"), "/embedded/terraform")).unwrap().count() }"#,
    ),
    ("cli/installer/src/word", "first"),
    ("cli/installer/src/other-word", "other"),
    ("terraform/main.tf", ""),
    ("packer/install.sh", ""),
    ("README.md", ""),
];

/// A repository with the small workspace. The clones of one directory share a cache.
struct Checkout {
    root: PathBuf,
    cache: PathBuf,
}

impl Checkout {
    fn create(directory: &Path, name: &str) -> Self {
        let checkout = Self {
            root: directory.join(name),
            cache: directory.join("cache"),
        };
        let project = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("");
        for file in REAL_FILES {
            checkout.write(file, &fs::read_to_string(project.join(file)).unwrap());
        }
        for (file, text) in FILES {
            checkout.write(file, text);
        }

        checkout.run("git", &["init"]);
        checkout.run(env!("CARGO"), &["generate-lockfile", "--offline"]);
        checkout
    }

    /// Writes a file that is older than any build, as in a clone that was made before it.
    fn write(&self, file: &str, text: &str) {
        let path = self.root.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let written = File::open(path).unwrap();
        written.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }

    /// Commits all files, and returns the release that programs of this commit print.
    fn commit(&self) -> String {
        let author = ["-c", "user.name=ci", "-c", "user.email=ci@example.com"];
        self.run("git", &["add", "--all"]);
        self.run(
            "git",
            &[&author[..], &["commit", "--no-gpg-sign", "-m", "change"]].concat(),
        );
        format!("0.0.0 ({})", &self.run("git", &["rev-parse", "HEAD"])[..8])
    }

    /// Runs CI, and returns the line of the workspace's program.
    fn ci(&self) -> String {
        let printed = self.run("bash", &[".ci/run"]);
        printed.lines().last().unwrap().to_owned()
    }

    fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = Command::new(program)
            .args(arguments)
            .current_dir(&self.root)
            .env("CARGO_TARGET_DIR", &self.cache)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// When the workspace's library was last compiled.
    fn library_time(&self) -> SystemTime {
        let library = fs::read_dir(self.cache.join("target/debug/deps"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .find(|path| path.extension().is_some_and(|ending| ending == "rlib"));
        library.unwrap().metadata().unwrap().modified().unwrap()
    }
}

#[test]
fn two_clones_that_take_turns_get_their_own_programs() {
    if !test_needs::are_met(&NEEDS) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let first = Checkout::create(directory.path(), "first");
    let second = Checkout::create(directory.path(), "second");
    second.write("cli/installer/src/word", "later");
    second.write("terraform/added.tf", "");
    let first_release = first.commit();
    let second_release = second.commit();

    for _ in 0..2 {
        assert_eq!(first.ci(), format!("first 1 {first_release}"));
        assert_eq!(second.ci(), format!("later 2 {second_release}"));
    }
}

#[test]
fn a_library_is_compiled_again_only_if_one_of_its_files_is_new_or_has_changed() {
    if !test_needs::are_met(&NEEDS) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let checkout = Checkout::create(directory.path(), "clone");
    checkout.commit();
    checkout.ci();
    let library_time = checkout.library_time();

    checkout.write("README.md", "changed");
    let release = checkout.commit();
    assert_eq!(checkout.ci(), format!("first 1 {release}"));
    assert_eq!(checkout.library_time(), library_time);

    checkout.write("xtask/compiler.sh", "");
    checkout.ci();
    assert!(checkout.library_time() > library_time);

    checkout.write("terraform/added.tf", "");
    assert_eq!(checkout.ci(), format!("first 2 {release}"));

    let word = checkout.root.join("cli/installer/src/word");
    fs::remove_file(&word).unwrap();
    symlink("other-word", &word).unwrap();
    assert_eq!(checkout.ci(), format!("other 2 {release}"));
}

#[test]
fn the_mirror_has_the_modes_links_and_commits_of_the_clone_and_nothing_else() {
    if !test_needs::are_met(&NEEDS) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let checkout = Checkout::create(directory.path(), "clone");
    checkout.write("was-file", "");
    checkout.write("was-directory/file", "");
    checkout.commit();
    checkout.ci();

    let root = &checkout.root;
    let mirror = checkout.cache.join("source");
    fs::write(mirror.join("left-by-a-test"), "").unwrap();
    fs::set_permissions(root.join("README.md"), Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(root.join("was-file")).unwrap();
    checkout.write("was-file/file", "inside");
    fs::remove_dir_all(root.join("was-directory")).unwrap();
    symlink("nowhere", root.join("was-directory")).unwrap();
    checkout.commit();
    checkout.ci();

    let status = ["-C", mirror.to_str().unwrap(), "status", "--porcelain"];
    assert_eq!(checkout.run("git", &status), "");
}
