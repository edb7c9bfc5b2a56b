//! `millgrid-coordinator`. The code is in the library, which the tests use too.

fn main() {
    coordinator::main();
}
