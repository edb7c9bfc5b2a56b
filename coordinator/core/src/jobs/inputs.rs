//! The standard input of running tasks: pieces that a submitter sends and a worker asks for.
//!
//! Both sides say an offset, and a piece is passed on when they agree. So nothing is lost or doubled by a broken stream, a
//! change of leader or an attempt that begins anew: whoever is behind is told where to go on. Nothing of it is recorded.
//!
//! A job whose submitter is gone is cancelled: its task would wait for ever, and must not take partial input as whole.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::{
    internal::{CancelTasks, Refusal, call_response::Response, command::Command},
    v1::{AttemptKey, InputData, WantInput, WriteInputRequest, WriteInputResponse, coordinator_message::Message},
};
use scheduler::Event;

use crate::{
    calls::{Asker, share},
    core::context::Context,
    limits,
    messages::CallId,
    raft::proposals::Waiter,
    refusal::{self, invalid},
    workers::{grants::Specs, sessions::Sessions},
};

/// Interval between checks for tasks without a writer, in milliseconds.
const LOOK_MS: u64 = 1_000;

/// Pieces that wait for workers, and workers that wait for pieces; by job, which has one task.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    writers: BTreeMap<u64, Writer>,
    by_call: BTreeMap<CallId, u64>,
    wanted: BTreeMap<u64, Wanted>,
    /// The writers' calls with their deadlines, earliest first.
    due: VecDeque<(u64, CallId)>,
    /// The size of all pieces that wait.
    bytes: usize,
    looked_ms: u64,
}

#[derive(Debug)]
struct Writer {
    call: CallId,
    /// The writer's id, and the number of its call.
    writer: u64,
    number: u64,
    owner: String,
    offset: u64,
    data: Bytes,
    end: bool,
}

#[derive(Debug)]
struct Wanted {
    session: u64,
    attempt: AttemptKey,
    offset: u64,
    /// The last time that a writer's call was open, or that the job was cancelled for lack of one.
    heard_ms: u64,
}

impl Inputs {
    pub(crate) fn remove(&mut self, call: CallId) {
        if let Some(job) = self.by_call.remove(&call)
            && let Some(writer) = self.writers.remove(&job)
        {
            self.bytes -= writer.data.len();
        }
    }

    fn add(&mut self, job: u64, writer: Writer, now_ms: u64) {
        self.bytes += writer.data.len();
        self.by_call.insert(writer.call, job);
        self.due.push_back((now_ms + limits::INPUT_WAIT_MS, writer.call));
        self.writers.insert(job, writer);
    }

    /// The buffered bytes of this owner's input.
    fn bytes_of(&self, owner: &str) -> usize {
        self.writers.values().filter(|writer| writer.owner == owner).map(|writer| writer.data.len()).sum()
    }

    /// The jobs whose tasks wait and to which nobody writes any more.
    fn next_forsaken(&mut self, now_ms: u64) -> Vec<u64> {
        if now_ms < self.looked_ms + LOOK_MS {
            return Vec::new();
        }
        self.looked_ms = now_ms;
        let mut forsaken = Vec::new();
        for (job, wanted) in &mut self.wanted {
            if self.writers.contains_key(job) {
                wanted.heard_ms = now_ms;
            } else if now_ms > wanted.heard_ms + limits::INPUT_PATIENCE_MS {
                wanted.heard_ms = now_ms;
                forsaken.push(*job);
            }
        }
        forsaken
    }

    /// A call that has waited for too long, and its job.
    fn next_late(&mut self, now_ms: u64) -> Option<(CallId, u64)> {
        while let Some((_, call)) = self.due.pop_front_if(|(due_ms, _)| *due_ms <= now_ms) {
            if let Some(job) = self.by_call.get(&call) {
                return Some((call, *job));
            }
        }
        None
    }

    /// Answers a writer's call, and ends it.
    fn answer(&mut self, context: &mut Context, call: CallId, offset: u64, over: bool) {
        self.remove(call);
        context.reply(call, Response::WriteInput(WriteInputResponse { offset, over, ..Default::default() }));
    }

    /// A submitter sends a piece, or asks how far its task has got.
    pub(crate) fn write(
        &mut self,
        context: &mut Context,
        specs: &mut Specs,
        sessions: &Sessions,
        Asker { call, caller, .. }: &Asker,
        request: WriteInputRequest,
    ) -> Result<(), Refusal> {
        let WriteInputRequest { job_id, offset, data, end, writer, number, .. } = request;
        if data.len() > limits::INPUT_PIECE_BYTES {
            let message = format!("{} bytes in one piece, {} at most", data.len(), limits::INPUT_PIECE_BYTES);
            return Err(invalid("data", message, "send smaller pieces"));
        }
        let known = context.state().ranges(job_id).is_some();
        if context.state().gone(job_id).is_some() || (known && context.state().job_has_ended(job_id)) {
            self.answer(context, *call, offset, true);
            return Ok(());
        }
        let job = context.state().job(job_id).ok_or_else(|| refusal::job_not_found(job_id))?;
        if job.owner != caller.name {
            let message = format!("job {job_id} belongs to `{}`, who alone can write to its task", job.owner);
            return Err(refusal::refusal(refusal::Code::PermissionDenied, "NOT_OWNER", message, ""));
        }
        if offset == 0 && !specs.takes_input(context.state(), job_id) {
            let hint = "submit it with `takes_input`, as `millgrid run` does when its own input is a pipe or a file";
            return Err(invalid("job_id", format!("the task of job {job_id} has an empty standard input"), hint));
        }
        let mine = self.bytes_of(&caller.name);
        if mine + data.len() > share(limits::INPUTS_BYTES, self.bytes - mine) {
            return Err(refusal::overloaded("pieces of input"));
        }
        if let Some(known) = self.writers.get(&job_id) {
            let message = "a newer call writes to this task";
            let newer = refusal::refusal(refusal::Code::FailedPrecondition, "NEWER_CALL", message, "");
            // Calls may arrive in another order than they were made.
            if known.writer == writer && known.number > number {
                return Err(newer);
            }
            let known = known.call;
            self.remove(known);
            context.finish(known, Err(newer));
        }
        self.add(job_id, Writer { call: *call, writer, number, owner: job.owner, offset, data, end }, context.now_ms());
        self.pass(context, sessions, job_id);
        Ok(())
    }

    /// A worker wants the next piece for an attempt that it holds. Jobs that take no input are passed over: they would be
    /// cancelled because nobody writes to them.
    pub(crate) fn want(
        &mut self,
        context: &mut Context,
        specs: &mut Specs,
        sessions: &Sessions,
        session: u64,
        want: WantInput,
    ) {
        let Some(attempt) = want.attempt.filter(|attempt| context.state().holds(session, attempt)) else { return };
        let job = attempt.job_id;
        if !specs.takes_input(context.state(), job) {
            return;
        }
        self.wanted.insert(job, Wanted { session, attempt, offset: want.offset, heard_ms: context.now_ms() });
        self.pass(context, sessions, job);
    }

    /// Forwards a job's piece of input if both a writer and a worker's request are present.
    fn pass(&mut self, context: &mut Context, sessions: &Sessions, job: u64) {
        let (Some(writer), Some(wanted)) = (self.writers.get(&job), self.wanted.get(&job)) else {
            return;
        };
        let call = writer.call;
        if writer.offset != wanted.offset {
            let offset = wanted.offset;
            return self.answer(context, call, offset, false);
        }
        // An empty piece only asks how far the task is. It waits until the task wants more than there is.
        if writer.data.is_empty() && !writer.end {
            return;
        }
        let Some(worker) = sessions.stream_of(wanted.session) else { return };
        let (offset, data, end, attempt) = (writer.offset, writer.data.clone(), writer.end, wanted.attempt);
        self.wanted.remove(&job);
        let behind = offset + data.len() as u64;
        let piece = InputData { attempt: Some(attempt), offset, data, end, wait_until_read: false };
        context.send_worker(worker, Message::Input(piece));
        self.answer(context, call, behind, false);
    }

    /// Drops the input state of jobs that have ended.
    pub(crate) fn end(&mut self, context: &mut Context, events: &[Event]) {
        if self.writers.is_empty() && self.wanted.is_empty() {
            return;
        }
        for event in events {
            let Event::JobChanged { job, .. } = event else { continue };
            if !context.state().job_has_ended(*job) && context.state().gone(*job).is_none() {
                continue;
            }
            self.wanted.remove(job);
            if let Some(Writer { call, offset, .. }) = self.writers.get(job) {
                self.answer(context, *call, *offset, true);
            }
        }
    }

    /// Answers writers that have waited long, so that they call again, and cancels jobs whose writer is gone.
    pub(crate) fn tick(&mut self, context: &mut Context) {
        while let Some((call, job)) = self.next_late(context.now_ms()) {
            let Some(offset) = self.writers.get(&job).map(|writer| writer.offset) else { continue };
            self.answer(context, call, offset, false);
        }
        for job_id in self.next_forsaken(context.now_ms()) {
            let reason = "whoever sent its standard input is gone".to_owned();
            let cancel = CancelTasks { job_id, reason, ..CancelTasks::default() };
            // If the proposal queue is full, the cancel is retried after another timeout.
            let _ = context.propose(Command::CancelTasks(cancel), Waiter::Nobody);
        }
    }
}
