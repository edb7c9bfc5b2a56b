//! What tests can expect of [`Grid::shared`].

use std::fs;

use e2e::{CommandLine, Grid, processes_of};

#[test]
fn it_outlives_a_test_whose_files_the_next_does_not_see() {
    let first = Grid::shared();
    let state = first.state().to_owned();
    fs::write(first.file("left"), "").unwrap();
    drop(first);

    assert!(!processes_of(&state).is_empty());
    assert!(!Grid::shared().file("left").exists());
}
