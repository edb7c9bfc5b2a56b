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
    // Each folder has a thousand links to the next: 10^12 paths.
    for level in 0..4 {
        let folder = directory.path().join(format!("{level}"));
        fs::create_dir(&folder).unwrap();
        for link in 0..1_000 {
            symlink(format!("../{}", level + 1), folder.join(format!("{link}"))).unwrap();
        }
    }
    fs::create_dir(directory.path().join("4")).unwrap();
    let failure = select(directory.path(), &[output("0/**", "s3://o/")]).unwrap_err();
    assert!(failure.detail.contains("too many files"), "{failure}");
}

#[test]
fn only_the_output_of_calls_writes_keys_that_count_as_theirs() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["millgrid_results", "_millgrid_results", "millgrid_values"] {
        fs::create_dir(directory.path().join(name)).unwrap();
        fs::write(directory.path().join(name).join("a"), "").unwrap();
    }

    let keys = |place: &str, globs: &[&str]| {
        let prefix = format!("s3://b/{place}7/");
        let outputs = Vec::from_iter(globs.iter().map(|glob| ResolvedOutput {
            to_grid: true,
            optional: true,
            ..output(glob, &prefix)
        }));

        let selected = select(directory.path(), &outputs).unwrap();
        let key = |file: &Selected| file.object.to_string().replace(&prefix, "");
        Vec::from_iter(selected.iter().map(key)).join(" ")
    };
    let of_grid = proto::results::job_prefix(proto::results::PUBLISHED, "ann", "c", 1);

    assert_eq!(
        keys(&of_grid, &["**"]),
        "__millgrid_results/a _millgrid_results/a _millgrid_values/a"
    );
    assert_eq!(
        keys(&of_grid, &["**", "millgrid_results/*"]),
        "__millgrid_results/a _millgrid_values/a millgrid_results/a"
    );
    assert_eq!(
        keys("home/ann/results/c/1/", &["**"]),
        "_millgrid_results/a millgrid_results/a millgrid_values/a"
    );
}
