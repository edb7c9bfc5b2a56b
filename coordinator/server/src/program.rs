//! `millgrid-coordinator`: reads its configuration, serves until it is told to stop, and says by its exit code why it
//! ended.

use std::{sync::Arc, time::Duration};

use millgrid_config::{
    log::{self, EnvFilter},
    release,
};
use replication::DataDirectory;
use sd_notify::NotifyState;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    signal::unix::{SignalKind, signal},
    time::{sleep, timeout},
};
use tracing::{error, info, warn};

use crate::{
    api::serve::Listeners,
    api::services,
    archives,
    auth::{issuing::Issuer, tls},
    backup::{
        self,
        restore::{self, RestoreError, RestoreSummary},
    },
    checkpoints,
    cluster::member::{Member, Running},
    config::Config,
    config::keys::Task,
    disk::private::keep_private,
    exit::{Ending, Exit},
    panics, results,
    telemetry::{accounting, events, webhooks},
};

/// A planned stop waits so long for another member to lead.
const HANDOVER: Duration = Duration::from_secs(2);
/// Timeout for marking a disk as unusable: a failing disk may also hang.
const MARK: Duration = Duration::from_secs(1);

/// Runs the program, which is of this release, and ends the process.
pub fn main(release_name: &'static str) -> ! {
    release::set(release_name);

    let (task, config) = match crate::config::load(std::env::args_os()) {
        Ok(command) => command,
        Err(invalid) => {
            eprintln!("millgrid-coordinator: {invalid}");
            std::process::exit(Exit::Configuration.code());
        }
    };
    log::start(EnvFilter::new(&config.log), config.log_format);
    panics::set_hook();
    if let Err(error) = keep_private(&config.data_dir) {
        let directory = config.data_dir.display();
        warn!(%error, %directory, "can't restrict access to the data directory; it should belong to this user, with mode 0700");
    }
    let network = runtime("network", network_threads());
    let peers = runtime("peers", network_threads().div_ceil(4));
    let exit = network.block_on(async {
        match task {
            Task::Serve => run(config, peers.handle().clone()).await,
            Task::Restore { from } => report(&restore::restore(&config, &from).await),
            Task::Recover {
                ignore_newer_backup,
            } => report(&restore::recover(&config, ignore_newer_backup).await),
        }
    });
    log::flush();
    // Remaining tasks are not awaited: one of them may be stuck on the disk.
    std::process::exit(exit.code());
}

/// Starts a runtime, or ends the process.
fn runtime(name: &str, threads: usize) -> Runtime {
    Builder::new_multi_thread()
        .thread_name(name)
        .worker_threads(threads)
        .enable_all()
        .build()
        .unwrap_or_else(|error| {
            error!(%error, "can't start");
            log::flush();
            std::process::exit(Exit::Failed.code())
        })
}

/// Prints the result of a restore or recovery, and returns the exit status.
fn report(begun: &Result<RestoreSummary, RestoreError>) -> Exit {
    match begun {
        Ok(begun) => {
            println!("{begun}");
            Exit::Stopped
        }
        Err(not_begun) => {
            log::print(format_args!("millgrid-coordinator: {not_begun}"));
            not_begun.exit()
        }
    }
}

/// Threads for the network: all cores but one, which is left to the threads of core, replica and log. On small machines
/// threads that hand each other work cost more than they carry: half of a call's cpu with two instead of one.
fn network_threads() -> usize {
    std::thread::available_parallelism()
        .map_or(1, |cores| cores.get() - 1)
        .max(1)
}

/// Serves until the process ends, and marks the data directory if it must never be used again.
async fn run(config: Config, peers: Handle) -> Exit {
    info!(
        version = env!("CARGO_PKG_VERSION"),
        commit = release::commit(),
        ?config,
        "starting"
    );
    let directory = config.data_dir.clone();
    let exit = serve(config, peers).await.unwrap_or_else(|exit| exit);
    if matches!(exit, Exit::Sync | Exit::Removed) {
        let marked = tokio::task::spawn_blocking(move || match exit {
            Exit::Removed => DataDirectory::mark_removed(&directory),
            _ => DataDirectory::condemn(&directory),
        });
        match timeout(MARK, marked).await {
            Ok(Ok(Ok(()))) => {}
            // A disk that failed one sync may fail this one too.
            Ok(Ok(Err(failure))) => {
                error!(%failure, "this disk was not marked for good; don't restart on it")
            }
            Ok(Err(_)) | Err(_) => {
                error!("this disk was not marked: it doesn't answer; don't restart on it")
            }
        }
    }
    info!(code = exit.code(), "ended");
    exit
}

/// Logs why the start failed, and passes the exit status on.
fn failed(exit: Exit, what: &str, error: &dyn std::fmt::Display) -> Exit {
    error!(%error, "{what}");
    exit
}

/// Returns the exit status; as an error, if the start failed.
async fn serve(config: Config, peers: Handle) -> Result<Exit, Exit> {
    // SIGHUP is caught and ignored, so that a closing terminal doesn't end the process.
    let _hangup = signal(SignalKind::hangup());
    let tls = tls::load(&config)
        .and_then(|tls| Issuer::load(&config).map(|_| tls))
        .map_err(|invalid| {
            error!(%invalid, "configuration");
            Exit::Configuration
        })?;
    let listeners = Listeners::bind(&config)
        .await
        .map_err(|error| failed(Exit::Failed, "can't listen", &error))?;
    let ending = Ending::default();
    let member = Member::open(config, tls, ending.clone(), peers).await;
    let member = member.map_err(|error| failed(error.exit(), "can't start", &error))?;
    services::serve(listeners, &member, &ending)
        .map_err(|error| failed(Exit::Failed, "can't serve", &error))?;
    info!(address = member.config.address, "serving");
    let tls = Arc::clone(&member.tls);
    let config = member.config.clone();
    let renewing = std::thread::Builder::new()
        .name("certificates".to_owned())
        .spawn(move || tls.keep_fresh(config));
    renewing.map_err(|error| failed(Exit::Failed, "can't start", &error))?;
    tokio::spawn(Arc::clone(&member).keep_joining());
    tokio::spawn(Arc::clone(&member).keep_in_touch());
    tokio::spawn(Arc::clone(&member).keep_claim());
    tokio::spawn(Arc::clone(&member).keep_founding());
    tokio::spawn(events::send(Arc::clone(&member)));
    tokio::spawn(accounting::send(Arc::clone(&member)));
    tokio::spawn(webhooks::send(Arc::clone(&member)));
    #[cfg(feature = "aws")]
    tokio::spawn(crate::telemetry::cloudwatch::publish(Arc::clone(&member)));
    tokio::spawn(archives::expire(Arc::clone(&member)));
    tokio::spawn(results::expire(Arc::clone(&member)));
    tokio::spawn(checkpoints::collect(Arc::clone(&member)));
    tokio::spawn(notify_systemd());
    tokio::spawn(backup::keep(Arc::clone(&member)));
    tokio::select! {
        exit = ending.wait() => Ok(exit),
        () = told_to_stop() => {
            if let Ok(running) = member.running() {
                tokio::select! {
                    exit = ending.wait() => return Ok(exit),
                    () = leave(&member, &running) => {}
                }
            }
            Ok(Exit::Stopped)
        }
    }
}

/// Tells systemd that the listeners are open, then feeds its watchdog for as long as the network's threads run. The core's
/// thread has a watchdog of its own.
async fn notify_systemd() {
    // Without systemd nothing is sent. A message that is lost leads to a restart, which is all that could be done about it.
    let _ = sd_notify::notify(&[NotifyState::Ready]);
    while let Some(limit) = sd_notify::watchdog_enabled() {
        sleep(limit / 4).await;
        let _ = sd_notify::notify(&[NotifyState::Watchdog]);
    }
}

/// Stops gracefully: fails readiness, pauses, then hands over leadership. A second signal in the pause skips the rest.
async fn leave(member: &Member, running: &Running) {
    member.leave();
    // A single member doesn't pause: load balancers have nowhere else to turn.
    if running.members().len() > 1
        && timeout(member.config.stop_pause, told_to_stop())
            .await
            .is_ok()
    {
        return;
    }
    hand_over(running).await;
}

async fn told_to_stop() {
    let (Ok(mut terminate), Ok(mut interrupt)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::interrupt()),
    ) else {
        error!("can't handle signals");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// Hands leadership to another member before this one ends, if possible.
async fn hand_over(running: &Running) {
    let mut leadership = running.leadership();
    if !leadership.borrow().leading {
        return;
    }
    if let Err(refused) = running.begin_transfer("") {
        info!(reason = refused.message, "leadership is not handed over");
        return;
    }
    let me = running.id();
    let other = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != me));
    if timeout(HANDOVER, other).await.is_err() {
        info!("no other member became leader in time");
    }
}
