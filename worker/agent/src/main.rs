//! `millgrid-worker`. The code is in the library.

fn main() -> std::process::ExitCode {
    millgrid_worker::main()
}
