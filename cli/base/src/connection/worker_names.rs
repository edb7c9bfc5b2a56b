//! Finds workers by their host names.
//!
//! A worker that joins with a token is named after its host and its key, as in `w1-3f9a0c5e71b2d8640a17`. Commands accept
//! `w1` for it, unless that could mean several workers.

use proto::{
    constraint::WORKER_LABEL,
    v1::{Constraint, Worker, WorkerState},
};
use tonic::Code;

use crate::failure::Failure;

/// The hexadecimal digits of its key that a coordinator appends to the name of a worker that joins with a token.
const KEY_DIGITS: usize = 20;
/// The workers that are named when a host name is ambiguous.
const SHOWN_WORKERS: usize = 5;

/// Applies [`full_name`] to each name. The grid is asked only if there is one.
pub async fn resolve(grid: &client::Grid, names: &[String]) -> Result<Vec<String>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }

    let workers = visible_workers(grid).await?;
    names.iter().map(|name| full_name(&workers, name)).collect()
}

/// Replaces the host names in constraints on `millgrid/worker` by their workers' names.
pub async fn resolve_constraints(
    grid: &client::Grid,
    constraints: Vec<&mut Constraint>,
) -> Result<(), Failure> {
    let names: Vec<&mut String> = constraints
        .into_iter()
        .filter(|constraint| constraint.label == WORKER_LABEL && constraint.or_labels.is_empty())
        .flat_map(|constraint| &mut constraint.values)
        .collect();
    if names.is_empty() {
        return Ok(());
    }

    let workers = visible_workers(grid).await?;
    for name in names {
        *name = full_name(&workers, name)?;
    }
    Ok(())
}

/// The name of the worker that has this name, or else of the only one on this host. A name that means no worker is
/// returned as it is, because that worker may join later.
pub fn full_name(workers: &[Worker], name: &str) -> Result<String, Failure> {
    if workers.iter().any(|worker| worker.name == name) {
        return Ok(name.to_owned());
    }

    // A host that was set up again has a new worker, and its old one is still listed.
    let (lost, present): (Vec<&Worker>, Vec<&Worker>) = workers
        .iter()
        .filter(|worker| is_on_host(&worker.name, name))
        .partition(|worker| worker.state() == WorkerState::Lost);
    let meant = if present.is_empty() { lost } else { present };

    let on_host: Vec<&str> = meant.iter().map(|worker| worker.name.as_str()).collect();
    match on_host.as_slice() {
        [] => Ok(name.to_owned()),
        [only] => Ok((*only).to_owned()),
        several => Err(ambiguous(name, several)),
    }
}

/// All workers, or none for a caller that may not list them, such as a task.
async fn visible_workers(grid: &client::Grid) -> Result<Vec<Worker>, Failure> {
    match grid.workers().all_with_lost().await {
        Ok(workers) => Ok(workers),
        Err(error) if error.code() == Code::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

/// Whether a worker's name consists of this host name, with or without a domain, and a key.
fn is_on_host(worker_name: &str, host: &str) -> bool {
    let Some((full_host, key)) = worker_name.rsplit_once('-') else {
        return false;
    };

    let is_key = key.len() == KEY_DIGITS && key.bytes().all(|byte| byte.is_ascii_hexdigit());
    let short_host = full_host.split('.').next().unwrap_or_default();
    is_key && (host == full_host || host == short_host)
}

fn ambiguous(host: &str, names: &[&str]) -> Failure {
    let shown = names[..names.len().min(SHOWN_WORKERS)].join(", ");
    let more = if names.len() > SHOWN_WORKERS {
        " and more"
    } else {
        ""
    };

    let message = format!("several workers have the host name `{host}`: {shown}{more}");
    Failure::usage("", message)
        .hint("give the worker's full name, as `millgrid worker ls` shows it")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 7] = [
        "w1-3f9a0c5e71b2d8640a17",
        "w1-gpu-00000000000000000001",
        "w2.lab.example-00000000000000000002",
        "w3",
        "w3-00000000000000000003",
        "twin-00000000000000000004",
        "twin-00000000000000000005",
    ];

    fn find(name: &str) -> Result<String, Failure> {
        let workers = NAMES.map(|name| Worker {
            name: name.to_owned(),
            ..Worker::default()
        });
        full_name(&workers, name)
    }

    #[test]
    fn a_host_name_means_its_only_worker() {
        for (name, expected) in [
            ("w1", NAMES[0]),
            (NAMES[0], NAMES[0]),
            ("w1-gpu", NAMES[1]),
            ("w2", NAMES[2]),
            ("w2.lab.example", NAMES[2]),
            ("w3", "w3"),
            ("w", "w"),
            ("absent", "absent"),
        ] {
            assert_eq!(find(name).unwrap(), expected, "{name}");
        }
    }

    #[test]
    fn a_host_name_of_several_workers_is_refused() {
        let message = find("twin").unwrap_err().to_string();

        assert!(message.contains(NAMES[5]), "{message}");
        assert!(message.contains(NAMES[6]), "{message}");
    }
}
