//! Waiting for any of several signals.

use std::io;

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals that this process catches.
pub struct Signals(Vec<(i32, Signal)>);

impl Signals {
    /// Catches the signals of these numbers, at least one, from now on.
    pub fn new(numbers: &[i32]) -> io::Result<Self> {
        let caught = numbers
            .iter()
            .map(|&number| signal(SignalKind::from_raw(number)).map(|signal| (number, signal)));
        caught.collect::<io::Result<Vec<_>>>().map(Self)
    }

    /// The number of the next signal. Cancel-safe.
    pub async fn any(&mut self) -> i32 {
        let (_, which, _) =
            select_all(self.0.iter_mut().map(|(_, signal)| Box::pin(signal.recv()))).await;
        self.0[which].0
    }
}
