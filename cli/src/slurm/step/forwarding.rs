//! The signals that don't end the running job of an `srun` outside a job.

use std::time::Duration;

use cli_base::terminal::tell;
use tokio::time::timeout;

use crate::{
    commands::run::mirror::Mirror,
    slurm::cancel::signal::{self, Recipients, SignalOutcome},
};

/// Slurm's `srun` passes the first two on, and ignores the third.
pub const SIGNALS: [i32; 3] = [libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM];

/// The longest time that a delivery keeps `srun` from its next signal. It allows for a change of leader.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends one of [`SIGNALS`] to the job's processes, as `scancel --signal` does. A failure is reported, and the job goes on.
pub async fn forward(number: i32, mirror: &Mirror) {
    // The worker's system may number its signals differently.
    let name = match number {
        libc::SIGUSR1 => "USR1",
        libc::SIGUSR2 => "USR2",
        _ => return,
    };
    let id = mirror.job.id;

    let delivery = signal::send(&mirror.grid, id, &[], name, Recipients::Steps);
    let problem = match timeout(DELIVERY_TIMEOUT, delivery).await {
        Ok(Ok(SignalOutcome::Sent | SignalOutcome::Ended)) => return,
        Ok(Ok(SignalOutcome::Pending | SignalOutcome::NoScript)) => "it isn't running".to_owned(),
        Ok(Ok(SignalOutcome::Failed(problem))) => problem,
        Ok(Err(failure)) => failure.to_string(),
        Err(_) => "the grid didn't answer".to_owned(),
    };
    tell!("srun: error: can't forward SIG{name} to job {id}: {problem}");
}
