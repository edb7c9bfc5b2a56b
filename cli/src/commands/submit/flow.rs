//! `submit -f job.toml`: the jobs of a file, all or none.

use std::path::Path;

use proto::v1::Job;

use super::{Args, announce, plan, settle};
use crate::{
    commands::{job::fetch, schedule, wait},
    connection::context::{self, Context},
    failure::Failure,
    submission::{job_file::Flow, send},
    view::{self, output::Format},
};

/// Submits what the file says, and waits if asked to.
pub async fn run(file: &Path, flow: Flow, args: Args, context: &Context) -> Result<u8, Failure> {
    if flow.schedule.is_some() {
        let unusable = [
            ("fetch", args.fetch.is_some()),
            ("wait", args.wait),
            ("follow", args.follow),
            ("request-id", args.request_id.is_some()),
        ];
        if let Some((option, _)) = unusable.into_iter().find(|(_, given)| *given) {
            return Err(Failure::usage(
                option,
                format!("{} sets a schedule, and submits no job now", file.display()),
            )
            .hint("leave the option out; `millgrid schedule run` starts a run at once"));
        }
        return schedule::set_from_file(flow, args.plan, context).await;
    }
    let jobs = &flow.jobs;
    let several = jobs.len() > 1;
    if several && args.follow {
        return Err(Failure::usage(
            "follow",
            format!("{} has {} jobs", file.display(), jobs.len()),
        )
        .hint("wait for them with `--wait`, and follow one with `millgrid logs -f`"));
    }
    if args.wait && jobs.len() > wait::MAX_JOBS {
        return Err(Failure::usage(
            "wait",
            format!("{} jobs, {} at most at once", jobs.len(), wait::MAX_JOBS),
        )
        .hint("submit without `--wait`, and `millgrid wait` for the last jobs of the flow"));
    }
    let grid = context.grid()?;
    if args.plan {
        return plan::show(flow, &grid, context).await;
    }
    let Flow {
        jobs,
        edges,
        positions,
        request_id,
        ..
    } = flow;
    let submitted = send::send_all(
        jobs,
        edges,
        args.request_id.clone().or(request_id),
        &grid,
        context,
    )
    .await?;
    let in_file_order = positions
        .iter()
        .map(|position| submitted.get(*position).cloned());
    let submitted: Vec<Job> = in_file_order
        .collect::<Option<_>>()
        .ok_or_else(|| Failure::local("jobs are missing"))?;
    if submitted.iter().any(|job| job.duplicate) {
        let ids: Vec<String> = submitted.iter().map(|job| job.id.to_string()).collect();
        context.note(&format!(
            "this request was accepted before, as job {}",
            ids.join(", ")
        ));
    }
    if let [job] = submitted.as_slice() {
        return settle(job, &args, context, &grid).await;
    }
    let for_programs = matches!(
        context.output.asked(),
        Some(Format::Json | Format::Jsonl | Format::Csv)
    );
    match context.output.asked() {
        Some(_) if for_programs && args.wait => {}
        Some(Format::Json | Format::Csv | Format::Table | Format::Wide) => {
            context.output.rows(
                &submitted
                    .iter()
                    .map(view::job::Job::from)
                    .collect::<Vec<_>>(),
            )?;
        }
        _ => submitted
            .iter()
            .try_for_each(|job| announce(job, context))?,
    }
    if !args.wait {
        return Ok(0);
    }
    let mut code = wait::run(
        wait::Args::for_all(submitted.iter().map(|job| job.id)),
        context,
    )
    .await?;
    if let Some(to) = &args.fetch {
        for Job { id, .. } in submitted {
            code = fetch::at_end(
                Some(&to.join(id.to_string())),
                &context::job(&grid, id).await?,
                code,
                context,
            )
            .await?;
        }
    }
    Ok(code)
}
