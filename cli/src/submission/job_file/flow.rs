//! The dependencies among a file's jobs, and their order of submission.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{DependencyCondition, submit_jobs_request::Edge};

use super::{
    document::Document,
    job::{After, Job},
};
use crate::{
    failure::Failure,
    grammar::{numbers::AfterExit, selector::JobRef, words},
    submission::options::Options,
};

/// Sorts the jobs topologically, otherwise keeping the file's order. Returns their indexes in the file, and the edges
/// by positions in the new order. Dependencies on existing jobs are added to each job's options.
pub fn order(document: Document<'_>, jobs: &mut [Job<'_>]) -> Result<(Vec<usize>, Vec<Edge>), Failure> {
    let mut ids = BTreeMap::new();
    for (number, job) in jobs.iter().enumerate() {
        if let Some(id) = job.id.filter(|id| ids.insert(*id, number).is_some()) {
            let (place, excerpt) = job.place.of(document, "id");
            return Err(Failure::usage("", format!("{place}: the job id `{id}` is used twice"))
                .hint("give each `[[job]]` an `id` of its own")
                .excerpt(excerpt));
        }
    }
    let mut waits: Vec<Vec<(usize, After<'_>)>> = Vec::with_capacity(jobs.len());
    for job in jobs.iter_mut() {
        let mut of_file = Vec::new();
        for after in std::mem::take(&mut job.after) {
            match (ids.get(after.job), after.job.parse()) {
                (Some(other), _) => of_file.push((*other, after)),
                (None, Ok(known)) => wait_for(&mut job.options, known, &after),
                (None, Err(_)) => {
                    let hint = match words::nearest(after.job, ids.keys().copied()) {
                        Some(near) => format!("did you mean `{near}`?"),
                        None => "name a job's `id`, or the number of one that was submitted before".to_owned(),
                    };
                    return Err(after.field.wrong(format!("no job of this file is called `{}`", after.job)).hint(hint));
                }
            }
        }
        waits.push(of_file);
    }
    let order = sorted(&waits)?;
    let mut position = vec![0; jobs.len()];
    order.iter().enumerate().for_each(|(at, job)| position[*job] = at as u32);
    let edges = waits.iter().enumerate().flat_map(|(job, waits)| waits.iter().map(move |wait| (job, wait)));
    let edge = |(job, (other, after)): (usize, &(usize, After<'_>))| Edge {
        from: position[*other],
        to: position[job],
        condition: after.condition.into(),
        exit_codes: after.exit_codes.clone(),
    };
    let edges = edges.map(edge).collect();
    Ok((order, edges))
}

/// A topological sort that always takes the first ready job in the file.
fn sorted(waits: &[Vec<(usize, After<'_>)>]) -> Result<Vec<usize>, Failure> {
    let mut left: Vec<usize> = waits.iter().map(Vec::len).collect();
    let mut followers = vec![Vec::new(); waits.len()];
    for (job, (other, _)) in waits.iter().enumerate().flat_map(|(job, waits)| waits.iter().map(move |wait| (job, wait)))
    {
        followers[*other].push(job);
    }
    let mut ready: BTreeSet<usize> = (0..waits.len()).filter(|job| left[*job] == 0).collect();
    let mut order = Vec::with_capacity(waits.len());
    while let Some(job) = ready.pop_first() {
        order.push(job);
        for follower in &followers[job] {
            left[*follower] -= 1;
            if left[*follower] == 0 {
                ready.insert(*follower);
            }
        }
    }
    match left.iter().position(|left| *left > 0) {
        None => Ok(order),
        Some(_) => Err(circle(waits, &left)),
    }
}

/// Names the jobs that wait for one another.
fn circle(waits: &[Vec<(usize, After<'_>)>], left: &[usize]) -> Failure {
    let next = |job: usize| waits[job].iter().find(|(other, _)| left[*other] > 0);
    let mut at = left.iter().position(|left| *left > 0).unwrap_or_default();
    // As many steps as there are jobs end inside the cycle, wherever they begin.
    for _ in 0..waits.len() {
        at = next(at).map_or(at, |(other, _)| *other);
    }
    let (begin, mut names) = (at, Vec::new());
    loop {
        let Some((other, after)) = next(at) else { return Failure::usage("", "jobs wait for one another") };
        names.push(format!("`{}`", after.job));
        at = *other;
        if at == begin {
            names.reverse();
            return after.field.wrong(format!("jobs that wait for one another never start: {}", names.join(", ")));
        }
    }
}

/// Adds a dependency, as `--after` and its variants do.
fn wait_for(options: &mut Options, job: JobRef, after: &After<'_>) {
    match after.condition {
        DependencyCondition::Any => options.after_any.push(job),
        DependencyCondition::Failure => options.after_failed.push(job),
        DependencyCondition::Element => options.after_element.push(job),
        DependencyCondition::ExitCode => options.after_exit.push(AfterExit { job, codes: after.exit_codes.clone() }),
        DependencyCondition::Success | DependencyCondition::Unspecified => options.after.push(job),
    }
}
