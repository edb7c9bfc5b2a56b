//! The supervisors: a few equal threads, each of which reaps the children that have ended and then starts the orders that wait.
//!
//! Idle supervisors wait for `SIGCHLD`. Linux gives that signal to the thread that made the child if that thread is waiting,
//! and otherwise to any other. One thread therefore starts a task, reaps it and starts its successor, without waking another.
//! Other threads call a supervisor by sending the keeper the same signal ([`Shared::wake_supervisor`]).
//!
//! Pending signals merge, so a supervisor that was woken either does all the work that there is or wakes the next one.

use std::sync::{Arc, Mutex};

use super::shared::Shared;
use crate::{
    start::{spawn::Stack, spawner},
    system::{clock::now, process, signals},
    watch::reaper::Reaper,
};

/// The state that the supervisors share beside the table.
pub(super) struct Supervisors {
    /// Locked before the table, and never while a thread waits for a start.
    reaper: Mutex<Reaper>,
    /// The most supervisors that start tasks at once. A start may block, for example on a network file system, so there
    /// is one more thread than this to reap meanwhile.
    max_starting: usize,
}

impl Supervisors {
    pub fn new(reaper: Reaper, max_starting: usize) -> Supervisors {
        Supervisors {
            reaper: Mutex::new(reaper),
            max_starting,
        }
    }

    /// The number of threads that must call [`Supervisors::run`].
    pub fn threads(&self) -> usize {
        self.max_starting + 1
    }

    /// Works for as long as the keeper lives: the processes made here die with this very thread.
    pub fn run(&self, shared: &Arc<Shared>, mut stack: Stack) -> ! {
        signals::block_all();

        // The work comes first, because an upgrade hands over children and orders without a signal.
        loop {
            self.reap();
            self.start_orders(shared, &mut stack);
            process::await_child_signal();
        }
    }

    fn reap(&self) {
        let mut reaper = self.reaper.lock().expect("a panic ends the process");
        reaper.run_round();
    }

    /// Starts orders until none waits. At the limit it leaves them to the supervisors that are starting others.
    fn start_orders(&self, shared: &Arc<Shared>, stack: &mut Stack) {
        let mut table = shared.lock();
        loop {
            if let Some(result) = table.handed_back.pop() {
                spawner::record(shared, table, result, None);
                table = shared.lock();
                continue;
            }

            if table.starting_supervisors == self.max_starting {
                break;
            }
            let Some(request) = table.next_order(now()) else {
                break;
            };

            table.starting_supervisors += 1;
            shared.offer_orders(table);
            spawner::start_task(shared, stack, request);

            table = shared.lock();
            table.starting_supervisors -= 1;
        }

        if table.has_unsent() {
            shared.wake_soon();
        }
    }
}
