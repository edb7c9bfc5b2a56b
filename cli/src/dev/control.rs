//! Commands that kill, pause, resume and restart single processes.

use std::{path::PathBuf, time::Duration};

use cli_base::terminal::tell;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{
    bootstrap::Members,
    error::DevError,
    launch::{self, ChildProcess},
    process::ProcessId,
    record::{Kind, Member, Record, worker_of},
    start::listens,
    state::{self, State},
    stop, tree,
};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The timeout for SIGKILL or SIGSTOP to take effect.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that a process has to exit before its restart: a leader hands over leadership first.
const GRACE: Duration = Duration::from_secs(2);
/// The timeout for a restarted process to listen.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for finding a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A named member of the grid, and its live processes.
struct Target {
    record: Record,
    member: Member,
    /// The process that stands for the name.
    main: Option<ProcessId>,
    disk: PathBuf,
}

impl Target {
    async fn find(state: &State, name: &str) -> Result<Self, DevError> {
        let record = state.started()?;
        let name = if name == "leader" {
            leader(state, &record).await?
        } else {
            name.to_owned()
        };
        let members = record.members();
        let Some(member) = members.iter().find(|member| member.name == name).cloned() else {
            let known = members
                .iter()
                .map(|member| member.name.as_str())
                .collect::<Vec<_>>()
                .join(", ");
            return Err(DevError::NoProcess { name, known });
        };
        let disk = state.disk(worker_of(&name));
        let main = match member.kind {
            Kind::Keeper => tree::keeper(&disk),
            _ => record.alive(&name),
        };
        Ok(Self {
            record,
            member,
            main,
            disk,
        })
    }

    /// All processes that the name stands for: of a worker, keeper and tasks too.
    fn processes(&self) -> Vec<ProcessId> {
        match self.member.kind {
            Kind::Worker => tree::of_workers(&[tree::Worker {
                agent: self.main.clone(),
                disk: self.disk.clone(),
            }]),
            _ => self
                .main
                .iter()
                .filter(|id| id.is_alive())
                .cloned()
                .collect(),
        }
    }

    fn refuse_dead(&self) -> Result<(), DevError> {
        if self.processes().is_empty() {
            Err(DevError::Dead(self.member.name.clone()))
        } else {
            Ok(())
        }
    }
}

/// Sends SIGKILL; returns when the processes are gone.
pub async fn kill(state: &State, name: &str, agent_only: bool) -> Result<(), DevError> {
    let target = Target::find(state, name).await?;
    if agent_only && target.member.kind != Kind::Worker {
        return Err(DevError::NotWorker(target.member.name));
    }
    let find = || {
        if agent_only {
            target.main.iter().cloned().collect()
        } else {
            target.processes()
        }
    };
    if find().is_empty() {
        return Err(DevError::Dead(target.member.name.clone()));
    }
    if let (Kind::Worker, Some(agent)) = (target.member.kind, &target.main) {
        // The agent is killed first, or it would start another keeper.
        agent.signal(Signal::KILL);
    }
    done(
        &target,
        tree::kill_all(find, SIGNAL_TIMEOUT).await,
        "killed",
    )
}

/// Kills a machine and deletes its disk: what it held is gone for good.
pub async fn lose(state: &State, name: &str) -> Result<(), DevError> {
    let target = Target::find(state, name).await?;
    if !matches!(target.member.kind, Kind::Coordinator | Kind::Worker) {
        return Err(DevError::NoDisk(target.member.name));
    }
    if let (Kind::Worker, Some(agent)) = (target.member.kind, &target.main) {
        // The agent is killed first, or it would start another keeper.
        agent.signal(Signal::KILL);
    }
    let left = tree::kill_all(|| target.processes(), SIGNAL_TIMEOUT).await;
    if left.is_empty() {
        state::remove_tree(&target.disk).map_err(DevError::file("delete", &target.disk))?;
    }
    done(&target, left, "and its disk are lost")
}

/// Sends SIGSTOP; returns when all of the member's processes have stopped.
pub async fn pause(state: &State, name: &str) -> Result<(), DevError> {
    let target = Target::find(state, name).await?;
    target.refuse_dead()?;
    done(
        &target,
        tree::stop_all(|| target.processes(), SIGNAL_TIMEOUT).await,
        "paused",
    )
}

/// Sends SIGCONT.
pub async fn resume(state: &State, name: &str) -> Result<(), DevError> {
    let target = Target::find(state, name).await?;
    target.refuse_dead()?;
    tree::resume_all(&target.processes());
    done(&target, Vec::new(), "resumed")
}

/// Restarts a member; returns when it listens. Of a worker only the agent is restarted: its keeper and tasks go on
/// where they are alive, as they do when an agent is replaced by a newer release.
pub async fn restart(state: &State, name: &str) -> Result<(), DevError> {
    let target = Target::find(state, name).await?;
    if target.member.kind == Kind::Keeper {
        return Err(DevError::Keeper(target.member.name));
    }
    if let Some(main) = &target.main {
        main.signal(Signal::TERM);
    }
    // Paused processes are resumed first.
    tree::resume_all(&target.processes());
    let stubborn = stop::gone(target.main.iter().cloned().collect(), GRACE).await;
    let left = tree::kill_all(|| stubborn.clone(), SIGNAL_TIMEOUT).await;
    if !left.is_empty() {
        return done(&target, left, "stopped");
    }
    let mut started = launch::start(state, &target.record, &target.member)?;
    wait_until_up(state, &target, &mut started).await?;
    done(&target, Vec::new(), "restarted")
}

async fn wait_until_up(
    state: &State,
    target: &Target,
    started: &mut ChildProcess,
) -> Result<(), DevError> {
    let until = Instant::now() + LISTEN_TIMEOUT;
    let record = &target.record;
    let name = target.member.name.as_str();
    let ports = match target.member.kind {
        Kind::Coordinator => vec![
            record.ports.grpc(name),
            record.ports.peer(name),
            record.ports.http(name),
        ],
        Kind::S3 => vec![record.ports.s3()],
        Kind::Worker | Kind::Keeper => Vec::new(),
    };
    loop {
        let mut up = target.member.kind != Kind::Worker || tree::keeper(&target.disk).is_some();
        for port in &ports {
            up = up && listens(*port).await;
        }
        // Checked after the port, because the listener must be the new process.
        started.check(state)?;
        if up {
            return Ok(());
        }
        if Instant::now() > until {
            let what = format!("{name} didn't come up");
            return Err(DevError::TooLate {
                what,
                seconds: LISTEN_TIMEOUT.as_secs(),
                logs: state.logs(),
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn leader(state: &State, record: &Record) -> Result<String, DevError> {
    let mut members = Members::new(state, record)?;
    let until = Instant::now() + LEADER_TIMEOUT;
    loop {
        match members.led().await {
            Some(status) => return Ok(status.leader),
            None if Instant::now() > until => return Err(DevError::NoLeader),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Reports what was done to the target; fails if processes are `left` that did not react.
fn done(target: &Target, left: Vec<ProcessId>, what: &str) -> Result<(), DevError> {
    if !left.is_empty() {
        let pids: Vec<String> = left.iter().map(|id| id.pid.to_string()).collect();
        return Err(DevError::Alive(format!(
            "{} of {} (not {what})",
            pids.join(", "),
            target.member.name
        )));
    }
    tell!("{} {what}", target.member.name);
    Ok(())
}
