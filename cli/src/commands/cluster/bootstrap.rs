//! `millgrid cluster bootstrap` and `accept`: which coordinators are one grid.

use std::{collections::BTreeSet, time::Duration};

use cli_base::{connection::context::Context, failure::Failure};
use futures::future::join_all;
use proto::v1::{BootstrapRequest, GetMemberRequest, Member};
use serde::Serialize;

/// The time within which an existing cluster contacts a coordinator that it misses.
const DISCOVERY_DELAY: Duration = Duration::from_secs(3);

/// The time for which `accept` waits for an endpoint if another one has answered.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
struct BootstrapReport<'a> {
    cluster_id: &'a str,
    members: Vec<&'a str>,
}

/// Asks each coordinator for its identity, and sends the member list to all. Safe to repeat: a member that has the list
/// keeps it. A member of one grid is never made part of another.
pub async fn run(single: bool, context: &Context) -> Result<(), Failure> {
    let settings = context.config.settings()?;
    check_endpoint_count(settings.endpoints.len(), single)?;
    let timeout = context.globals.timeout.unwrap_or(client::DEFAULT_TIMEOUT);

    let mut members = members(&settings, timeout).await?;
    let are_all_new = members.iter().all(|member| member.cluster_id.is_empty());
    if single && are_all_new {
        tokio::time::sleep(DISCOVERY_DELAY).await;
        members = self::members(&settings, timeout).await?;
    }

    let cluster_id = cluster_of(&members)?.unwrap_or_else(client::request_id);
    let request = BootstrapRequest {
        cluster_id: cluster_id.clone(),
        members: members.clone(),
        single,
    };
    for url in &settings.endpoints {
        let coordinator = one(&settings, url, timeout)?;
        coordinator.cluster().bootstrap(request.clone()).await?;
    }

    // The bootstrap has succeeded even if the cluster id can't be saved locally.
    if let Err(failure) = remember(&settings, &cluster_id) {
        context.note(&failure.to_string());
    }

    let report = BootstrapReport {
        cluster_id: &cluster_id,
        members: names_of(&members),
    };
    context.output.one(&report, &cluster_id, || {
        let names = report.members.join(", ");
        format!("cluster {cluster_id}: {names}; bootstrapped, and a leader will be elected within seconds")
    })
}

/// Requires `--single` for one endpoint, and refuses it for several.
fn check_endpoint_count(count: usize, single: bool) -> Result<(), Failure> {
    if count == 1 && !single {
        let hint = "list all coordinators, as in `--endpoint https://c1:7070,https://c2:7070,...`; for a grid of one, \
                    pass `--single`";
        return Err(Failure::usage("endpoint", "only one endpoint is given").hint(hint));
    }
    if count > 1 && single {
        let message = format!("{count} endpoints are given");
        return Err(Failure::usage("single", message).hint("leave `--single` out"));
    }
    Ok(())
}

/// Forgets which cluster was behind these endpoints, in favour of the one that is there now.
pub async fn accept(context: &Context) -> Result<(), Failure> {
    let settings = context.config.settings()?;
    let timeout = context.globals.timeout.unwrap_or(client::DEFAULT_TIMEOUT);
    let mut members = answering(&settings, timeout, context).await?;
    // Right after a recovery, the other coordinators have empty disks and have yet to join.
    if members.iter().any(|member| !member.cluster_id.is_empty()) {
        members.retain(|member| !member.cluster_id.is_empty());
    }
    let said = |member: &Member| match member.cluster_id.as_str() {
        "" => format!("`{}` is in none", member.name),
        id => format!("`{}` is in {id}", member.name),
    };
    let clusters: BTreeSet<&str> = members
        .iter()
        .map(|member| member.cluster_id.as_str())
        .collect();
    let (Some(cluster_id), 1) = (clusters.first().filter(|id| !id.is_empty()), clusters.len())
    else {
        let said: Vec<String> = members.iter().map(said).collect();
        return Err(Failure::conflict(format!("the coordinators are not in one cluster: {}", said.join(", "))).hint(
            "start the coordinators of the right cluster and stop the others; `millgrid doctor` checks each one",
        ));
    };
    remember(&settings, cluster_id)?;
    let names = members.iter().map(|member| member.name.as_str()).collect();
    let done = BootstrapReport {
        cluster_id,
        members: names,
    };
    context.output.one(&done, cluster_id, || {
        format!("cluster {cluster_id}: {}", done.members.join(", "))
    })
}

/// The cluster id of an earlier bootstrap with the same members; an error if a member belongs to another grid.
fn cluster_of(members: &[Member]) -> Result<Option<String>, Failure> {
    refuse_duplicates(members)?;
    refuse_lost_disks(members)?;

    let mut known_id: Option<&str> = None;
    for member in members {
        if member.cluster_id.is_empty() {
            continue;
        }

        // An older release doesn't say who its members are.
        let has_same_members =
            member.members.is_empty() || ids_of(&member.members) == ids_of(members);
        let has_same_id = known_id.is_none_or(|id| id == member.cluster_id);
        if !has_same_members || !has_same_id {
            return Err(belongs_to_another_cluster(member));
        }
        known_id = Some(member.cluster_id.as_str());
    }
    Ok(known_id.map(str::to_owned))
}

fn refuse_duplicates(members: &[Member]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for name in names_of(members) {
        if !seen.insert(name) {
            let message = format!("two endpoints lead to the member `{name}`");
            let hint = "list each coordinator once, with its own address";
            return Err(Failure::usage("endpoint", message).hint(hint));
        }
    }
    Ok(())
}

/// Refuses a coordinator that only looks new, because it has lost the disk with which it was a member.
fn refuse_lost_disks(members: &[Member]) -> Result<(), Failure> {
    let Some(lost) = members
        .iter()
        .find(|member| !member.lost_cluster_id.is_empty())
    else {
        return Ok(());
    };

    let message = format!(
        "`{}` has an empty disk, but `{}` still lists its previous disk as a member of cluster {}",
        lost.name, lost.lost_cluster_member, lost.lost_cluster_id
    );
    let hint = "let it rejoin by itself; if most disks are lost for good, run `millgrid-coordinator recover`";
    Err(Failure::conflict(message).hint(hint))
}

fn belongs_to_another_cluster(member: &Member) -> Failure {
    let message = format!(
        "`{}` belongs to cluster {} already, whose members are {}, with other disks than these",
        member.name,
        member.cluster_id,
        names_of(&member.members).join(", ")
    );
    Failure::conflict(message).hint("nothing was changed; see `millgrid cluster status`")
}

fn ids_of(members: &[Member]) -> BTreeSet<u64> {
    members.iter().map(|member| member.id).collect()
}

fn names_of(members: &[Member]) -> Vec<&str> {
    members.iter().map(|member| member.name.as_str()).collect()
}

fn remember(settings: &client::Settings, cluster_id: &str) -> Result<(), Failure> {
    client::accept_cluster(settings, cluster_id).map_err(|error| {
        Failure::local(format!("can't save the cluster id: {error}"))
            .hint("check that your home directory is writable")
    })
}

async fn members(settings: &client::Settings, timeout: Duration) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    for url in &settings.endpoints {
        members.push(
            one(settings, url, timeout)?
                .cluster()
                .member(GetMemberRequest {})
                .await?,
        );
    }
    Ok(members)
}

/// The coordinators that answer; an error if none does within `timeout`.
async fn answering(
    settings: &client::Settings,
    timeout: Duration,
    context: &Context,
) -> Result<Vec<Member>, Failure> {
    let any = client::Settings {
        timeout,
        known_clusters: None,
        ..settings.clone()
    };
    let first = client::Grid::connect(any)?
        .cluster()
        .member(GetMemberRequest {})
        .await?;
    let get_member = async |url: &str| -> Result<Member, Failure> {
        Ok(one(settings, url, timeout.min(ACCEPT_TIMEOUT))?
            .cluster()
            .member(GetMemberRequest {})
            .await?)
    };
    let answers = join_all(settings.endpoints.iter().map(|url| get_member(url))).await;
    let mut members = Vec::new();
    for (url, answer) in settings.endpoints.iter().zip(answers) {
        match answer {
            Ok(member) => members.push(member),
            Err(failure) => context.note(&format!("skipping {url}: {failure}")),
        }
    }
    Ok(if members.is_empty() {
        vec![first]
    } else {
        members
    })
}

/// A client for a single coordinator, which skips the check of the known cluster: these calls are never relayed.
fn one(settings: &client::Settings, url: &str, timeout: Duration) -> Result<client::Grid, Failure> {
    let endpoints = vec![url.to_owned()];
    let settings = client::Settings {
        endpoints,
        timeout,
        known_clusters: None,
        ..settings.clone()
    };
    Ok(client::Grid::connect(settings)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, cluster_id: &str, members: &[u64]) -> Member {
        let known = |id: &u64| Member {
            id: *id,
            name: format!("c{}", id % 10),
            ..Member::default()
        };
        let members = members.iter().map(known).collect();
        Member {
            cluster_id: cluster_id.to_owned(),
            members,
            ..known(&id)
        }
    }

    fn check(members: &[Member], expected: Result<Option<&str>, &str>) {
        match (cluster_of(members), expected) {
            (Ok(found), Ok(expected)) => assert_eq!(found.as_deref(), expected),
            (Err(failure), Err(part)) => assert!(failure.to_string().contains(part), "{failure}"),
            (found, expected) => panic!("{found:?} instead of {expected:?}"),
        }
    }

    #[test]
    fn a_member_of_a_grid_never_becomes_one_of_another() {
        check(
            &[member(1, "", &[]), member(2, "", &[]), member(3, "", &[])],
            Ok(None),
        );
        // A bootstrap that was cut short goes on.
        check(
            &[member(1, "x", &[1, 2]), member(2, "", &[])],
            Ok(Some("x")),
        );
        check(&[member(1, "x", &[]), member(2, "", &[])], Ok(Some("x")));
        // The first member has a new disk, and the second still knows the old disk.
        check(
            &[
                member(11, "", &[]),
                member(2, "x", &[1, 2, 3]),
                member(3, "x", &[1, 2, 3]),
            ],
            Err("already"),
        );
        check(&[member(1, "x", &[]), member(2, "y", &[])], Err("already"));
        let lost = Member {
            lost_cluster_id: "x".to_owned(),
            ..member(1, "", &[])
        };
        check(&[lost, member(2, "", &[])], Err("empty disk"));
        check(
            &[member(1, "", &[]), member(11, "", &[])],
            Err("two endpoints"),
        );
    }
}
