//! The program that `cargo xtask fuzz` runs: one target, named in the environment, below libFuzzer.
#![no_main]

use std::{path::Path, sync::LazyLock};

use fuzz::{TARGETS, Target};

/// The variable that names the target.
const VARIABLE: &str = "FUZZ_TARGET";

/// The variable that names the folder for the seed corpus.
const CORPUS: &str = "FUZZ_CORPUS";

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var(VARIABLE).unwrap_or_default();
    *TARGETS
        .iter()
        .find(|target| target.name == name)
        .expect("`cargo xtask fuzz` names one that there is")
});

libfuzzer_sys::fuzz_target!(init: prepare(), |data: &[u8]| (TARGET.run)(data));

/// Prints the names of all targets and ends, or writes the first inputs of one.
fn prepare() {
    if std::env::var(VARIABLE).is_ok_and(|name| name == "list") {
        TARGETS
            .iter()
            .for_each(|target| println!("{}", target.name));
        std::process::exit(0);
    }
    if let Some(corpus) = std::env::var_os(CORPUS) {
        for (number, seed) in (TARGET.seeds)().iter().enumerate() {
            std::fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed)
                .expect("the corpus is a folder");
        }
    }
}
