//! `millgrid-worker`. The code is in the crate `worker-agent`.

fn main() -> std::process::ExitCode {
    millgrid_worker::main(env!("BUILD_RELEASE"))
}
