//! The last steps of a submit: resolving references to earlier jobs, uploading files, and sending the jobs.

use std::{
    collections::{BTreeMap, btree_map},
    io::IsTerminal,
};

use proto::v1::{
    Dependency, Job, JobSpec, PlanJobsRequest, SubmitJobRequest, SubmitJobsRequest,
    plan_jobs_response::JobPlan, submit_jobs_request::Edge,
};

use super::{archive::Archives, build::PreparedJob, costs, placeholders, planning, upload};
use crate::{connection::context, failure::Failure, grammar::selector::JobRef, local::user_state};

/// Submits one job.
pub async fn send(
    mut built: PreparedJob,
    request_id: Option<String>,
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Job, Failure> {
    let may_repeat = request_id.is_some();
    let request_id = named(request_id)?;
    let archives = complete(std::slice::from_mut(&mut built), grid, context).await?;
    note_lost_files(std::slice::from_ref(&built.spec), context);
    // A repeated request is answered even if the same job would now be refused.
    if archives.are_large() && !may_repeat {
        grid.jobs()
            .plan(PlanJobsRequest {
                specs: vec![built.spec.clone()],
                edges: Vec::new(),
            })
            .await?;
    }
    archives.upload(grid, context).await?;
    upload::upload(grid, built.chunks).await?;
    let job = grid
        .jobs()
        .submit(SubmitJobRequest {
            request_id,
            spec: Some(built.spec.into()),
        })
        .await?;
    costs::warn_of_budgets(&job.budget_warnings, context);
    Ok(job)
}

/// Submits several jobs, all or none; in the order in which they are given.
pub async fn send_all(
    jobs: Vec<PreparedJob>,
    edges: Vec<Edge>,
    request_id: Option<String>,
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Vec<Job>, Failure> {
    let request_id = named(request_id)?;
    let specs = store(jobs, grid, context).await?;
    note_lost_files(&specs, context);
    let jobs = grid
        .jobs()
        .submit_all(SubmitJobsRequest {
            request_id,
            specs,
            edges,
        })
        .await?
        .jobs;
    costs::warn_of_budgets(jobs.iter().flat_map(|job| &job.budget_warnings), context);
    Ok(jobs)
}

/// Uploads the rows, files and archives of jobs, and returns the specs that refer to them.
pub async fn store(
    mut jobs: Vec<PreparedJob>,
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Vec<JobSpec>, Failure> {
    complete(&mut jobs, grid, context)
        .await?
        .upload(grid, context)
        .await?;
    let mut specs = Vec::with_capacity(jobs.len());
    for PreparedJob { spec, chunks, .. } in jobs {
        upload::upload(grid, chunks).await?;
        specs.push(unmarked(spec));
    }
    Ok(specs)
}

/// Like [`store`], for a dry run: nothing is uploaded.
pub async fn unstored(
    mut jobs: Vec<PreparedJob>,
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Vec<JobSpec>, Failure> {
    complete(&mut jobs, grid, context)
        .await?
        .plan(grid, context)
        .await?;
    Ok(jobs.into_iter().map(|built| unmarked(built.spec)).collect())
}

fn unmarked(mut spec: JobSpec) -> JobSpec {
    spec.labels.remove(placeholders::SCHEDULE_LABEL);
    spec
}

/// A dry run of [`send_all`], which uploads nothing. It fails where that would, but a job that fits no pool has a plan
/// that says so.
pub async fn plan(
    jobs: &mut [PreparedJob],
    edges: &[Edge],
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Vec<JobPlan>, Failure> {
    let archives = complete(jobs, grid, context).await?;
    let specs: Vec<&JobSpec> = jobs.iter().map(|built| &built.spec).collect();
    let plans = planning::plans(&specs, edges, grid, context).await?;
    archives.plan(grid, context).await?;
    costs::warn_of_budgets(plans.iter().flat_map(|plan| &plan.budget_warnings), context);
    Ok(plans)
}

/// Resolves the Slurm options of a job that depend on the grid: partitions, nodes, `--exclusive` and `singleton`.
pub async fn place(built: &mut PreparedJob, context: &context::Context) -> Result<(), Failure> {
    if let Some(placement) = built.placement.take() {
        built
            .notes
            .extend(placement.resolve(&mut built.spec, &context.grid()?).await?);
    }
    Ok(())
}

/// Tells a person who ships a project without outputs that its files will be lost: for every array, else once a day.
fn note_lost_files(specs: &[JobSpec], context: &context::Context) {
    let loses = specs.iter().all(|spec| spec.outputs.is_empty())
        && specs.iter().any(|spec| spec.project().is_some());
    let is_array = specs.iter().any(|spec| spec.array.is_some());
    if loses && std::io::stderr().is_terminal() && (is_array || user_state::is_due("outputs")) {
        context.done("files that a task writes are deleted when it ends; keep them with e.g. `--out results/`");
    }
}

fn named(request_id: Option<String>) -> Result<String, Failure> {
    match request_id.as_deref() {
        Some("") => {
            Err(Failure::usage("request-id", "it is empty")
                .hint("leave it out to get a random one"))
        }
        _ => Ok(request_id.unwrap_or_else(client::request_id)),
    }
}

/// Fills in the number of the caller's newest job, what is reused from earlier jobs, and the hashes of archives.
async fn complete(
    jobs: &mut [PreparedJob],
    grid: &client::Grid,
    context: &context::Context,
) -> Result<Archives, Failure> {
    if jobs.iter().any(|built| built.spec.max_cost_nanos > 0) {
        costs::warn_without_prices("`--max-cost`", grid, context).await;
    }
    let mut last = None;
    let mut specs = BTreeMap::new();
    for built in jobs.iter_mut() {
        for dependency in std::mem::take(&mut built.after_last) {
            let job_id = match last {
                Some(id) => id,
                None => *last.insert(context::job_id(grid, JobRef::Last).await?),
            };
            built.spec.after.push(Dependency {
                job_id,
                ..dependency
            });
        }
        let former = std::mem::take(&mut built.former);
        for job in former
            .rows
            .iter()
            .chain(&former.environment)
            .chain(former.files.iter().map(|(job, _)| job))
        {
            if let btree_map::Entry::Vacant(missing) = specs.entry(*job) {
                missing.insert(context::readable_spec(grid, *job).await?);
            }
        }
        take_over(&mut built.spec, &former, &specs)?;
    }
    Archives::pack(
        jobs.iter_mut()
            .map(|built| (&mut built.spec, std::mem::take(&mut built.sources))),
        context,
    )
}

/// Copies references to rows and files of earlier jobs into `spec`.
fn take_over(
    spec: &mut JobSpec,
    former: &super::build::Former,
    specs: &BTreeMap<u64, JobSpec>,
) -> Result<(), Failure> {
    if let Some(job) = former.rows {
        let array = specs
            .get(&job)
            .and_then(|spec| spec.array.clone())
            .filter(|array| array.rows.is_some());
        let array = array.ok_or_else(|| {
            Failure::usage("", format!("job {job} has no rows to reuse"))
                .hint("name a file with the rows instead")
        })?;
        let names = array
            .rows
            .as_ref()
            .map(|rows| rows.placeholders.clone())
            .unwrap_or_default();
        placeholders::check(spec, &names)?;
        spec.array = Some(array);
    }
    if let Some(job) = former.environment {
        let environment = specs
            .get(&job)
            .and_then(|spec| spec.python_environment.clone());
        spec.python_environment = Some(environment.ok_or_else(|| {
            Failure::usage("", format!("job {job} has no Python environment"))
                .hint("name a requirements file instead")
        })?);
    }
    for (job, path) in &former.files {
        if let Some(archive) = specs
            .get(job)
            .and_then(|spec| spec.archives.iter().find(|one| one.path == *path))
        {
            spec.archives.push(archive.clone());
            continue;
        }
        let file = specs
            .get(job)
            .and_then(|spec| spec.files.iter().find(|file| file.path == *path));
        let file = file.ok_or_else(|| {
            Failure::usage("", format!("no file `{path}` was uploaded with job {job}"))
                .hint("name a local file or an object on S3 instead")
        })?;
        spec.files.push(file.clone());
    }
    Ok(())
}
