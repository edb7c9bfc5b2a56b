//! `millgrid man`

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::Command;
use clap_mangen::{
    Man,
    roff::{Roff, roman},
};
use cli_base::failure::Failure;

/// Arguments of man.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid man ~/.local/share/man/man1      # then: man millgrid-submit")]
pub struct Args {
    /// The output directory; created if it is missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Writes `millgrid.1`, and a page for each verb: `millgrid-job-rm.1`.
pub fn run(args: &Args, mut command: Command) -> Result<(), Failure> {
    command.build();
    let written =
        fs::create_dir_all(&args.directory).and_then(|()| write(&command, &args.directory));
    written.map_err(|error| Failure::file("write into", &args.directory, &error))
}

fn write(command: &Command, directory: &Path) -> io::Result<()> {
    let page = Man::new(command.clone()).source(concat!("millgrid ", env!("CARGO_PKG_VERSION")));
    let mut text = Vec::new();
    page.render(&mut text)?;
    if let Some(examples) = command.get_before_help() {
        let mut section = Roff::new();
        section.control("SH", ["EXAMPLES"]).control("nf", []);
        // The first line is the heading of `--help`.
        for line in examples.to_string().lines().skip(1) {
            section.text([roman(line.trim_start())]);
        }
        section.control("fi", []).to_writer(&mut text)?;
    }
    fs::write(directory.join(page.get_filename()), text)?;
    command
        .get_subcommands()
        .filter(|verb| !verb.is_hide_set())
        .try_for_each(|verb| write(verb, directory))
}
