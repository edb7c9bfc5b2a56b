//! Bugs that can be planted, so that the simulator proves that it would find them. They are planted around the
//! production code, where its driver could be wrong in the same way, never in it.

use clap::ValueEnum;

/// A bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Plant {
    /// A worker's stale report is accepted as if it came from the task's current holder.
    NoFence,
    /// A replica says that a write is durable before it is.
    AckBeforeFsync,
    /// A replica that comes back relies on bytes that it can read but that were never synced.
    NoFsyncAtStart,
    /// A repeated submit is taken for a new one.
    RequestIdsIgnored,
    /// A leader answers renewals and reads without asking whether it still leads.
    DeposedLeaderAnswers,
    /// A follower answers reads from what it has, without asking the leader how far it must be.
    FollowerAnswers,
    /// One replica has another record of a job than the others, and no event ever said so.
    DifferingRecord,
    /// A member says that it has a segment of the history before it is on its disk.
    SegmentsUnstored,
    /// The weights of queues get lost on the way into the log.
    WeightsIgnored,
    /// Of all grants only those of one worker come into the log.
    GrantsLost,
    /// The end of a session isn't proposed.
    SessionsOutlive,
    /// As under rules 11, a resumed session keeps the description with which it began.
    DescriptionKept,
    /// A keeper starts at once what it was to start after another.
    KeeperHurries,
    /// A keeper forgets the deadline of its session when its agent comes back.
    DeadlineForgotten,
    /// A replica that comes back has forgotten for whom it voted.
    VoteLost,
    /// As in 0.5.0, a leader whose disk hangs keeps leading.
    HungLeaderStays,
    /// A worker says that a process has ended when it was only told to, so that its room is given away.
    CapacityFreedAtCancel,
    /// Nobody notes on which machine a session is, so that a second one under the same name takes it over.
    MachinesIgnored,
    /// As under rules 11, no worker is paused for a job that keeps failing there.
    StreaksIgnored,
    /// As under rules 12, trials become rare and spare last retries, even for a job that runs nowhere.
    TrialsRare,
    /// A job's number of nodes gets lost on the way into the log, so that its nodes are granted one by one.
    PartialGrant,
    /// A queue's guarantee gets lost on the way into the log, so that evictions take the queue below it.
    GuaranteeIgnored,
    /// A slot is proposed a second time, in a way that the rules don't recognize as a repeat.
    SlotFiredTwice,
    /// Reserved room is kept from a higher tier.
    ReservationUnyielding,
    /// A multi-node job that asks for a requeue keeps a reservation.
    TurnKept,
    /// Reserved room is kept from a job for which a task in the way waits.
    ParentIgnored,
    /// Room stands idle for as long as a task without a time limit runs.
    PatienceIgnored,
    /// A reservation has no patience, and gains none as it waits.
    PatienceLost,
    /// As in 0.4.0, a staged task is granted before there is room, and its worker starts it when another has ended.
    Parking,
    /// A pool replaces each machine that it has stopped.
    MachinesReplaced,
    /// Explanations come from a state that is half a minute old.
    StaleExplanation,
    /// The machines in the way of a job under a shared limit are drained.
    LimitDrained,
    /// No pool grows while a job waits for room under a shared limit.
    LimitFrozen,
    /// As under rules 9, no job reserves room under a shared limit.
    LimitUnreserved,
    /// As under rules 9, the children of running tasks exceed a budget without bound.
    AllowanceIgnored,
    /// As under rules 9, a task runs on although a budget blocks its child.
    DriverLeftWaiting,
    /// A machine counts as launched from its request on.
    ThrottlingCharged,
    /// As under rules 9, a retry or a removal loses the ends that wait to be sent.
    EndsOverwritten,
    /// A retry's order to wait for a dependency again gets lost on the way into the log.
    WaitForgotten,
    /// A new leader starts all budgets from zero.
    SpendingLost,
    /// A new leader charges everything double.
    SpendingDoubled,
    /// Every job passes for the child of a running task.
    ParentForged,
    /// A job's cost limit gets lost on the way into the log.
    MaxCostIgnored,
    /// A repeated registration of a job definition is taken for a new one.
    DefinitionDoubled,
    /// As in 0.7.0, later tasks borrow a job's parts of its limits at once, and no pool grows for it while they have them.
    PartsOvertaken,
    /// As in 0.7.0, a job keeps the parts that it has gathered for as long as its pool is sold out.
    PartsHoarded,
}

impl Plant {
    /// Whether the bug changes what a leader proposes.
    pub(crate) fn tampers(self) -> bool {
        matches!(
            self,
            Self::NoFence
                | Self::RequestIdsIgnored
                | Self::WeightsIgnored
                | Self::GrantsLost
                | Self::SessionsOutlive
                | Self::DescriptionKept
                | Self::MachinesIgnored
        ) || self.needs_features()
            || self.needs_shared_grid()
            || self.needs_quotas()
    }

    /// Whether the bug shows only in [`crate::Scenario::Quotas`].
    pub(crate) fn needs_quotas(self) -> bool {
        matches!(self, Self::PartsOvertaken | Self::PartsHoarded)
    }

    /// Whether the bug shows only in [`crate::Scenario::SharedGrid`].
    pub(crate) fn needs_shared_grid(self) -> bool {
        (Self::ReservationUnyielding..=Self::WaitForgotten).contains(&self)
    }

    /// For a bug that consists in staying at rules 9: the invariant that is checked as if the grid had risen.
    pub(crate) fn invariant_beyond_rules_9(self) -> Option<&'static str> {
        match self {
            Self::LimitUnreserved => Some("R5"),
            Self::AllowanceIgnored => Some("B5"),
            Self::DriverLeftWaiting => Some("B6"),
            Self::EndsOverwritten => Some("events"),
            _ => None,
        }
    }

    /// Whether the bug shows only with multi-node jobs, preemption or schedules.
    pub(crate) fn needs_features(self) -> bool {
        matches!(
            self,
            Self::PartialGrant | Self::GuaranteeIgnored | Self::SlotFiredTwice
        ) || self.needs_spending()
    }

    /// Whether the bug shows only with prices, budgets or job definitions.
    pub(crate) fn needs_spending(self) -> bool {
        (Self::SpendingLost..=Self::DefinitionDoubled).contains(&self)
    }

    /// The bug's name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .expect("no variant is skipped")
            .get_name()
            .to_owned()
    }
}
