//! Workers' reports of their attempts: a report is proposed as it arrives, and acknowledged once it is applied.

use proto::{
    internal::{WorkerReport, command::Command},
    v1::{self, Acknowledged, acknowledged, coordinator_message::Message as ToWorker, report_item},
};
use scheduler::{Feature, Outcome, Rejection, Verdict};

use crate::{
    core::context::Context,
    jobs::{
        answers::{self, AnswerCache, TaskAnswer},
        reuse,
    },
    messages::CallId,
    raft::proposals::Waiter,
};

/// Proposes a report that arrived on the stream `call` of a session.
pub(super) fn propose(context: &mut Context, call: CallId, session: u64, mut report: v1::Report) {
    let answers = answers::take(&mut report);
    check_proofs(&mut report, context.state().rules_version());
    reuse::fit_report(context.state(), session, &mut report);
    let report = WorkerReport {
        session,
        report: Some(report),
    };
    context.propose_urgent(
        Command::WorkerReport(report),
        Waiter::Report { call, answers },
    );
}

/// A worker's report is decided. `cache` keeps the answers in it whose ends were accepted.
pub(crate) fn decided(
    context: &mut Context,
    cache: &mut AnswerCache,
    call: CallId,
    answers: Vec<TaskAnswer>,
    outcome: Result<Outcome, Rejection>,
) {
    // A rejection means that the session is over: its stream is told by the event that ended it.
    let Ok(Outcome::Reported {
        applied_sequence,
        gap,
        verdicts,
    }) = outcome
    else {
        return;
    };
    if !gap {
        cache.accept(answers, &verdicts);
    }
    let verdict = |(sequence, verdict): (u64, Verdict)| acknowledged::Verdict {
        sequence,
        outcome: verdict as i32,
    };
    let verdicts = verdicts.into_iter().map(verdict).collect();
    context.send_worker(
        call,
        ToWorker::Acknowledged(Acknowledged {
            sequence: applied_sequence,
            gap,
            verdicts,
        }),
    );
}

/// Clears log proofs and image digests that have the wrong length, and whatever the rules version doesn't know yet.
fn check_proofs(report: &mut v1::Report, rules: u32) {
    for item in &mut report.items {
        item.item.take_if(|item| {
            matches!(item, report_item::Item::Ready(_)) && rules < Feature::Gangs.since()
        });
        if let Some(report_item::Item::Ended(ended)) = &mut item.item {
            ended.agent_restarted &= rules >= Feature::TighterStops.since();
        }
        if let Some(report_item::Item::Ended(ended)) = &mut item.item
            && (rules < Feature::LogProofs.since()
                || ended.log_proof.len() != scheduler::limits::LOG_PROOF_BYTES)
        {
            ended.log_proof.clear();
        }
        if let Some(
            report_item::Item::Started(v1::Started { image_digest, .. })
            | report_item::Item::Ended(v1::Ended { image_digest, .. }),
        ) = &mut item.item
            && (rules < Feature::Images.since()
                || image_digest.len() != size_of::<proto::image::Digest>())
        {
            image_digest.clear();
        }
    }
}
