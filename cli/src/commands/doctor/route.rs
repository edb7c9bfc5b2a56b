//! Checks of the route to the coordinators: a load balancer, and middleboxes that drop idle connections.

use std::{collections::BTreeSet, time::Duration};

use cli_base::{connection::context::Context, view::finding::Finding};
use futures::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{CALL_TIMEOUT, get_member, host_of};

/// Connections to a load balancer. By chance they miss one of three coordinators once in 5,000 runs.
const PROBES: usize = 24;
/// The longest silence on a connection to the grid: workers send a keep-alive every 3 s, and clients every 2 s. A coordinator
/// waits 5 s for a handshake.
const HEARTBEAT_GAP: Duration = Duration::from_secs(3);

/// The check of which coordinators an endpoint leads to; `None` if it is a coordinator's own address.
pub async fn balancer(settings: &client::Settings, endpoint: &str) -> Option<Finding> {
    let first = get_member(settings, endpoint)
        .await
        .ok()
        .filter(|member| host_of(&member.address) != host_of(endpoint))?;
    let name = "load balancer";
    let mut reached = BTreeSet::from([first.name]);
    for _ in 0..PROBES {
        if reached.len() >= first.members.len() {
            break;
        }
        let problem = match get_member(settings, endpoint).await {
            Ok(member) if member.cluster_id == first.cluster_id => {
                reached.insert(member.name);
                continue;
            }
            Ok(member) => format!(
                "{endpoint} also leads to {}, which belongs to another grid",
                member.name
            ),
            Err(error) => format!("some connections to {endpoint} fail: {error}"),
        };
        return Some(Finding::wrong(
            name,
            problem,
            "check its targets; its health check must be /readyz",
        ));
    }
    let all = first.members.len();
    let reached = Vec::from_iter(reached);
    let detail = format!(
        "{endpoint} leads to {} of {all} coordinators: {}",
        reached.len(),
        reached.join(", ")
    );
    let advice = "this is fine for a tunnel; otherwise check its targets' health, and enable cross-zone balancing";
    Some(if reached.len() < all {
        Finding::doubtful(name, detail, advice)
    } else {
        Finding::good(name, detail)
    })
}

/// Whether connections outlast the silence between two keep-alives; `None` if none can be made.
pub async fn idle(context: &Context) -> Option<Finding> {
    let urls = context
        .config
        .endpoints
        .iter()
        .filter(|endpoint| !endpoint.starts_with(cli_base::connection::tunnel::SCHEME));
    let tries = urls.map(|endpoint| async move { Some((lasts(endpoint).await?, endpoint)) });
    let (lasted, endpoint) = join_all(tries).await.into_iter().flatten().min()?;
    let name = "keep-alive";
    let silence = format!("the {} s between two keep-alives", HEARTBEAT_GAP.as_secs());
    if lasted {
        return Some(Finding::good(
            name,
            format!("idle connections outlast {silence}"),
        ));
    }
    let advice =
        "raise the idle timeout of the load balancer, proxy or firewall on the way to 60 s or more";
    Some(Finding::doubtful(
        name,
        format!("an idle connection to {endpoint} is dropped within {silence}"),
        advice,
    ))
}

async fn lasts(endpoint: &str) -> Option<bool> {
    let mut connection = timeout(CALL_TIMEOUT, TcpStream::connect(host_of(endpoint)?))
        .await
        .ok()?
        .ok()?;
    if timeout(HEARTBEAT_GAP, connection.read(&mut [0]))
        .await
        .is_ok()
    {
        return Some(false);
    }
    // A balancer may forget a connection without a word: the next packet then gets a reset, or no answer.
    Some(
        connection.shutdown().await.is_ok()
            && matches!(
                timeout(CALL_TIMEOUT, connection.read(&mut [0])).await,
                Ok(Ok(_))
            ),
    )
}
