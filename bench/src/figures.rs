//! What is measured; `bench/README.md` says it for people.

mod array;
mod command_line;
mod dispatch;
mod failover;
mod grid_start;
mod latency;
mod million;
mod pool_decision;
mod pool_start;
mod reads;
mod sessions;
mod spawn;
mod staging;
mod submits;

use std::time::Duration;

use crate::figure::{Bar, Figure};

/// Figures that are measured together.
pub struct Measurement {
    /// Their names, and what they must be.
    pub bars: &'static [Bar],
    /// Starts what it needs and stops it again.
    pub measure: fn() -> anyhow::Result<Vec<Figure>>,
}

/// Measured only when it is asked for, since it needs other programs to compare with.
pub const STAGING: Measurement = Measurement { bars: &staging::BARS, measure: staging::measure };

/// All others.
pub const MEASUREMENTS: [Measurement; 13] = [
    Measurement { bars: &[spawn::RATIO, spawn::SANDBOXED], measure: spawn::measure },
    Measurement { bars: &dispatch::BARS, measure: dispatch::measure },
    Measurement { bars: &submits::BARS, measure: submits::measure },
    Measurement { bars: &latency::BARS, measure: latency::measure },
    Measurement { bars: &array::BARS, measure: array::measure },
    Measurement { bars: &million::BARS, measure: million::measure },
    Measurement { bars: &sessions::BARS, measure: sessions::measure },
    Measurement { bars: &reads::BARS, measure: reads::measure },
    Measurement { bars: &command_line::BARS, measure: command_line::measure },
    Measurement { bars: &[pool_start::START], measure: pool_start::measure },
    Measurement { bars: &[pool_decision::DECISION], measure: pool_decision::measure },
    Measurement { bars: &failover::BARS, measure: failover::measure },
    Measurement { bars: &[grid_start::START], measure: grid_start::measure },
];

/// A generous timeout against hangs; the figures have the real bounds.
const PATIENCE: Duration = Duration::from_secs(120);

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
