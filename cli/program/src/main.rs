//! `millgrid`. The code is in the crate `cli`.

fn main() -> std::process::ExitCode {
    cli::main(env!("BUILD_RELEASE"))
}
