//! `millgrid-worker`. The code is in the library, which cargo can compile before the agent is finished.

fn main() -> std::process::ExitCode {
    millgrid_worker_program::main()
}
