//! Workers that are lost, and workers that couldn't rejoin after some hours off.

use cli_base::view::{
    finding::Finding,
    worker::{TOKEN_ADVICE, Worker},
};
use proto::v1::WorkerState;

/// The most workers that a finding names.
const NAMED_WORKERS: usize = 3;

pub(super) async fn findings(grid: &client::Grid) -> impl Iterator<Item = Finding> + use<> {
    let workers = grid.workers().all_with_lost().await.unwrap_or_default();

    let mut lost = Vec::new();
    let mut expiring = Vec::new();
    for worker in &workers {
        if worker.state() == WorkerState::Lost {
            lost.push(format!("{} ({})", worker.name, worker.reason));
        }
        if let Some(remark) = Worker::from(worker).token_remark() {
            expiring.push(format!("{} ({remark})", worker.name));
        }
    }

    let advice =
        "check those machines and their workers' logs; uncordon a cordoned one that won't return";
    let lost = finding("lost workers", &lost, advice);
    lost.into_iter()
        .chain(finding("worker tokens", &expiring, TOKEN_ADVICE))
}

fn finding(name: &str, workers: &[String], advice: &str) -> Option<Finding> {
    if workers.is_empty() {
        return None;
    }

    let (named, others) = workers.split_at(workers.len().min(NAMED_WORKERS));
    let detail = match others.len() {
        0 => named.join(", "),
        count => format!("{} and {count} more", named.join(", ")),
    };
    Some(Finding::doubtful(name, detail, advice))
}
