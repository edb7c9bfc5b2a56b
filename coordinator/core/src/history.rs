//! The history: tracks each member's segments, cuts and settles new ones, and reads jobs that have left the state.
//!
//! Every member has its surroundings store the segments that its state cuts, fetches those that it missed, and tells the
//! others how far it has them. The leader lets the jobs in a segment go once a majority has it. A read of a job that
//! has left asks the surroundings for its segments, and goes on when they are there.

mod segment_set;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::{
    ErrorReason,
    internal::{
        CutSegment, MemberReport, RaiseRules, Refusal, SetMemory, SettleSegments,
        call_request::Request as Asked, call_response::Response, command::Command,
    },
    v1::{self, inspect_jobs_request::Target},
};
use scheduler::{Archive, Detail, Event, Outcome, Segment, State};

use self::segment_set::SegmentSet;
use crate::{
    calls::CallOrigin,
    core::context::Context,
    limits,
    messages::{CallId, Effect},
    raft::proposals::Waiter,
    refusal,
};

/// A job id that is never assigned. It is the key in `moved` of the state that a page of jobs is read from.
const PAGE: u64 = 0;

/// A member's records of segments, and the reads that wait for segments.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The segments on this member's disk.
    held: SegmentSet,
    /// The segments that were cut here and are not on the disk yet.
    unstored: SegmentSet,
    /// The surroundings have been told which segments there are.
    kept: bool,
    last_ticket: u64,
    reads: BTreeMap<u64, Read>,
    /// Jobs loaded from the history, by call. Each job is in a separate state.
    moved: BTreeMap<CallId, BTreeMap<u64, State>>,
    /// The bytes of the segments behind the calls that have loaded more than a page needs.
    large: BTreeMap<CallId, u64>,
    /// Leader only: an upkeep command is in flight.
    in_flight: bool,
    not_before_ms: u64,
    /// The local time at which a cut became due. The cut is delayed to batch more jobs.
    due_since_ms: Option<u64>,
    /// The other members' reported segments, rules versions and memory.
    others: BTreeMap<u64, Peer>,
}

#[derive(Debug, Clone, Copy)]
struct Peer {
    held: u32,
    newest_rules: u32,
    memory_bytes: u64,
}

/// Whether the rules will rise, judging by the members' reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RulesOutlook {
    /// Every member follows the next version.
    Rising,
    /// The members that have reported follow the next version, but some haven't reported.
    Unknown,
    /// Some member doesn't follow the next version, or there is none.
    Settled,
}

#[derive(Debug)]
struct Read {
    call: CallId,
    /// The jobs to load; empty for a page of jobs, which needs the whole segments.
    jobs: Vec<u64>,
    detail: Detail,
    purpose: Purpose,
}

/// The work to resume once the segments are read.
#[derive(Debug)]
pub(crate) enum Purpose {
    Query(CallOrigin, Asked),
    Write(Waiter, Outcome),
    /// An open watch or log read is fed again.
    Feed,
}

impl Purpose {
    /// The jobs that the call's answer shows, and in what detail.
    fn shows(&self, state: &State) -> (Vec<u64>, Detail) {
        match self {
            Self::Query(origin, Asked::GetJob(v1::GetJobRequest { last: true, .. })) => (
                state
                    .newest_job_of(&origin.caller.name)
                    .into_iter()
                    .collect(),
                Detail::Record,
            ),
            Self::Query(
                _,
                Asked::GetJob(v1::GetJobRequest {
                    job_id,
                    last: false,
                    ..
                }),
            )
            | Self::Query(_, Asked::GetFlow(v1::GetFlowRequest { job_id, .. }))
            | Self::Write(_, Outcome::Job(job_id) | Outcome::Cancelled { job: job_id, .. }) => {
                (vec![*job_id], Detail::Record)
            }
            Self::Query(
                _,
                Asked::ListTasks(v1::ListTasksRequest { job_id, .. })
                | Asked::ListOutputs(v1::ListOutputsRequest { job_id, .. })
                | Asked::GetTaskMap(v1::GetTaskMapRequest { job_id, .. })
                | Asked::GetTimeline(v1::GetTimelineRequest { job_id, .. })
                | Asked::GetJobUsage(v1::GetJobUsageRequest { job_id })
                | Asked::ExplainJob(v1::ExplainJobRequest { job_id, .. })
                | Asked::ReadLogs(v1::ReadLogsRequest { job_id, .. }),
            ) => (vec![*job_id], Detail::Tasks),
            Self::Query(_, Asked::InspectJobs(asked)) => {
                let jobs: BTreeSet<u64> = inspectable(state, &asked.targets)
                    .map(|target| target.job_id)
                    .collect();
                (jobs.into_iter().collect(), Detail::Tasks)
            }
            Self::Query(_, Asked::FindResults(asked)) => (vec![asked.job_id], Detail::Record),
            Self::Query(_, Asked::AllowDeleteResults(asked)) => {
                (vec![asked.job_id], Detail::Record)
            }
            Self::Query(_, Asked::WatchJobs(asked)) => {
                (asked.job_ids.clone(), detail_of(asked.tasks))
            }
            Self::Write(_, Outcome::Jobs { first, count, .. }) => (
                (*first..*first + u64::from(*count)).collect(),
                Detail::Record,
            ),
            Self::Query(..) | Self::Write(..) | Self::Feed => (Vec::new(), Detail::Record),
        }
    }
}

impl History {
    /// Handles a replaced state. The record of the segments on this disk stays valid.
    pub(crate) fn restored(&mut self) {
        self.kept = false;
        self.unstored = SegmentSet::default();
    }

    pub(crate) fn start_leading(&mut self) {
        self.in_flight = false;
        self.due_since_ms = None;
    }

    pub(crate) fn remove(&mut self, call: CallId) {
        self.moved.remove(&call);
    }

    /// Whether nothing up to this segment waits to be stored.
    pub(crate) fn has_stored(&self, through: u32) -> bool {
        self.unstored.first().is_none_or(|first| first > through)
    }

    pub(crate) fn held_through(&self) -> u32 {
        self.held.through()
    }

    /// Records another member's reported segments, rules version and memory.
    pub(crate) fn note(&mut self, report: &MemberReport) {
        let MemberReport {
            from,
            held_segments: held,
            newest_rules,
            memory_bytes,
            ..
        } = *report;
        self.others.insert(
            from,
            Peer {
                held,
                newest_rules,
                memory_bytes,
            },
        );
    }

    /// The state with a job that was loaded from the history for this call.
    pub(crate) fn moved(&self, call: CallId, job: u64) -> Option<&State> {
        self.moved.get(&call)?.get(&job)
    }

    fn waits(&self, call: CallId) -> bool {
        self.reads.values().any(|read| read.call == call)
    }

    /// Stores the segments that an applied entry has cut.
    pub(crate) fn store_segments(&mut self, context: &mut Context, events: &[Event]) {
        for event in events {
            if let Event::SegmentCut { number, data, .. } = event {
                self.unstored.insert(*number, *number);
                context.emit(Effect::StoreSegment {
                    number: *number,
                    data: data.clone(),
                });
            }
        }
    }

    /// Records that these segments are on the disk. Returns whether the gapless prefix grew, which members report.
    pub(crate) fn segments_held(&mut self, first: u32, last: u32) -> bool {
        let before = self.held.through();
        self.held.insert(first, last);
        self.unstored.remove(first, last);
        self.held.through() > before
    }

    /// Tells the surroundings which segments this member must have.
    pub(crate) fn keep_segments(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.kept, true) {
            context.emit(Effect::KeepSegments {
                segments: context.state().segments().clone(),
            });
        }
    }

    /// Leader only: raises the rules version, sets the memory limit, or settles or cuts segments, one command at a time.
    pub(crate) fn tick(&mut self, context: &mut Context) {
        if self.in_flight || context.now_ms() < self.not_before_ms {
            return;
        }
        let Some(command) = self.upkeep(context) else {
            return;
        };
        self.in_flight = true;
        context.propose_urgent(command, Waiter::Upkeep);
    }

    fn upkeep(&mut self, context: &Context) -> Option<Command> {
        let version = context.state().rules_version() + 1;
        if version <= scheduler::NEWEST_RULES && self.all_follow(context, version) {
            // A member that doesn't follow rules 8 would halt at this field, and its snapshots would lack the result.
            let keeps_job_syntax =
                version == scheduler::Feature::LiteralBraces.since() && self.all_follow(context, 8);
            return Some(Command::RaiseRules(RaiseRules {
                version,
                keeps_job_syntax,
            }));
        }
        if let Some(bytes) = self.changed_memory(context) {
            return Some(Command::SetMemory(SetMemory { bytes }));
        }
        let settled = context.state().settled_segments();
        let through = self
            .held_by_majority(context)
            .min(context.state().segments().len() as u32);
        if through > settled {
            return Some(Command::SettleSegments(SettleSegments { through }));
        }
        let cut = || proto::internal::Command {
            command: Some(Command::CutSegment(CutSegment {})),
        };
        let unsettled = context.state().segments().len() as u32 - settled;
        if unsettled >= limits::MAX_UNSETTLED_SEGMENTS
            || !context.state().is_history_due(context.log_ms(), context.wall_ms())
            // Older rules know no history.
            || context.state().check_command(&cut()).is_err()
        {
            self.due_since_ms = None;
            return None;
        }
        let since = *self.due_since_ms.get_or_insert(context.now_ms());
        let waited = context.now_ms() - since.min(context.now_ms());
        (waited >= context.settings().cut_pause_ms || context.state().is_history_full())
            .then_some(Command::CutSegment(CutSegment {}))
    }

    /// Notes that the upkeep command was applied or dropped.
    pub(crate) fn upkeep_ended(&mut self, now_ms: u64, dropped: bool) {
        self.in_flight = false;
        if dropped {
            self.not_before_ms = now_ms + limits::DROPPED_PAUSE_MS;
        } else {
            self.due_since_ms = None;
        }
    }

    /// The reports of these members, except this member itself.
    fn others<'a>(
        &'a self,
        context: &'a Context,
        members: &'a [u64],
    ) -> impl Iterator<Item = Option<&'a Peer>> {
        let mine = context.settings().member;
        members
            .iter()
            .filter(move |member| **member != mine)
            .map(|member| self.others.get(member))
    }

    pub(crate) fn rules_outlook(&self, context: &Context) -> RulesOutlook {
        let settings = context.settings();
        let next_version = context.state().rules_version() + 1;
        if settings.newest_rules < next_version {
            return RulesOutlook::Settled;
        }
        if self.all_follow(context, next_version) {
            return RulesOutlook::Rising;
        }

        let mut reports = self.others(context, &settings.members).flatten();
        if reports.any(|peer| peer.newest_rules < next_version) {
            RulesOutlook::Settled
        } else {
            RulesOutlook::Unknown
        }
    }

    /// Whether every member is known to follow this version of the rules.
    fn all_follow(&self, context: &Context, version: u32) -> bool {
        let settings = context.settings();
        let follows = |other: Option<&Peer>| other.is_some_and(|peer| peer.newest_rules >= version);
        settings.newest_rules >= version && self.others(context, &settings.members).all(follows)
    }

    /// The memory of the smallest voter, if the state should record it. The value rises only when every voter has reported.
    fn changed_memory(&self, context: &Context) -> Option<u64> {
        let settings = context.settings();
        let recorded = context.state().voter_memory_bytes();
        let voters = self
            .others(context, &settings.members)
            .chain(self.others(context, &settings.leaving));
        let sizes = voters.map(|voter| voter.map_or(recorded, |peer| peer.memory_bytes));
        let smallest = sizes
            .chain([settings.memory_bytes])
            .filter(|bytes| *bytes > 0)
            .min()?;
        (smallest != recorded && context.state().has(scheduler::Feature::MemoryLimit))
            .then_some(smallest)
    }

    /// The highest segment up to which a majority has all. During a membership change both voter sets count.
    fn held_by_majority(&self, context: &Context) -> u32 {
        let held = |members: &[u64]| {
            let others = self
                .others(context, members)
                .map(|other| other.map_or(0, |peer| peer.held));
            let mut held: Vec<u32> = others.chain([self.held.through()]).collect();
            held.sort_unstable_by(|one, other| other.cmp(one));
            held[held.len() / 2]
        };
        let settings = context.settings();
        match &settings.leaving[..] {
            [] => held(&settings.members),
            leaving => held(&settings.members).min(held(leaving)),
        }
    }

    /// A job as this call sees it: in the state, or as it was brought from the history.
    pub(crate) fn state_for<'a>(
        &'a self,
        context: &'a Context,
        call: CallId,
        job: u64,
    ) -> &'a State {
        self.moved(call, job).unwrap_or(context.state())
    }

    /// The given jobs that are in the history and not yet fetched for the call.
    fn away(
        &self,
        context: &Context,
        call: CallId,
        jobs: impl IntoIterator<Item = u64>,
    ) -> Vec<u64> {
        let is_away =
            |job: &u64| context.state().gone(*job).is_some() && self.moved(call, *job).is_none();
        jobs.into_iter().filter(is_away).collect()
    }

    /// Returns `purpose` if it needs nothing from the history. Otherwise fetches its jobs and resumes it later.
    ///
    /// `asked` lists further jobs that the permission check needs.
    pub(crate) fn fetch_first(
        &mut self,
        context: &mut Context,
        call: CallId,
        purpose: Purpose,
        asked: &[u64],
    ) -> Option<Purpose> {
        if context.state().moved_jobs() == 0 {
            return Some(purpose);
        }
        let (mut jobs, detail) = purpose.shows(context.state());
        jobs.extend(
            asked
                .iter()
                .filter(|job| !jobs.contains(job))
                .copied()
                .collect::<Vec<_>>(),
        );
        let away = self.away(context, call, jobs);
        if away.is_empty() {
            return Some(purpose);
        }
        self.fetch(context, call, away, detail, purpose);
        None
    }

    /// Whether all of these jobs are at hand for an open watch or log; else it is fed when they are.
    pub(crate) fn has_or_fetches(
        &mut self,
        context: &mut Context,
        call: CallId,
        jobs: impl IntoIterator<Item = u64>,
        detail: Detail,
    ) -> bool {
        if self.waits(call) {
            return false;
        }
        let away = self.away(context, call, jobs);
        if away.is_empty() {
            return true;
        }
        self.fetch(context, call, away, detail, Purpose::Feed);
        false
    }

    fn fetch(
        &mut self,
        context: &mut Context,
        call: CallId,
        jobs: Vec<u64>,
        detail: Detail,
        purpose: Purpose,
    ) {
        let mut segments: Vec<u32> = jobs
            .iter()
            .flat_map(|job| context.state().segments_of(*job, detail))
            .collect();
        segments.sort_unstable();
        segments.dedup();
        self.ask_for(
            context,
            segments,
            Read {
                call,
                jobs,
                detail,
                purpose,
            },
        );
    }

    fn ask_for(&mut self, context: &mut Context, segments: Vec<u32>, read: Read) {
        let caller = context.calls().caller(read.call);
        let same = self
            .reads
            .values()
            .filter(|other| context.calls().caller(other.call) == caller);
        if same.count() >= limits::MAX_HISTORY_READS {
            return context.finish(read.call, Err(refusal::overloaded("reads of the history")));
        }
        let known = context.state().segments();
        let segment = |number: u32| Some((number, known.get(number as usize - 1)?.clone()));
        let segments: Vec<(u32, Segment)> = segments.into_iter().filter_map(segment).collect();
        if segments.len() > limits::MAX_SEGMENTS_PER_PAGE {
            // One read may take any size, or a large array could never be shown.
            self.large
                .retain(|call, _| *call != read.call && context.calls().contains(*call));
            let bytes = segments
                .iter()
                .map(|(_, segment)| u64::from(segment.bytes))
                .sum();
            let most = context.settings().memory_bytes / 4;
            if most > 0 && !self.large.is_empty() && self.large.values().sum::<u64>() + bytes > most
            {
                return context.finish(
                    read.call,
                    Err(refusal::overloaded("reads of large jobs in the history")),
                );
            }
            self.large.insert(read.call, bytes);
        }
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.reads.insert(ticket, read);
        context.emit(Effect::ReadHistory { ticket, segments });
    }

    /// Handles the result of a segment read. Returns the call and its work to resume, or fails the call.
    pub(crate) fn fetched(
        &mut self,
        context: &mut Context,
        ticket: u64,
        archives: Option<Vec<Arc<Archive>>>,
    ) -> Option<(CallId, Purpose)> {
        let read = self
            .reads
            .remove(&ticket)
            .filter(|read| context.calls().contains(read.call))?;
        let brought = match archives {
            Some(archives) => self.bring(context.state(), &read, &archives),
            None => Err(unavailable(
                "no reachable coordinator has its history segment",
            )),
        };
        brought
            .map_err(|refused| context.finish(read.call, Err(refused)))
            .ok()?;
        Some((read.call, read.purpose))
    }

    /// Loads the jobs of a read from the archives and keeps them for its call.
    fn bring(
        &mut self,
        state: &State,
        read: &Read,
        archives: &[Arc<Archive>],
    ) -> Result<(), Refusal> {
        let unreadable = |error: scheduler::SnapshotError| unavailable(&error.to_string());
        let moved = self.moved.entry(read.call).or_default();
        if read.jobs.is_empty() {
            moved.insert(
                PAGE,
                state
                    .with_archives(archives, read.detail)
                    .map_err(unreadable)?,
            );
        }
        for job in &read.jobs {
            // A job in the history never comes back into the state, so that what is brought stays true.
            let brought = state
                .brought(*job, archives, read.detail)
                .map_err(unreadable)?;
            let brought = brought.ok_or_else(|| unavailable("a history segment is corrupt"))?;
            moved.insert(*job, brought);
        }
        Ok(())
    }

    /// The state that a page of jobs is read from, including any jobs that were fetched for the call.
    pub(crate) fn state_for_page<'a>(&'a self, context: &'a Context, call: CallId) -> &'a State {
        self.state_for(context, call, PAGE)
    }

    /// Fetches segments for a page that reached a job in the history. Returns false if this call did so before.
    pub(crate) fn fetch_page(
        &mut self,
        context: &mut Context,
        CallOrigin { call, caller, .. }: &CallOrigin,
        missing: u64,
        request: &v1::ListJobsRequest,
    ) -> bool {
        if self.moved(*call, PAGE).is_some() {
            return false;
        }
        let segments = context
            .state()
            .segments_below(missing, limits::MAX_SEGMENTS_PER_PAGE)
            .into_iter()
            .collect();
        let purpose = Purpose::Query(
            CallOrigin {
                call: *call,
                caller: caller.clone(),
                parent: None,
            },
            Asked::ListJobs(request.clone()),
        );
        self.ask_for(
            context,
            segments,
            Read {
                call: *call,
                jobs: Vec::new(),
                detail: Detail::Record,
                purpose,
            },
        );
        true
    }
}

/// The history's status, as an API response.
pub(crate) fn view(state: &State) -> Response {
    let (keep_ms, keep_jobs) = state.kept_jobs();
    let seconds = (keep_ms / 1_000) as i64;
    let nanos = (keep_ms % 1_000) as i32 * 1_000_000;
    Response::History(v1::History {
        keep: Some(proto::Duration { seconds, nanos }),
        keep_jobs,
        moved_jobs: state.moved_jobs(),
        segments: state.segments().len() as u64,
        settled_segments: u64::from(state.settled_segments()),
        rules_version: state.rules_version(),
    })
}

/// The first targets of an `InspectJobs`, as far as they need no more segments than a page of jobs, or than the first.
pub(crate) fn inspectable<'a>(
    state: &State,
    targets: &'a [Target],
) -> impl Iterator<Item = &'a Target> {
    let mut segments = BTreeSet::new();
    let mut most = None;
    targets
        .iter()
        .take(proto::limits::INSPECTED_JOBS)
        .take_while(move |target| {
            segments.extend(state.segments_of(target.job_id, Detail::Tasks));
            segments.len() <= *most.get_or_insert(segments.len().max(limits::MAX_SEGMENTS_PER_PAGE))
        })
}

pub(crate) fn detail_of(tasks: bool) -> Detail {
    if tasks { Detail::Tasks } else { Detail::Record }
}

fn unavailable(why: &str) -> Refusal {
    let message = format!("the job has moved to the history, and can't be read now: {why}");
    refusal::refusal(
        refusal::Code::Unavailable,
        ErrorReason::HistoryUnavailable,
        message,
        "start the coordinators that are down",
    )
}
