//! Turns operators' settings and submitters' changes of jobs into commands.

use proto::{
    internal::{
        CreateQueue, DeleteQueue, DrainWorker, Refusal, RevokeToken, SetCordon, SetFairShare,
        SetHistory, SetJob, SetLicense, SetPool, SetQueue, SetQuota, SetRevocation, SetRole,
        SetSecret, call_response::Response, command::Command,
    },
    v1,
};

use crate::{
    auth::access::subject_of,
    calls::CallOrigin,
    jobs::{stamps::stamp, submission::duration_ms},
};

/// Reads rows of `function(Request { fields }) => Command { fields };`, for requests that the rules alone check.
macro_rules! commands {
    ($($function:ident($asked:ident { $($field:ident),* }) => $command:ident { $($given:tt)* };)*) => {$(
        pub(crate) fn $function(origin: &CallOrigin, mut asked: v1::$asked) -> Command {
            let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
            let v1::$asked { $($field,)* .. } = asked;
            Command::$command($command { request, $($given)* })
        }
    )*};
}

commands! {
    create_queue(CreateQueueRequest { name, settings }) => CreateQueue { name, settings };
    set_queue(SetQueueRequest { name, settings }) => SetQueue { name, settings };
    delete_queue(DeleteQueueRequest { name }) => DeleteQueue { name };
    set_quota(SetQuotaRequest { queue, owner, settings, removed }) => SetQuota { queue, owner, settings, removed };
    set_license(SetLicenseRequest { name, total }) => SetLicense { name, total };
    delete_pool(DeletePoolRequest { name }) => SetPool { name, removed: true, ..SetPool::default() };
    drain_worker(DrainWorkerRequest { name, reason }) => DrainWorker { worker: name, reason, session: 0 };
    cordon_worker(CordonWorkerRequest { name, reason }) => SetCordon { worker: name, cordoned: true, reason };
    uncordon_worker(UncordonWorkerRequest { name }) => SetCordon { worker: name, cordoned: false, reason: String::new() };
    revoke_token(RevokeTokenRequest { id }) => RevokeToken { id };
    set_role(SetRoleRequest { binding, revoked }) => SetRole { binding, revoked };
    set_secret(SetSecretRequest { grant, revoked }) => SetSecret { grant, revoked };
    set_revocation(SetRevocationRequest { subject, lifted }) => SetRevocation { subject: subject_of(&subject), lifted };
}

pub(crate) fn set_job(
    origin: &CallOrigin,
    mut asked: v1::SetJobRequest,
) -> Result<Command, Refusal> {
    Ok(Command::SetJob(SetJob {
        request: stamp(origin, &mut asked, |asked| &mut asked.request_id),
        job_id: asked.job_id,
        priority: asked.priority,
        time_limit_ms: duration_ms(asked.time_limit.as_ref(), "time_limit")?,
        queue_time_limit_ms: duration_ms(asked.queue_time_limit.as_ref(), "queue_time_limit")?,
        total_time_limit_ms: duration_ms(asked.total_time_limit.as_ref(), "total_time_limit")?,
        max_running: asked.max_running,
        max_failures: asked.max_failures,
        max_cost_nanos: asked.max_cost_nanos,
    }))
}

pub(crate) fn set_fair_share(
    origin: &CallOrigin,
    mut asked: v1::SetFairShareRequest,
) -> Result<Command, Refusal> {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    let half_life_ms = duration_ms(asked.half_life.as_ref(), "half_life")?.unwrap_or_default();
    Ok(Command::SetFairShare(SetFairShare {
        request,
        half_life_ms,
    }))
}

pub(crate) fn set_pool(
    origin: &CallOrigin,
    mut asked: v1::SetPoolRequest,
) -> Result<Command, Refusal> {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    let settings = asked.settings.unwrap_or_default();

    let idle_ms = duration_ms(settings.idle.as_ref(), "idle")?;
    let boot_ms = duration_ms(settings.boot.as_ref(), "boot")?;
    let backlog_ms = duration_ms(settings.backlog.as_ref(), "backlog")?;

    Ok(Command::SetPool(SetPool {
        request,
        name: asked.name,
        create: asked.create,
        removed: false,
        min: settings.min,
        max: settings.max,
        shared_limit: settings.shared_limit,
        idle_ms,
        auto_idle: settings.auto_idle,
        boot_ms,
        backlog_ms,
        machine: settings.machine,
        groups: settings.groups,
        labels: settings.labels,
        metrics: settings.metrics,
        prices: settings.prices,
        auto_prices: settings.auto_prices,
        removed_prices: settings.removed_prices,
    }))
}

pub(crate) fn set_history(
    origin: &CallOrigin,
    mut asked: v1::SetHistoryRequest,
) -> Result<Command, Refusal> {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    let keep_ms = duration_ms(asked.keep.as_ref(), "keep")?;
    Ok(Command::SetHistory(SetHistory {
        request,
        keep_ms,
        keep_jobs: asked.keep_jobs,
    }))
}

/// The half-life as the API has it.
pub(crate) fn fair_share(half_life_ms: u64) -> Response {
    let seconds = (half_life_ms / 1_000) as i64;
    let nanos = (half_life_ms % 1_000) as i32 * 1_000_000;
    Response::FairShare(v1::FairShare {
        half_life: Some(prost_types::Duration { seconds, nanos }),
    })
}
