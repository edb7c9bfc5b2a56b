//! The standard input of tasks, on its way from the agent into their pipes.

use super::{MainProcess, ProcessTable};
use crate::{
    protocol::{Fed, Feed, from_keeper::Message as ToAgent},
    stdio::input::{Input, Ready},
};

impl ProcessTable {
    /// The agent has a piece for a task.
    pub(super) fn feed(&mut self, feed: Feed) {
        if let Some(pid) = feed.key.and_then(|key| self.core.number(&key.into())) {
            self.feed_one(pid as i32, |input| input.take(feed));
        }
    }

    /// Tells a new agent which input offset each reading task needs.
    pub(super) fn feed_on(&mut self) {
        for pid in self.reading.clone() {
            self.feed_one(pid, Input::go_on);
        }
    }

    /// Resumes pending writes after a pipe became writable.
    pub fn fill_pipes(&mut self) {
        for pid in self.reading.clone() {
            self.feed_one(pid, Input::fill);
        }
    }

    pub(super) fn feed_one(&mut self, pid: i32, step: impl FnOnce(&mut Input) -> Ready) {
        let Some(MainProcess { key, running, .. }) = self.pids.get_mut(&pid) else {
            return;
        };
        match running.input.as_mut().map_or(Ready::Never, step) {
            Ready::For(offset) => {
                let key = Some((*key).into());
                self.send(ToAgent::Fed(Fed { key, offset }));
            }
            Ready::Later => {}
            Ready::Never => {
                self.reading.remove(&pid);
                running.input.iter_mut().for_each(Input::close);
            }
        }
    }
}
