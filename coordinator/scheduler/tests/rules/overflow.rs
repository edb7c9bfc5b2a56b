//! The profile that tests run in turns an integer overflow into a failure.

use std::hint::black_box;

#[test]
#[should_panic(expected = "attempt to add with overflow")]
fn an_overflow_fails_a_test() {
    black_box(black_box(u64::MAX) + 1);
}
