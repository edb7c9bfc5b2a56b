//! Digests: computed at marked indexes, told to the other members, and compared by each of them.
//!
//! A mark is an entry. Every replica notes the digest of its events there; where the mark says so it also has the
//! digest of its whole state computed, in the background. Each member tells the others its own, and each compares: one
//! that a majority contradicts stops by itself, whether it leads or not. When they differ and nobody has a majority,
//! the leader takes no new work until a later mark finds a majority that agrees with it.

mod verdict;

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::{
    ErrorReason,
    internal::{Mark, MarkDigests, MemberReport, Refusal, command::Command},
};
use scheduler::State;

use self::verdict::{Verdict, compare};
use crate::{core::context::Context, limits, messages::Effect, raft::proposals::Waiter, refusal};

/// The digests of one member at one index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digests {
    chain: [u8; 32],
    whole: Option<[u8; 32]>,
}

/// Another member's last report.
#[derive(Debug, Default)]
struct PeerReport {
    boot: u64,
    marks: BTreeMap<u64, Digests>,
}

/// This member's digests, and the digests that the other members reported.
#[derive(Debug, Default)]
pub(crate) struct ConsistencyChecker {
    own: BTreeMap<u64, Digests>,
    others: BTreeMap<u64, PeerReport>,
    /// The index whose whole digest is being computed.
    computing: Option<u64>,
    /// The next state to digest, with its index; a newer mark replaces it.
    waiting: Option<(u64, Box<State>)>,
    /// The indexes at which no digest had a majority: one for events, one for whole states.
    split: [Option<u64>; 2],
    /// This member has news for the others.
    untold: bool,
    /// There are digests that weren't compared yet.
    uncompared: bool,
    told_ms: u64,
    /// Leader only: a mark is in flight.
    in_flight: bool,
    proposed_ms: u64,
    whole_proposed_ms: u64,
    /// A member restarted, or this member became leader, since the last whole-state mark.
    whole_wanted: bool,
    /// The duration of this member's last digest computation.
    took_ms: u64,
}

impl ConsistencyChecker {
    /// An entry with a mark is applied.
    pub(crate) fn note(&mut self, state: &State, whole: bool) {
        let index = state.applied_index();
        self.own.insert(
            index,
            Digests {
                chain: state.digest(),
                whole: None,
            },
        );
        keep_newest(&mut self.own);
        (self.untold, self.uncompared) = (true, true);
        if whole {
            self.waiting = Some((index, Box::new(state.clone())));
        }
    }

    /// Schedules a report to the other members.
    pub(crate) fn tell(&mut self) {
        self.untold = true;
    }

    /// Drops the pending digest, because its state was replaced by a snapshot.
    pub(crate) fn restored(&mut self) {
        self.waiting = None;
    }

    /// Notes that this leader's mark was applied or dropped.
    pub(crate) fn landed(&mut self) {
        self.in_flight = false;
    }

    /// This member leads from now on; whoever led before may have seen other members.
    pub(crate) fn start_leading(&mut self) {
        self.in_flight = false;
        self.whole_wanted = true;
    }

    /// The newest digest of the whole state, with its log index.
    pub(crate) fn newest_whole(&self) -> Option<(u64, [u8; 32])> {
        self.own
            .iter()
            .rev()
            .find_map(|(index, digests)| Some((*index, digests.whole?)))
    }

    /// Whether the replicas have diverged and no digest has a majority.
    pub(crate) fn is_split(&self) -> bool {
        self.split.iter().any(Option::is_some)
    }

    /// Refuses new work while the replicas have diverged or the disk is almost full.
    pub(crate) fn check_new_work(&self, context: &Context) -> Result<(), Refusal> {
        let Some(index) = self.split.iter().flatten().max() else {
            return context.check_disk();
        };
        let message = format!(
            "the replicas differ after entry {index}, and no majority agrees; no new jobs until then"
        );
        let hint = "start the coordinators that are down: the one that differs from the others stops by itself";
        Err(refusal::refusal(
            refusal::Code::FailedPrecondition,
            ErrorReason::Diverged,
            message,
            hint,
        ))
    }

    /// Records the result of [`Effect::Digest`].
    pub(crate) fn digested(&mut self, index: u64, digest: [u8; 32], took_ms: u64) {
        self.computing = None;
        self.took_ms = took_ms;
        (self.untold, self.uncompared) = (true, true);
        if let Some(own) = self.own.get_mut(&index) {
            own.whole = Some(digest);
        }
    }

    /// Another member says what its digests are.
    pub(crate) fn reported(&mut self, report: &MemberReport) {
        let other = self.others.entry(report.from).or_default();
        if other.boot != report.boot {
            // The state that a member reads from its disk at a start has not been compared with the others' yet.
            *other = PeerReport {
                boot: report.boot,
                ..PeerReport::default()
            };
            self.whole_wanted = true;
        }
        for said in &report.marks {
            let digest = |bytes: &Bytes| <[u8; 32]>::try_from(&bytes[..]).ok();
            let Some(chain) = digest(&said.chain) else {
                continue;
            };
            other.marks.insert(
                said.index,
                Digests {
                    chain,
                    whole: digest(&said.whole),
                },
            );
        }
        keep_newest(&mut other.marks);
        // A report doesn't cause another one: else two members would never stop telling each other.
        self.uncompared = true;
    }

    /// Starts the pending digest, compares digests, and reports them to the other members, together with how many
    /// history segments this member holds.
    pub(crate) fn tick(&mut self, context: &mut Context, held_segments: u32) {
        if self.computing.is_none()
            && let Some((index, state)) = self.waiting.take()
        {
            self.computing = Some(index);
            context.emit(Effect::Digest { index, state });
        }
        if context.settings().members.len() < 2 {
            return;
        }
        if std::mem::take(&mut self.uncompared) {
            self.compare(context);
        }
        if std::mem::take(&mut self.untold)
            || context.now_ms() >= self.told_ms + limits::REPORT_INTERVAL_MS
        {
            self.told_ms = context.now_ms();
            let report = self.report(context, held_segments);
            context.emit(Effect::Report(report));
        }
    }

    fn report(&self, context: &Context, held_segments: u32) -> MemberReport {
        let bytes = |digest: &[u8; 32]| Bytes::copy_from_slice(digest);
        let said = |(index, digests): (&u64, &Digests)| MarkDigests {
            index: *index,
            chain: bytes(&digests.chain),
            whole: digests.whole.as_ref().map(bytes).unwrap_or_default(),
        };
        let settings = context.settings();
        MemberReport {
            cluster_id: settings.cluster_id.clone(),
            from: settings.member,
            boot: settings.proposer,
            marks: self.own.iter().map(said).collect(),
            held_segments,
            newest_rules: settings.newest_rules,
            memory_bytes: settings.memory_bytes,
            accounting: settings.accounting,
            accounting_tasks: settings.accounting_tasks,
            // The server fills these fields in.
            culprits: Vec::new(),
            wall_ms: context.own_wall_ms(),
        }
    }

    fn compare(&mut self, context: &mut Context) {
        let was_split = self.is_split();
        let members = context.settings().members.len();
        for (index, own) in &self.own {
            let of_others = || {
                self.others
                    .values()
                    .filter_map(|other| other.marks.get(index))
            };
            let chains: Vec<[u8; 32]> = of_others().map(|digests| digests.chain).collect();
            let wholes: Vec<[u8; 32]> = of_others().filter_map(|digests| digests.whole).collect();
            let verdicts = [
                (
                    compare(&own.chain, &chains, members),
                    "the digest of its events",
                ),
                (
                    own.whole
                        .map_or(Verdict::Open, |whole| compare(&whole, &wholes, members)),
                    "its state",
                ),
            ];
            for (split, (verdict, what)) in self.split.iter_mut().zip(verdicts) {
                match verdict {
                    Verdict::Open => {}
                    Verdict::Agreed if split.is_some_and(|since| since > *index) => {}
                    Verdict::Agreed => *split = None,
                    Verdict::Split => *split = (*split).max(Some(*index)),
                    Verdict::Alone => {
                        let reason = format!(
                            "{what} after entry {index} isn't that of a majority of the members"
                        );
                        return context.emit(Effect::Halt { reason });
                    }
                }
            }
        }
        if was_split != self.is_split() {
            let index = self.split.iter().flatten().max().copied();
            context.emit(Effect::Split { index });
        }
    }

    /// Leader only: proposes a mark when there is something to compare.
    pub(crate) fn propose(&mut self, context: &mut Context) {
        if context.settings().members.len() < 2
            || self.in_flight
            || context.now_ms() < self.proposed_ms + limits::MARK_INTERVAL_MS
        {
            return;
        }
        let applied = context.state().applied_index();
        let split = self.is_split();
        let idle = context.state().last_mark().map_or(0, |(index, _)| index) >= applied;
        let seldom_ms =
            limits::STATE_DIGEST_INTERVAL_MS.max(limits::DIGEST_PAUSE_FACTOR * self.took_ms);
        let since_ms = context.now_ms() - self.whole_proposed_ms.min(context.now_ms());
        let free = self.computing.is_none() && self.waiting.is_none();
        let due = (!idle && since_ms >= seldom_ms)
            || ((self.whole_wanted || split) && since_ms >= seldom_ms / 5);
        let whole = free && due;
        if idle && !whole && !split {
            return;
        }
        self.in_flight = true;
        self.proposed_ms = context.now_ms();
        if whole {
            self.whole_proposed_ms = context.now_ms();
            self.whole_wanted = false;
        }
        context.propose_urgent(Command::Mark(Mark { whole }), Waiter::Nobody);
    }
}

fn keep_newest(marks: &mut BTreeMap<u64, Digests>) {
    while marks.len() > limits::COMPARED_MARKS {
        // Whole-state digests are rare and arrive late, so marks without one are dropped first.
        let stale = marks
            .iter()
            .find(|(_, digests)| digests.whole.is_none())
            .or(marks.first_key_value());
        let Some(index) = stale.map(|(index, _)| *index) else {
            return;
        };
        marks.remove(&index);
    }
}
