//! `millgrid`. The code is in the library.

fn main() -> std::process::ExitCode {
    millgrid::main()
}
