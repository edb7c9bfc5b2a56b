//! The suite of object stores on SeaweedFS and Garage, and a server that lacks too much to carry a grid.

use std::fs;

use e2e::{CommandLine, Options, Store};

use crate::store_suite;

#[test]
fn the_suite_passes_on_seaweedfs() {
    store_suite::run(Store::SeaweedFs);
}

#[test]
fn the_tutorial_does_what_it_shows_on_seaweedfs() {
    store_suite::follow_the_tutorial(Store::SeaweedFs);
}

#[test]
fn the_suite_passes_on_garage() {
    store_suite::run(Store::Garage);
}

#[test]
fn the_tutorial_does_what_it_shows_on_garage() {
    store_suite::follow_the_tutorial(Store::Garage);
}

#[test]
fn shipping_and_doctor_name_what_rclone_lacks() {
    let options = Options {
        workers: 1,
        ..Options::default()
    };

    Store::Rclone.with_grid(options, |grid| {
        fs::create_dir(grid.file("project")).unwrap();
        fs::write(grid.file("project/word"), "shipped").unwrap();

        let shipped = grid.millgrid([
            "submit",
            "--ship",
            "project",
            "--timeout",
            "60s",
            "--",
            "true",
        ]);
        let doctor = grid
            .shell("AWS_EC2_METADATA_DISABLED=true millgrid doctor --s3 s3://dev/doctor/ -o json");

        let findings = doctor.exits(1).json();
        let mut all = findings.as_array().unwrap().iter();
        let outputs = all.find(|finding| finding["name"] == "S3 outputs");
        assert_eq!(outputs.unwrap()["judgement"], "wrong", "{findings:#}");

        assert_ne!(shipped.code, 0, "{shipped:?}");
        shipped.complains(&["multipart upload"]);
    });
}
