//! `doctor --s3` reports exactly the guarantees that a store lacks.

use e2e::{Bucket, Grid, Store, text};

use super::script::run_script;

const CHECKS: [&str; 9] = [
    "S3",
    "S3 outputs",
    "S3 empty outputs",
    "S3 checksums",
    "S3 copies",
    "S3 reads",
    "S3 listing",
    "S3 conditional writes",
    "S3 on workers",
];

/// The manual's table of stores lists the same differences.
pub fn names_what_the_store_lacks(grid: &Grid, store: Store) {
    let script = "millgrid doctor --s3 s3://dev/doctor/ -o json";
    let findings = run_script(grid, "doctor", script).json();

    for name in CHECKS {
        let is_lacking = matches!(
            (store, name),
            (Store::Garage, "S3 conditional writes") | (Store::SeaweedFs, "S3 checksums")
        );
        let expected = if is_lacking { "doubtful" } else { "good" };

        let mut all = findings.as_array().unwrap().iter();
        let finding = all.find(|finding| finding["name"] == name);
        let judgement = finding.map(|finding| text(finding, "judgement"));
        assert_eq!(judgement, Some(expected), "{name}: {findings:#}");
    }

    assert_eq!(Bucket::of(grid).keys("doctor/"), Vec::<String>::new());
}
