//! What operators set, and what submitters change of a job: from requests to commands.

use proto::internal::{
    CreateQueue, DeleteQueue, DrainWorker, Refusal, SetCordon, SetFairShare, SetHistory, SetJob, SetLicense, SetPool,
    SetQueue, SetQuota, call_response::Response, command::Command,
};
use proto::v1;

use crate::{calls::Asker, jobs::stamp, submission::duration_ms};

pub(crate) fn set_job(asker: &Asker, mut asked: v1::SetJobRequest) -> Result<Command, Refusal> {
    Ok(Command::SetJob(SetJob {
        request: stamp(asker, &mut asked, |asked| &mut asked.request_id),
        job_id: asked.job_id,
        priority: asked.priority,
        time_limit_ms: duration_ms(asked.time_limit.as_ref(), "time_limit")?,
        queue_time_limit_ms: duration_ms(asked.queue_time_limit.as_ref(), "queue_time_limit")?,
        total_time_limit_ms: duration_ms(asked.total_time_limit.as_ref(), "total_time_limit")?,
        max_running: asked.max_running,
        max_failures: asked.max_failures,
    }))
}

pub(crate) fn create_queue(asker: &Asker, mut asked: v1::CreateQueueRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::CreateQueue(CreateQueue { request, name: asked.name, settings: asked.settings })
}

pub(crate) fn set_queue(asker: &Asker, mut asked: v1::SetQueueRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::SetQueue(SetQueue { request, name: asked.name, settings: asked.settings })
}

pub(crate) fn delete_queue(asker: &Asker, mut asked: v1::DeleteQueueRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::DeleteQueue(DeleteQueue { request, name: asked.name })
}

pub(crate) fn set_quota(asker: &Asker, mut asked: v1::SetQuotaRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    let v1::SetQuotaRequest { queue, owner, settings, removed, .. } = asked;
    Command::SetQuota(SetQuota { request, queue, owner, settings, removed })
}

pub(crate) fn set_fair_share(asker: &Asker, mut asked: v1::SetFairShareRequest) -> Result<Command, Refusal> {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    let half_life_ms = duration_ms(asked.half_life.as_ref(), "half_life")?.unwrap_or_default();
    Ok(Command::SetFairShare(SetFairShare { request, half_life_ms }))
}

pub(crate) fn set_license(asker: &Asker, mut asked: v1::SetLicenseRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::SetLicense(SetLicense { request, name: asked.name, total: asked.total })
}

pub(crate) fn set_pool(asker: &Asker, mut asked: v1::SetPoolRequest) -> Result<Command, Refusal> {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    let v1::SetPoolRequest { name, settings, create, .. } = asked;
    let v1::PoolSettings { min, max, idle, boot, machine, groups, prices, backlog, labels, metrics, auto_idle } =
        settings.unwrap_or_default();
    let (idle_ms, boot_ms) = (duration_ms(idle.as_ref(), "idle")?, duration_ms(boot.as_ref(), "boot")?);
    Ok(Command::SetPool(SetPool {
        request,
        name,
        min,
        max,
        idle_ms,
        boot_ms,
        machine,
        create,
        removed: false,
        groups,
        prices,
        backlog_ms: duration_ms(backlog.as_ref(), "backlog")?,
        labels,
        metrics,
        auto_idle,
    }))
}

pub(crate) fn delete_pool(asker: &Asker, mut asked: v1::DeletePoolRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::SetPool(SetPool { request, name: asked.name, removed: true, ..SetPool::default() })
}

pub(crate) fn drain_worker(asker: &Asker, mut asked: v1::DrainWorkerRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::DrainWorker(DrainWorker { request, worker: asked.name, reason: asked.reason, session: 0 })
}

pub(crate) fn cordon_worker(asker: &Asker, mut asked: v1::CordonWorkerRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::SetCordon(SetCordon { request, worker: asked.name, cordoned: true, reason: asked.reason })
}

pub(crate) fn uncordon_worker(asker: &Asker, mut asked: v1::UncordonWorkerRequest) -> Command {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    Command::SetCordon(SetCordon { request, worker: asked.name, cordoned: false, reason: String::new() })
}

pub(crate) fn set_history(asker: &Asker, mut asked: v1::SetHistoryRequest) -> Result<Command, Refusal> {
    let request = stamp(asker, &mut asked, |asked| &mut asked.request_id);
    let keep_ms = duration_ms(asked.keep.as_ref(), "keep")?;
    Ok(Command::SetHistory(SetHistory { request, keep_ms, keep_jobs: asked.keep_jobs }))
}

/// The half-life as the API has it.
pub(crate) fn fair_share(half_life_ms: u64) -> Response {
    let (seconds, nanos) = ((half_life_ms / 1_000) as i64, (half_life_ms % 1_000) as i32 * 1_000_000);
    Response::FairShare(v1::FairShare { half_life: Some(prost_types::Duration { seconds, nanos }) })
}
