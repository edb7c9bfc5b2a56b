//! Turns the outcomes of commands into answers for their callers.

use bytes::Bytes;
use proto::{
    internal::{MarkResponse, call_response::Response},
    v1,
};
use scheduler::Outcome;

use super::context::Context;
use crate::{
    history::{self, History},
    jobs::{operations, spending},
    messages::CallId,
    pools::Needs,
    raft::proposals::Waiter,
    refusal,
};

/// Answers a write whose jobs are at hand.
pub(super) fn answer(
    context: &mut Context,
    history: &History,
    needs: &Needs,
    call: CallId,
    waiter: Waiter,
    outcome: Outcome,
) {
    let state = context.state();
    let job_of = |job: u64| history.state_for(context, call, job).job(job);
    let is_removal = matches!(waiter, Waiter::Removal(_));
    let response = match outcome {
        Outcome::Jobs {
            first,
            count,
            duplicate,
        } => {
            let jobs = (first..first + u64::from(count)).filter_map(job_of);
            let mut jobs: Vec<v1::Job> = jobs.map(|job| v1::Job { duplicate, ..job }).collect();
            spending::add_warnings(
                state,
                jobs.iter_mut()
                    .map(|job| (&*job.owner, &*job.queue, &mut job.budget_warnings)),
            );
            if matches!(waiter, Waiter::Jobs(_)) {
                // Callers find their jobs by position, so a list without the removed ones would mislead them.
                (jobs.len() == count as usize)
                    .then_some(Response::SubmitJobs(v1::SubmitJobsResponse { jobs }))
            } else {
                jobs.pop().map(Response::Job)
            }
        }
        Outcome::Job(_) if is_removal => Some(Response::RemoveJob(v1::RemoveJobResponse {})),
        Outcome::Job(id) => {
            let skipped_dependents = state.skipped_dependents(id);
            job_of(id).map(|job| {
                Response::Job(v1::Job {
                    skipped_dependents,
                    ..job
                })
            })
        }
        Outcome::Blob(hash) => {
            let hash = Bytes::copy_from_slice(&hash);
            Some(Response::UploadBlob(v1::UploadBlobResponse { hash }))
        }
        Outcome::Cancelled { job, count, note } => {
            let note = note.text(job);
            Some(Response::CancelJob(v1::CancelJobResponse {
                job: job_of(job),
                cancelled: count.into(),
                note,
            }))
        }
        Outcome::Worker(name) => state.worker(&name).map(Response::Worker),
        Outcome::Queue(name) => Some(match state.queue(&name) {
            Some(queue) => Response::Queue(queue),
            None => Response::DeleteQueue(v1::DeleteQueueResponse {}),
        }),
        Outcome::Budget(_) if is_removal => {
            Some(Response::DeleteBudget(v1::DeleteBudgetResponse {}))
        }
        Outcome::Budget(name) => state.budget(&name).map(Response::Budget),
        Outcome::Definition(_) if is_removal => Some(Response::DeregisterDefinition(
            v1::DeregisterDefinitionResponse {},
        )),
        Outcome::Definition(id) => state.definition(&id).map(Response::Definition),
        Outcome::FairShare(half_life_ms) => Some(operations::fair_share(half_life_ms)),
        Outcome::License(name) => {
            let gone = v1::License {
                name: name.clone(),
                total: 0,
                used: 0,
            };
            Some(Response::License(state.license(&name).unwrap_or(gone)))
        }
        Outcome::Nothing | Outcome::Count(_) if matches!(waiter, Waiter::Mark(_)) => {
            Some(Response::Mark(MarkResponse {
                index: context.applied_index(),
            }))
        }
        Outcome::History => Some(history::view(state)),
        // Only the id remains of a revoked token.
        Outcome::Token(id) => Some(Response::Token(state.token(&id).unwrap_or(v1::Token {
            id,
            ..v1::Token::default()
        }))),
        Outcome::Role(binding) => Some(Response::Role(binding)),
        Outcome::Pool(name) => Some(match state.pool(&name) {
            Some(pool) => Response::Pool(needs.view(pool)),
            None => Response::DeletePool(v1::DeletePoolResponse {}),
        }),
        // The answers of other writes to schedules come from the part `Schedules`.
        Outcome::Schedule(_) => Some(Response::DeleteSchedule(v1::DeleteScheduleResponse {})),
        Outcome::Secret(grant) => Some(Response::Secret(grant)),
        Outcome::Revocation(subject) => {
            let lifted = v1::Revocation {
                subject: subject.clone(),
                create_time: None,
            };
            Some(Response::Revocation(
                state.revocation(&subject).unwrap_or(lifted),
            ))
        }
        Outcome::Nothing
        | Outcome::Count(_)
        | Outcome::Session(_)
        | Outcome::Reported { .. }
        | Outcome::Streamed { .. } => None,
    };
    match response {
        Some(response) => context.reply(call, response),
        // A late repeat of a request may refer to something that has left the state.
        None => {
            let hint = "to create it again, use another request id";
            context.finish(
                call,
                Err(refusal::not_found(
                    "",
                    "the result of this request no longer exists",
                    hint,
                )),
            );
        }
    }
}
