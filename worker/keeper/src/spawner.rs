//! A spawning thread: takes orders, makes processes. A few of them, since each sleeps while a program is loaded.

use std::{io, sync::Arc};

use worker_core::End;

use crate::{
    cgroup::Limits,
    clock::now,
    input::Input,
    prepare::Prepared,
    process,
    protocol::Spawn,
    sandbox::Tenant,
    servers::{self, Lent, Spare},
    shared::Shared,
    signals,
    spawn::{Spawned, Stack},
    streams::Written,
    table::{Made, Order},
};

/// Works for as long as the keeper lives: the processes made here die with this very thread.
pub(crate) fn run(shared: &Shared, mut stack: Stack) -> ! {
    signals::block_all();
    loop {
        let order = next(shared);
        let number = order.number;
        make(shared, &mut stack, order);
        shared.lock().end_making(number);
        shared.entered.notify_all();
        shared.wake_soon();
    }
}

fn next(shared: &Shared) -> Order {
    let mut table = shared.lock();
    loop {
        if let Some(order) = table.next_order(now()) {
            return order;
        }
        if table.has_unsent() {
            shared.wake_soon();
        }
        table = shared.ordered.wait(table).expect("a panic ends the process");
    }
}

fn make(shared: &Shared, stack: &mut Stack, order: Order) {
    let Order { key, spawn: mut wanted, .. } = order;
    let not_made = |end, detail| shared.lock().decide(|core| core.not_made(key, end, detail, now()));
    let prepared = match Prepared::new(&wanted) {
        Ok(prepared) => prepared,
        Err((end, detail)) => return not_made(end, detail),
    };
    let written = match shared.streams.open(&wanted, &prepared.room) {
        Ok(written) => written,
        Err(failure) => return not_made(End::NotStarted, format!("cannot make a pipe: {failure}")),
    };
    let input = wanted.takes_input.then(|| Input::new(Arc::clone(&shared.rooms), &prepared.room)).transpose();
    let mut input = match input {
        Ok(input) => input,
        Err(failure) => {
            shared.streams.close(written);
            return not_made(End::NotStarted, format!("cannot make a pipe: {failure}"));
        }
    };
    let forked = fork(shared, &wanted, &written);
    let mark = forked.as_ref().map_or_else(|| shared.next_mark(), Lent::mark);
    let spawned = match &forked {
        Some(lent) => Ok((Spawned { pid: lent.pid(), failure: None }, lent.quarters().clone())),
        None => shared.quarters(&wanted, Tenant::Task).and_then(|quarters| {
            let inlet = input.as_ref().and_then(Input::descriptor);
            Ok((quarters.spawn(prepared, inlet, written.descriptors(), mark, None, stack)?, quarters))
        }),
    };
    match spawned {
        Err(failure) => {
            shared.streams.close(written);
            not_made(End::NotStarted, format!("cannot make a process: {failure}"));
        }
        Ok((spawned, quarters)) => {
            input.iter_mut().for_each(Input::hand_over);
            let mut table = shared.lock();
            let disk = wanted.disk.take().map(Arc::new);
            let memory_mib = wanted.memory_mib;
            let made =
                Made { quarters, disk, verdict: None, input, written, mark, memory_mib, spawn: wanted, visits: None };
            table.made(key, spawned, made, now());
            if let Some(lent) = forked.filter(|lent| shared.listen_to(lent).is_ok()) {
                table.servers.lend(lent);
            }
            if memory_mib > 0 {
                shared.to_watch.notify_one();
            }
        }
    }
}

/// The process from the fork server that the order names, if it has one.
fn fork(shared: &Shared, wanted: &Spawn, written: &Written) -> Option<Lent> {
    let mut spare = servers::spare(shared, wanted)?;
    let admitted = limit(shared, &mut spare, Limits::of(wanted));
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
    shared.lock().servers.given_up(&spare);
    None
}

/// Moves a spare into a cgroup with these limits, unless it has one from its last task.
fn limit(shared: &Shared, spare: &mut Spare, limits: Limits) -> io::Result<()> {
    if spare.quarters.slot.as_ref().is_some_and(|slot| slot.limits() == limits) {
        return Ok(());
    }
    spare.quarters.slot = shared.slot(limits)?;
    spare.quarters.slot.as_ref().map_or(Ok(()), |slot| slot.admit(spare.pid))
}
