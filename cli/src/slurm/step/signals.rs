//! The signals that end an `srun` outside a job, and its job with it. The rules and exit codes are those of Slurm 22.05.

use std::{pin::pin, time::Duration};

use cli_base::{
    connection::context::{self, Context},
    failure::Failure,
    terminal::{signals::Signals, tell},
};
use tokio::time::{Instant, timeout};

use super::forwarding;
use crate::commands::{run::mirror::Mirror, submit::interrupt::late_answer, wait};

/// A second Ctrl-C within this time ends a running job.
const SECOND_INTERRUPT: Duration = Duration::from_secs(1);
/// The timeout of the question whether the job has started.
const STATE_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a cancelled job's end.
const END_TIMEOUT: Duration = Duration::from_secs(32);

/// The way in which a signal ends a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Abort {
    /// Any signal, before the job has started.
    Unstarted,
    /// Ctrl-C.
    Interrupted,
    /// SIGTERM, SIGHUP or SIGQUIT.
    Killed,
}

/// Submits a job and follows it to its end, or cancels it after a signal; returns `srun`'s exit code. With
/// `quits_on_interrupt`, one Ctrl-C is enough.
pub async fn submit_and_follow(
    submit: impl Future<Output = Result<Mirror, Failure>>,
    quits_on_interrupt: bool,
    context: &Context,
) -> Result<u8, Failure> {
    let ending = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];
    let mut signals = Signals::new(&[ending.as_slice(), &forwarding::SIGNALS].concat())?;

    let mut submit = pin!(submit);
    tokio::select! {
        biased;
        _ = signals.any() => withdraw(submit, signals).await,
        mirror = &mut submit => follow(&mirror?, signals, quits_on_interrupt, context).await,
    }
}

/// Ends an `srun` that got a signal during its submit. The grid may have the job already, and only the answer names it.
async fn withdraw(
    submit: impl Future<Output = Result<Mirror, Failure>>,
    mut signals: Signals,
) -> Result<u8, Failure> {
    tell!("srun: waiting for the grid's answer, to cancel the job");
    let answer = late_answer(submit, &mut signals).await;

    match answer {
        Some(mirror) => revoke(&mirror?).await,
        None => Err(
            Failure::local("the grid didn't answer, so the job may still run")
                .hint("look for it with `squeue --me`, and cancel it with `scancel`"),
        ),
    }
}

/// Cancels a job that isn't known to have started.
async fn revoke(mirror: &Mirror) -> Result<u8, Failure> {
    cancel(mirror).await?;
    tell!("srun: Job allocation {} has been revoked", mirror.job.id);
    Ok(1)
}

async fn follow(
    mirror: &Mirror,
    mut signals: Signals,
    quits_on_interrupt: bool,
    context: &Context,
) -> Result<u8, Failure> {
    let following = async { mirror.follow(context).await.map(|ended| ended.exit_code) };
    // A hang-up also breaks the output, so the signal must be seen first.
    let abort = tokio::select! {
        biased;
        abort = wait_for_abort(&mut signals, mirror, quits_on_interrupt) => abort,
        ended = following => return ended_or_cancelled(mirror, ended).await,
    };

    if abort == Abort::Unstarted {
        return revoke(mirror).await;
    }

    cancel(mirror).await?;
    tell!("srun: forcing job termination");
    tell!(
        "srun: Job step aborted: Waiting up to {} seconds for job step to finish.",
        END_TIMEOUT.as_secs()
    );
    tokio::select! {
        _ = timeout(END_TIMEOUT, wait::for_job(&mirror.grid, mirror.job.id, |_| {})) => {}
        _ = signals.any() => {}
    }

    let signal = match abort {
        Abort::Interrupted => libc::SIGINT,
        Abort::Unstarted | Abort::Killed => libc::SIGKILL,
    };
    Ok(128 + signal as u8)
}

/// Waits for a signal that ends the job.
async fn wait_for_abort(signals: &mut Signals, mirror: &Mirror, quits_on_interrupt: bool) -> Abort {
    let mut last_interrupt: Option<Instant> = None;
    loop {
        let signal = signals.any().await;
        let is_second = last_interrupt.is_some_and(|last| last.elapsed() < SECOND_INTERRUPT);
        if signal == libc::SIGINT && is_second {
            return Abort::Interrupted;
        }

        if !has_started(mirror).await {
            return Abort::Unstarted;
        }
        if forwarding::SIGNALS.contains(&signal) {
            forwarding::forward(signal, mirror).await;
            continue;
        }
        if signal != libc::SIGINT {
            return Abort::Killed;
        }
        if quits_on_interrupt {
            return Abort::Interrupted;
        }

        tell!("srun: interrupt (one more within 1 sec to abort)");
        tell!("srun: StepId={}.0 task 0: running", mirror.job.id);
        last_interrupt = Some(Instant::now());
    }
}

/// Whether a worker has the job. If the grid doesn't answer, it counts as started, so that one Ctrl-C ends no work.
async fn has_started(mirror: &Mirror) -> bool {
    let Ok(Ok(job)) = timeout(STATE_TIMEOUT, context::job(&mirror.grid, mirror.job.id)).await
    else {
        return true;
    };

    let counts = job.tasks.unwrap_or_default();
    counts.leased + counts.running + counts.succeeded + counts.failed > 0
}

/// Cancels the job of an `srun` that can't follow it any more, because a job never outlives its `srun`.
async fn ended_or_cancelled(mirror: &Mirror, ended: Result<u8, Failure>) -> Result<u8, Failure> {
    if ended.is_err() {
        cancel(mirror).await?;
    }
    ended
}

/// Kills the job's processes without a grace period.
async fn cancel(mirror: &Mirror) -> Result<(), Failure> {
    let id = mirror.job.id;
    let no_grace = prost_types::Duration::default();

    let cancelled = mirror.cancel("srun was ended", Some(no_grace)).await;
    cancelled.map_err(|failure| {
        Failure::local(format!("can't cancel job {id}: {failure}"))
            .hint(format!("cancel it with `scancel {id}`"))
    })
}
