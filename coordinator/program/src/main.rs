//! `millgrid-coordinator`. The code is in the crate `coordinator-server`.

/// With glibc's allocator, a submit costs a fifth more CPU time, and one in a stream over half more.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    coordinator::main(env!("BUILD_RELEASE"));
}
