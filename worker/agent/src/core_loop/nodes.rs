//! The start and the end of nodes of multi-node jobs, and the commands that enter tasks.

use std::io;

use proto::v1::{ExecOrder, NodeReady, exec_task_request::Step};
use worker_core::{Key, Task};
use worker_keeper::protocol::TaskIsolation;

use super::Agent;
use crate::{
    attempt::exec,
    launch::Launch,
    node::{self, Node, Place, overrides},
};

/// The report of a staged node.
pub(super) fn ready(place: &Place) -> NodeReady {
    NodeReady {
        address: place.address.to_string(),
        port: place.port.into(),
    }
}

impl Agent {
    /// Adapts the launch of a task that is a node; does nothing for other tasks.
    pub(super) fn set_up_node(
        &mut self,
        task: &Task,
        launch: &mut Launch,
        isolation: Option<&mut TaskIsolation>,
    ) -> io::Result<()> {
        let Some(record) = self.records.get_mut(&task.key) else {
            return Ok(());
        };
        let job = overrides::job_of(task);
        let (Some(place), Some(spec), Some(start)) = (
            record.place.take(),
            &job.spec,
            self.core.start_of(&task.key),
        ) else {
            return Ok(());
        };
        let programs = self
            .programs
            .as_ref()
            .ok_or_else(|| io::Error::other("its label `multi_node` is `off`"))?;
        let node = Node {
            spec,
            rank: task.key.ordinal,
            start,
            place: &place,
            directory: &record.directory,
        };
        record.memo.is_idle = node.is_idle();
        let address = start.addresses.first().map_or("", String::as_str);
        launch
            .add(overrides::variables_with_address(task, spec, address).map_err(io::Error::other)?);
        node.set_up(
            programs,
            launch,
            isolation.filter(|_| self.keeper_knows_mounts),
        )
    }

    /// Call it before the logs of an ended attempt are measured.
    pub(super) fn warn_of_checkpoint(&self, key: Key) {
        if let Some(record) = self
            .records
            .get(&key)
            .filter(|record| record.memo.is_later_node(key))
            && let Some(checkpoint) = &record.memo.checkpoint
            && let Err(error) =
                node::warn_of_checkpoint(&record.directory, &checkpoint.path, &record.memo.ids())
        {
            tracing::warn!(attempt = %key, "can't examine its checkpoint directory: {error}");
        }
    }

    pub(super) fn exec(&mut self, mut order: ExecOrder) {
        let Some(answers) = self.stream.as_ref().map(|open| open.sender()) else {
            return;
        };
        let key = Key::from(order.attempt.unwrap_or_default());
        if let Some(Step::Start(start)) = order
            .request
            .as_mut()
            .and_then(|request| request.step.as_mut())
            && start.from_node
        {
            // A restarted agent may not have the grant yet.
            if self.core.is_starting_node(&key) || !self.core.holds(&key) {
                self.staging.spawn(exec::put_off(order, answers));
                return;
            }
            start.from_node = self
                .records
                .get(&key)
                .is_some_and(|record| record.memo.nodes > 0);
        }
        self.staging.spawn(self.execs.step(order, answers));
    }
}
