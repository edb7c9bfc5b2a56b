//! `millgrid`. The code is in the library: cargo compiles programs last, and this one would then keep a single core busy
//! while the others idle.

fn main() -> std::process::ExitCode {
    millgrid::main()
}
