//! One line of `sinfo`: a partition, and nodes that look alike.

use proto::v1::{Queue, Worker};

use super::{
    super::columns::hosts,
    fields::NodeColumn,
    status::{self, NodeState},
};

/// A queue, and some of its workers.
pub struct Row<'a> {
    /// The queue; the first one, if the line doesn't show it and stands for several.
    pub queue: &'a Queue,
    /// The workers, by name. There may be none.
    pub workers: Vec<&'a Worker>,
}

impl Row<'_> {
    /// The state of the first worker.
    pub fn state(&self) -> Option<NodeState> {
        self.workers.first().copied().map(NodeState::of)
    }

    /// The text of this line's cell in a column.
    pub fn value(&self, column: NodeColumn) -> String {
        let one = u8::from(!self.workers.is_empty());
        let state =
            |name: fn(NodeState) -> &'static str| self.state().map_or("n/a", name).to_owned();

        match column {
            NodeColumn::AllocatedMemory => self.least(status::allocated_memory_mib),
            NodeColumn::Availability => status::partition_state(self.queue).to_owned(),
            NodeColumn::BusyAndIdle => format!("{}/{}", self.busy_nodes(), self.idle_nodes()),
            NodeColumn::CpuCounts => self.cpu_counts(),
            NodeColumn::Cpus => self.least(status::cpus),
            NodeColumn::Disk => self.least(status::disk_mib),
            NodeColumn::Features => self.of_first(status::features),
            NodeColumn::Fixed(text) => text.to_owned(),
            NodeColumn::FreeMemory => self.range(status::free_memory_mib),
            NodeColumn::Gres => self.of_first(|worker| status::gres(worker, status::gpus(worker))),
            NodeColumn::GresUsed => {
                self.of_first(|worker| status::gres(worker, status::allocated_gpus(worker)))
            }
            NodeColumn::Host | NodeColumn::Nodes => self.names(),
            NodeColumn::Load if self.workers.is_empty() => "0.00".to_owned(),
            NodeColumn::Load => "N/A".to_owned(),
            NodeColumn::MarkedPartition if self.queue.name == "default" => "default*".to_owned(),
            NodeColumn::MarkedPartition | NodeColumn::Partition => self.queue.name.clone(),
            NodeColumn::Memory => self.least(status::memory_mib),
            NodeColumn::NodeCount => self.workers.len().to_string(),
            NodeColumn::NodeCounts => self.node_counts(),
            NodeColumn::One => one.to_string(),
            NodeColumn::Reason => self.reason().to_owned(),
            NodeColumn::State => state(NodeState::word),
            NodeColumn::StateCode => state(NodeState::code),
            NodeColumn::StateWithFlags => state(NodeState::with_flags),
            NodeColumn::Topology => format!("{}:{one}:{one}", self.least(status::cpus)),
        }
    }

    /// The key by which a column sorts: sizes by their value, and names by the number at their end.
    pub fn sort_key(&self, column: NodeColumn) -> (u64, (String, usize, String)) {
        let text = match (column, self.workers.first()) {
            (NodeColumn::Host | NodeColumn::Nodes, Some(worker)) => worker.name.clone(),
            _ => self.value(column),
        };

        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        (
            text[..digits].parse().unwrap_or_default(),
            hosts::sort_key(&text),
        )
    }

    fn names(&self) -> String {
        let names: Vec<&str> = self
            .workers
            .iter()
            .map(|worker| worker.name.as_str())
            .collect();
        hosts::join(&names)
    }

    fn reason(&self) -> &str {
        match self.workers.first() {
            Some(worker) if !worker.reason.is_empty() => &worker.reason,
            _ => "none",
        }
    }

    fn of_first(&self, text: fn(&Worker) -> String) -> String {
        self.workers
            .first()
            .copied()
            .map_or("(null)".to_owned(), text)
    }

    fn bounds(&self, size: fn(&Worker) -> u64) -> (u64, u64) {
        let sizes = || self.workers.iter().copied().map(size);
        (sizes().min().unwrap_or(0), sizes().max().unwrap_or(0))
    }

    /// `4`, or `4+` if some workers have more.
    fn least(&self, size: fn(&Worker) -> u64) -> String {
        match self.bounds(size) {
            (least, most) if least == most => least.to_string(),
            (least, _) => format!("{least}+"),
        }
    }

    /// `4`, or `4-8`.
    fn range(&self, size: fn(&Worker) -> u64) -> String {
        match self.bounds(size) {
            (least, most) if least == most => least.to_string(),
            (least, most) => format!("{least}-{most}"),
        }
    }

    fn count(&self, states: &[NodeState]) -> usize {
        let is_counted = |worker: &&&Worker| states.contains(&NodeState::of(worker));
        self.workers.iter().filter(is_counted).count()
    }

    fn busy_nodes(&self) -> usize {
        self.count(&[NodeState::Allocated, NodeState::Mixed, NodeState::Draining])
    }

    fn idle_nodes(&self) -> usize {
        self.count(&[NodeState::Idle])
    }

    /// Allocated, idle, other and total.
    fn node_counts(&self) -> String {
        let busy = self.busy_nodes();
        let idle = self.idle_nodes();
        let total = self.workers.len();
        format!("{busy}/{idle}/{}/{total}", total - busy - idle)
    }

    /// Allocated, idle, other and total.
    fn cpu_counts(&self) -> String {
        let workers = || self.workers.iter().copied();
        let available = workers().filter(|worker| NodeState::of(worker).is_available());

        let total: u64 = workers().map(status::cpus).sum();
        let busy: u64 = workers().map(status::allocated_cpus).sum();
        let idle: u64 = available
            .map(|worker| status::cpus(worker) - status::allocated_cpus(worker))
            .sum();
        format!("{busy}/{idle}/{}/{total}", total - busy - idle)
    }
}
