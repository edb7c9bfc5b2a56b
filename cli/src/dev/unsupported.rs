//! `millgrid dev` on other systems than Linux, where workers can't run. It takes the place of `dev.rs`, and has all that the
//! rest of the program may use of that.

use cli_base::connection::context::DevGrid;

/// Whatever follows `dev`.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    _words: Vec<String>,
}

/// No local grid was ever started.
pub const DEFAULT_GRID: DevGrid = DevGrid {
    is_stopped: || false,
    s3_access: || None,
};

/// Says why it doesn't work here; the result is the exit code.
pub async fn run(_args: Args, json: bool) -> u8 {
    let failure = cli_base::failure::Failure::local("`millgrid dev` needs Linux").hint(
        "run it in a Linux virtual machine, create a grid with `millgrid aws up`, or join one with `millgrid login`",
    );
    failure.report(json, "millgrid dev");
    failure.exit_code()
}
