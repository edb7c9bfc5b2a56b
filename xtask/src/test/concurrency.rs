//! How many tests run at once, depending on the cores.

use std::thread;

/// A number of tests or processes that grows in proportion to the cores.
#[derive(Debug, Clone, Copy)]
pub struct Concurrency {
    /// The number on two cores.
    pub on_two_cores: usize,
    /// The limit that something else sets, such as ports or memory.
    pub max: usize,
}

impl Concurrency {
    /// The number for the cores that this process may use, which `taskset` or a container can limit.
    pub fn here(self) -> usize {
        self.on(thread::available_parallelism().map_or(2, usize::from))
    }

    fn on(self, cores: usize) -> usize {
        (self.on_two_cores * cores).div_ceil(2).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_grows_with_the_cores_up_to_its_limit() {
        let concurrency = Concurrency {
            on_two_cores: 3,
            max: 8,
        };
        let numbers = [1, 2, 4, 64].map(|cores| concurrency.on(cores));
        assert_eq!(numbers, [2, 3, 6, 8]);
    }
}
