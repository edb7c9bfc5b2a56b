//! Copies the Terraform modules and the machines' scripts to `OUT_DIR/embedded`, from where `millgrid aws` embeds them.
//! The copy leaves out tests and whatever running Terraform in the checkout has left there, such as state and providers.

use std::{env, fs, io, path::Path};

fn main() -> io::Result<()> {
    let embedded = Path::new(&env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("embedded");
    if embedded.exists() {
        fs::remove_dir_all(&embedded)?;
    }
    copy("terraform", &embedded, |name| {
        name == "modules" || name.ends_with(".tf")
    })?;
    copy("packer", &embedded, |name| {
        name == "files" || name == "requirements.txt" || name.ends_with(".sh")
    })
}

/// Copies the chosen entries of a top-level directory of the repository.
fn copy(directory: &str, embedded: &Path, is_chosen: fn(&str) -> bool) -> io::Result<()> {
    let source = Path::new("../..").join(directory);
    // Only a watch of the whole directory notices a new entry.
    println!("cargo::rerun-if-changed={}", source.display());

    for entry in fs::read_dir(source)? {
        let entry = entry?;
        if is_chosen(&entry.file_name().to_string_lossy()) {
            copy_tree(&entry.path(), &embedded.join(directory))?;
        }
    }
    Ok(())
}

fn copy_tree(from: &Path, into: &Path) -> io::Result<()> {
    let name = from.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with(['.', '_'])
        || name == "tests"
        || name.contains(".tfstate")
        || name.contains(".tfvars")
    {
        return Ok(());
    }
    let to = into.join(&*name);
    if from.is_dir() {
        return fs::read_dir(from)?.try_for_each(|entry| copy_tree(&entry?.path(), &to));
    }
    fs::create_dir_all(into)?;
    fs::copy(from, to).map(drop)
}
