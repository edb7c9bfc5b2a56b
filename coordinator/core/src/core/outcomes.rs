//! What became of commands, for those who wait for them: outcomes turn into answers.

use bytes::Bytes;
use proto::internal::{MarkResponse, Refusal, call_response::Response};
use proto::v1;
use scheduler::{Outcome, Rejection};

use super::Core;
use crate::{
    grants::Sheet,
    history::{self, Purpose},
    messages::CallId,
    operations,
    proposals::Waiter,
    refusal, sessions, streams,
};

impl Core {
    /// An applied command's outcome goes to whoever waits for it.
    pub(super) fn decided(&mut self, waiter: Waiter, outcome: Result<Outcome, Rejection>) {
        match waiter {
            Waiter::Nobody | Waiter::Expiry(_) | Waiter::Reclaim(_) => {}
            Waiter::Plan => self.planning.settled(),
            Waiter::Upkeep => self.history.upkeep_ended(self.desk.now_ms, false),
            Waiter::Exec(call) => match outcome {
                Ok(_) => self.execs.send(&mut self.desk, call),
                Err(rejection) => self.desk.finish(call, Err(rejection.into())),
            },
            Waiter::OpenSession(call) => self.sessions.opened(&mut self.desk, call, outcome),
            Waiter::Resume(call) => {
                if let Some(back) = self.sessions.resumed(&mut self.desk, call) {
                    self.logs.ask_again(back.session);
                    let sheet = Sheet::anew(&self.desk.state, &back);
                    self.instruct(back.session, self.desk.state.applied_index(), &sheet);
                }
            }
            Waiter::Report { call, answers } => {
                sessions::report_decided(&mut self.desk, &mut self.answers, call, answers, outcome);
            }
            Waiter::Stream { call, closing } => streams::decided(&mut self.desk, call, closing, outcome),
            Waiter::Renewal { call, session, nonce } => {
                self.sessions.silence_cleared(&mut self.desk, call, session, nonce);
            }
            Waiter::Write(call) | Waiter::Jobs(call) | Waiter::Removal(call) | Waiter::Mark(call) => match outcome {
                Ok(outcome) => self.answer_write(call, waiter, outcome),
                // The submit's parts were lost in a change of leader: the client sends the whole submit again.
                Err(rejection) if rejection.reason == "PART_NOT_FOUND" => {
                    self.desk.finish(call, Err(refusal::leader_changed()));
                }
                Err(rejection) => self.desk.finish(call, Err(rejection.into())),
            },
        }
    }

    /// Answers a write, once the jobs that it shows are at hand.
    pub(super) fn answer_write(&mut self, call: CallId, waiter: Waiter, outcome: Outcome) {
        let purpose = self.history.fetch_first(&mut self.desk, call, Purpose::Write(waiter, outcome), &[]);
        let Some(Purpose::Write(waiter, outcome)) = purpose else { return };
        let job_of = |job: u64| self.history.state_for(&self.desk, call, job).job(job);
        let response = match outcome {
            Outcome::Jobs { first, count, duplicate } => {
                let jobs = (first..first + u64::from(count)).filter_map(job_of);
                let mut jobs: Vec<v1::Job> = jobs.map(|job| v1::Job { duplicate, ..job }).collect();
                if matches!(waiter, Waiter::Jobs(_)) {
                    // Callers find their jobs by position, so a list without the removed ones would mislead them.
                    (jobs.len() == count as usize).then_some(Response::SubmitJobs(v1::SubmitJobsResponse { jobs }))
                } else {
                    jobs.pop().map(Response::Job)
                }
            }
            Outcome::Job(_) if matches!(waiter, Waiter::Removal(_)) => {
                Some(Response::RemoveJob(v1::RemoveJobResponse {}))
            }
            Outcome::Job(id) => {
                let skipped_dependents = self.desk.state.skipped_dependents(id);
                job_of(id).map(|job| Response::Job(v1::Job { skipped_dependents, ..job }))
            }
            Outcome::Blob(hash) => {
                let hash = Bytes::copy_from_slice(&hash);
                Some(Response::UploadBlob(v1::UploadBlobResponse { hash }))
            }
            Outcome::Cancelled { job, count, note } => {
                let note = note.text(job);
                Some(Response::CancelJob(v1::CancelJobResponse { job: job_of(job), cancelled: count.into(), note }))
            }
            Outcome::Worker(name) => self.desk.state.worker(&name).map(Response::Worker),
            Outcome::Queue(name) => Some(match self.desk.state.queue(&name) {
                Some(queue) => Response::Queue(queue),
                None => Response::DeleteQueue(v1::DeleteQueueResponse {}),
            }),
            Outcome::FairShare(half_life_ms) => Some(operations::fair_share(half_life_ms)),
            Outcome::License(name) => {
                let gone = v1::License { name: name.clone(), total: 0, used: 0 };
                Some(Response::License(self.desk.state.license(&name).unwrap_or(gone)))
            }
            Outcome::Nothing | Outcome::Count(_) if matches!(waiter, Waiter::Mark(_)) => {
                Some(Response::Mark(MarkResponse { index: self.desk.applied }))
            }
            Outcome::History => Some(history::view(&self.desk.state)),
            // Only the id remains of a revoked token.
            Outcome::Token(id) => {
                Some(Response::Token(self.desk.state.token(&id).unwrap_or(v1::Token { id, ..v1::Token::default() })))
            }
            Outcome::Role(binding) => Some(Response::Role(binding)),
            Outcome::Pool(name) => Some(match self.desk.state.pool(&name) {
                Some(pool) => Response::Pool(self.pools.needs().view(pool)),
                None => Response::DeletePool(v1::DeletePoolResponse {}),
            }),
            Outcome::Secret(grant) => Some(Response::Secret(grant)),
            Outcome::Revocation(subject) => {
                let lifted = v1::Revocation { subject: subject.clone(), create_time: None };
                Some(Response::Revocation(self.desk.state.revocation(&subject).unwrap_or(lifted)))
            }
            Outcome::Nothing
            | Outcome::Count(_)
            | Outcome::Session(_)
            | Outcome::Reported { .. }
            | Outcome::Streamed { .. } => None,
        };
        match response {
            Some(response) => self.desk.reply(call, response),
            // A late repeat of a request may refer to something that has left the state.
            None => {
                let refused = refusal::not_found(
                    "",
                    "what this request made is gone",
                    "to make it again, use another request id",
                );
                self.desk.finish(call, Err(refused));
            }
        }
    }

    /// A command that won't be applied here, or whose fate is not known here any more: its caller is told why.
    pub(super) fn abandon(&mut self, waiter: Waiter, why: Refusal) {
        match waiter {
            Waiter::Nobody | Waiter::Renewal { .. } => {}
            Waiter::Expiry(session) => self.sessions.expiry_lost(session),
            Waiter::Reclaim(session) => self.sessions.reclaim_lost(session),
            Waiter::Plan => self.planning.dropped(self.desk.now_ms),
            Waiter::Upkeep => self.history.upkeep_ended(self.desk.now_ms, true),
            Waiter::Write(call) | Waiter::Jobs(call) | Waiter::Removal(call) | Waiter::Mark(call)
            | Waiter::Exec(call)
            | Waiter::OpenSession(call)
            | Waiter::Resume(call)
            // The worker comes back and is told from where to send again.
            | Waiter::Report { call, .. }
            // Likewise the client, with everything that it has no answer to.
            | Waiter::Stream { call, .. } => self.desk.finish(call, Err(why)),
        }
    }
}
