//! `SHA256SUMS`, by which users and `millgrid aws up` find and verify the files of a release.

use std::{fs, path::Path, process::Command};

use anyhow::Context;

use crate::process::{self, Interrupt};

const SUFFIXES: [&str; 5] = [".tar.gz", ".deb", ".cdx.json", ".whl", ".tar"];

/// Lists every package in the directory, including those of earlier commands and other architectures.
pub fn write(directory: &Path, interrupt: &Interrupt) -> anyhow::Result<()> {
    let entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    let mut names: Vec<String> = entries
        .iter()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.retain(|name| {
        name.starts_with("millgrid") && SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
    });
    names.sort();
    let (program, option) = if cfg!(target_os = "macos") {
        ("shasum", Some("--algorithm=256"))
    } else {
        ("sha256sum", None)
    };
    let sums = process::output(
        Command::new(program)
            .args(option)
            .args(names)
            .current_dir(directory),
        interrupt,
    )?;
    let file = directory.join("SHA256SUMS");
    fs::write(&file, sums).with_context(|| format!("can't write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_cover_the_packages_of_all_architectures_and_nothing_else() -> anyhow::Result<()> {
        let directory = tempfile::tempdir()?;
        let packages = [
            "millgrid-1-amd64.tar.gz",
            "millgrid-1-arm64.tar.gz",
            "millgrid_bin-1.whl",
        ];
        for file in packages
            .into_iter()
            .chain(["millgrid-1-amd64/bin/millgrid", "other.whl"])
        {
            fs::write(crate::package::place(directory.path(), file)?, file)?;
            write(directory.path(), &Interrupt::default())?;
        }
        let sums = fs::read_to_string(directory.path().join("SHA256SUMS"))?;
        assert_eq!(
            sums.split_whitespace()
                .skip(1)
                .step_by(2)
                .collect::<Vec<_>>(),
            packages
        );
        Ok(())
    }
}
