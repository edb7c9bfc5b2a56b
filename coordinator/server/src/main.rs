//! `millgrid-coordinator`. The code is in the library: a future that is awaited here would be compiled a second time, with
//! all that it awaits.

fn main() {
    coordinator::program::main();
}
