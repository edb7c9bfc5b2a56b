//! Makes the processes of tasks. A thread sleeps while its new process loads a program, so there are a few spawning threads.
//!
//! A sandboxed process is made by the thread of its sandbox, and no other thread waits for that: each wake-up of a thread costs
//! a few percent of a tiny task.

use std::{
    fmt::Display,
    io,
    sync::{Arc, MutexGuard},
};

use worker_core::{End, Key};

use crate::{
    fork_servers::{self, AssignedSpare, Spare},
    isolation::{
        cgroup::Limits,
        sandbox::{Tenant, VolumeError},
    },
    keeper::shared::Shared,
    protocol::Spawn,
    start::{
        prepare::Prepared,
        spawn::{Spawned, Stack},
    },
    stdio::{input::Input, streams::Written},
    system::{clock::now, process, signals, usage::Usage},
    table::{ProcessTable, RunningProcess, SpawnRequest, SpawnResult},
};

/// Works for as long as the keeper lives: the processes made here die with this very thread.
pub(crate) fn run(shared: &Arc<Shared>, mut stack: Stack) -> ! {
    signals::block_all();
    let mut table = shared.lock();
    loop {
        if let Some(tried) = table.handed_back.pop() {
            enter(shared, table, tried, None);
        } else if let Some(order) = table.next_order(now()) {
            drop(table);
            make(shared, Some(&mut stack), order);
        } else {
            if table.has_unsent() {
                shared.wake_soon();
            }
            table = shared
                .ordered
                .wait(table)
                .expect("a panic ends the process");
            continue;
        }
        table = shared.lock();
    }
}

/// Has the waiting orders made. The caller, who must block all signals, passes the first to an idle sandbox itself where that
/// involves no waiting.
pub(crate) fn dispatch(shared: &Arc<Shared>) {
    let is_quick = |spawn: &Spawn| {
        spawn.fork_server.is_empty()
            && !Limits::of(spawn).need_new_group()
            && spawn
                .isolation
                .as_ref()
                .is_some_and(|isolation| isolation.alias.is_none())
            && spawn
                .sandbox()
                .is_some_and(|sandbox| shared.sandboxes.has_idle(sandbox))
    };
    let mut table = shared.lock();
    let quick = if table.core.peek_order().is_some_and(is_quick) {
        table.next_order(now())
    } else {
        None
    };
    let others = table.core.orders();
    drop(table);
    if let Some(order) = quick {
        make(shared, None, order);
    }
    shared.wake_spawners(others);
}

/// `stack` is needed for an order without a sandbox.
fn make(
    shared: &Arc<Shared>,
    stack: Option<&mut Stack>,
    SpawnRequest { key, spawn, number }: SpawnRequest,
) {
    let (prepared, running, forked) = match prepare(shared, spawn) {
        Ok(ready) => ready,
        Err(failure) => return give_up(shared, key, number, failure),
    };
    if let Some(lent) = &forked {
        let spawned = Ok(Spawned {
            pid: lent.pid(),
            failure: None,
        });
        return enter(
            shared,
            shared.lock(),
            SpawnResult {
                key,
                number,
                spawned,
                running,
            },
            forked,
        );
    }
    let inlet = running.input.as_ref().and_then(Input::descriptor);
    let spawn = running.confinement.spawning(
        prepared,
        inlet,
        running.written.descriptors(),
        running.tag,
        None,
    );
    let Some(sandbox) = running.confinement.sandbox.clone() else {
        let spawned = spawn(stack.expect("only spawning threads take orders without a sandbox"));
        return enter(
            shared,
            shared.lock(),
            SpawnResult {
                key,
                number,
                spawned,
                running,
            },
            None,
        );
    };
    let shared = Arc::clone(shared);
    sandbox.begin(move |stack| {
        let tried = SpawnResult {
            key,
            number,
            spawned: spawn(stack),
            running,
        };
        let mut table = shared.lock();
        // This thread sees the sandbox's files and `/proc`. Cleaning up and signalling need the machine's.
        if tried.spawned.is_err() || table.core.signal(&key).is_some() {
            table.handed_back.push(tried);
            shared.wake_spawners(1);
        } else {
            enter(&shared, table, tried, None);
        }
    });
}

/// Prepares a task's start, and takes its process from a fork server if one offers it.
fn prepare(
    shared: &Shared,
    mut spawn: Spawn,
) -> Result<(Prepared, RunningProcess, Option<AssignedSpare>), (End, String)> {
    let prepared = Prepared::new(&spawn)?;
    let input = spawn
        .takes_input
        .then(|| Input::new(Arc::clone(&shared.writable_inputs), &prepared.isolation));
    let input = input
        .transpose()
        .map_err(|error| cannot_make("pipe", error))?;
    let written = shared
        .streams
        .open(&spawn, &prepared.isolation)
        .map_err(|error| cannot_make("pipe", error))?;
    let forked = fork(shared, &spawn, &written);
    let (tag, confinement) = match &forked {
        Some(lent) => (lent.tag(), Ok(lent.confinement().clone())),
        None => (shared.next_tag(), shared.confinement(&spawn, Tenant::Task)),
    };
    match confinement {
        Ok(confinement) => {
            let disk = spawn.disk.take().map(Arc::new);
            let memory_mib = spawn.memory_mib;
            let running = RunningProcess {
                confinement,
                disk,
                verdict: None,
                input,
                written,
                tag,
                memory_mib,
                spawn,
                visits: None,
                reaped: Usage::default(),
            };
            Ok((prepared, running, forked))
        }
        Err(error) => {
            shared.streams.close(written);
            Err(match error.downcast::<VolumeError>() {
                Ok(refused) => (End::CommandNotExecutable, refused.to_string()),
                Err(error) => cannot_make("process", error),
            })
        }
    }
}

/// Enters the outcome of a spawn in the table.
fn enter(
    shared: &Shared,
    mut table: MutexGuard<'_, ProcessTable>,
    tried: SpawnResult,
    forked: Option<AssignedSpare>,
) {
    let SpawnResult {
        key,
        number,
        spawned,
        running,
    } = tried;
    match spawned {
        Ok(spawned) => {
            if running.memory_mib > 0 {
                shared.to_watch.notify_one();
            }
            table.insert_process(key, spawned, running, now());
            if let Some(lent) = forked.filter(|lent| shared.listen_to(lent).is_ok()) {
                table.servers.lend(lent);
            }
            finish(shared, table, number);
        }
        Err(error) => {
            drop(table);
            shared.streams.close(running.written);
            give_up(shared, key, number, cannot_make("process", error));
        }
    }
}

/// Ends a task that got no process.
fn give_up(shared: &Shared, key: Key, number: u64, (end, detail): (End, String)) {
    let mut table = shared.lock();
    table.decide(|core| core.not_made(key, end, detail, now()));
    // The task that was ordered behind this one may start now.
    shared.wake_spawners(table.core.orders());
    finish(shared, table, number);
}

fn finish(shared: &Shared, mut table: MutexGuard<'_, ProcessTable>, number: u64) {
    table.end_spawn(number);
    drop(table);
    shared.entered.notify_all();
    shared.wake_soon();
}

fn cannot_make(what: &str, error: impl Display) -> (End, String) {
    (End::NotStarted, format!("cannot make a {what}: {error}"))
}

/// The process from the fork server that the order names, if it has one.
fn fork(shared: &Shared, wanted: &Spawn, written: &Written) -> Option<AssignedSpare> {
    let mut spare = fork_servers::spare(shared, wanted)?;
    let admitted = limit(shared, &mut spare, Limits::of(wanted)).and_then(|()| {
        spare
            .confinement
            .server_overlay()
            .map_or(Ok(()), |overlay| overlay.lend(wanted.overlay.as_ref()))
    });
    // A spare that was killed earlier would be reported as a killed task.
    let spare = if process::has_ended(spare.pid) || admitted.is_err() {
        spare
    } else {
        match spare.become_task(wanted, written.paths()) {
            Ok(lent) => return Some(lent),
            Err(spare) => spare,
        }
    };
    // The id is safe to signal: the spare is not reaped before this spawn has finished.
    process::signal_group(spare.pid, libc::SIGKILL);
    if let Some(sandbox) = spare
        .confinement
        .sandbox
        .as_ref()
        .filter(|sandbox| sandbox.server_overlay().is_some())
    {
        // The overlay stays claimed, so the server has to start again.
        sandbox.kill();
    }
    shared.lock().servers.given_up(&spare);
    None
}

/// Moves a spare into a cgroup with these limits, unless it has one from its last task.
fn limit(shared: &Shared, spare: &mut Spare, limits: Limits) -> io::Result<()> {
    if spare
        .confinement
        .slot
        .as_ref()
        .is_some_and(|slot| slot.limits() == limits)
    {
        return Ok(());
    }
    spare.confinement.slot = shared.slot(limits)?;
    spare
        .confinement
        .slot
        .as_ref()
        .map_or(Ok(()), |slot| slot.admit(spare.pid))
}
