//! Notes about workers, mainly faults such as a full disk. The leader records them in the replicated state for the
//! planner, operators and later leaders.

use proto::{
    internal::NoteWorker,
    v1::{Machine, WorkerFault},
};
use scheduler::SessionView;

/// The most bytes of a worker's report on its disks or GPUs; more is cut off.
const FAULT_BYTES: usize = 256;
/// A machine that waits for a worker's name counts as gone after this long without asking.
const NAME_WAITER_TIMEOUT_MS: u64 = 30_000;
/// Least interval between two notes about one worker.
const NOTE_MS: u64 = 1_000;

/// The leader's notes about one session's worker.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The worker's full disk; empty if none is full.
    full_disk: String,
    /// The fault of the worker's GPUs in its last renewal, where empty means none; `None` before the first.
    gpu_fault: Option<String>,
    /// The findings of the worker's health checks.
    faults: Vec<WorkerFault>,
    /// The host name of another machine that asks for the worker's name, and the local time of its last request.
    rival: Option<(String, u64)>,
    /// The worker's machine, as reported on the attached stream.
    machine: Option<Machine>,
    noted_ms: u64,
}

impl Notes {
    /// Starts from an earlier leader's notes, which hold until the worker reports a change.
    pub(super) fn noted(session: &SessionView, now_ms: u64) -> Self {
        Self {
            full_disk: session.full_disk.as_deref().unwrap_or_default().to_owned(),
            gpu_fault: None,
            faults: session.faults.clone(),
            rival: session
                .rival
                .as_deref()
                .map(|host| (host.to_owned(), now_ms)),
            machine: None,
            noted_ms: 0,
        }
    }

    pub(super) fn machine(&self) -> Option<&Machine> {
        self.machine.as_ref()
    }

    pub(super) fn attached(&mut self, machine: Option<Machine>) {
        self.machine = machine;
    }

    /// Whether the worker can't run any task, because of a full disk or another fault.
    pub(super) fn is_blocked(&self) -> bool {
        !self.full_disk.is_empty() || self.faults.iter().any(WorkerFault::blocks_all_tasks)
    }

    /// The command that updates the state's notes, if they differ and an update is due. `build_changes` is about
    /// the connected agent: it may be of another release than the one that opened the session.
    pub(super) fn news(
        &mut self,
        session: &SessionView,
        build_changes: NoteWorker,
        notes_gpu_faults: bool,
        notes_faults: bool,
        now_ms: u64,
    ) -> Option<NoteWorker> {
        self.rival
            .take_if(|(_, asked_ms)| now_ms >= *asked_ms + NAME_WAITER_TIMEOUT_MS);
        let rival = self.rival.as_ref().map_or("", |(host, _)| host);
        let noted =
            [&session.full_disk, &session.rival].map(|noted| noted.as_deref().unwrap_or_default());
        // A session opened before the rules knew machines gets its machine recorded now.
        let machine = self.machine.clone().filter(|_| !session.on_machine);
        let noted_fault = session.gpu_fault.as_deref().unwrap_or_default();
        let gpu_fault = self
            .gpu_fault
            .clone()
            .filter(|fault| notes_gpu_faults && fault != noted_fault);
        let faults: &[WorkerFault] = if notes_faults { &self.faults } else { &[] };
        let known = noted == [self.full_disk.as_str(), rival]
            && machine.is_none()
            && faults == session.faults
            && gpu_fault.is_none()
            && build_changes.capabilities().next().is_none();
        if known || now_ms < self.noted_ms + NOTE_MS {
            return None;
        }
        self.noted_ms = now_ms;
        let full_disk = self.full_disk.clone();
        let rival = rival.to_owned();
        Some(NoteWorker {
            session: session.id,
            full_disk,
            rival,
            machine,
            gpu_fault,
            faults: faults.to_vec(),
            ..build_changes
        })
    }

    /// Records which disk of the worker is full; empty means none.
    pub(super) fn says_of_its_disks(&mut self, full_disk: String) {
        self.full_disk = bounded(full_disk);
    }

    /// Records what is wrong with the worker's GPUs; empty means nothing.
    pub(super) fn set_gpu_fault(&mut self, fault: String) {
        self.gpu_fault = Some(bounded(fault));
    }

    pub(super) fn set_faults(&mut self, faults: &[WorkerFault]) {
        self.faults = proto::faults::bounded(faults);
    }

    /// Another machine asks for the worker's name.
    pub(super) fn is_wanted_by(&mut self, host: &str, now_ms: u64) {
        self.rival = Some((host.to_owned(), now_ms));
    }
}

/// Cuts a worker's description of a fault to its bound.
pub(super) fn bounded(mut fault: String) -> String {
    fault.truncate(fault.floor_char_boundary(FAULT_BYTES));
    fault
}
