//! `millgrid doctor`

mod absences;
mod aws;
mod backups;
mod disks;
pub mod expiries;
mod pauses;
mod proxy;
mod route;
mod store;
mod workers;

use std::{
    net::SocketAddr,
    time::{Duration, SystemTime},
};

use cli_base::{
    connection::{context::Context, s3::Location},
    failure::Failure,
    grammar::duration,
    view::{
        cluster::Destination,
        finding::{Finding, Judgement},
        times::{self, certificate_remark, moment},
    },
};
use futures::future::join_all;
use millgrid_config::release;
use proto::v1::{
    ClusterStatus, GetCallerRequest, GetClusterStatusRequest, GetMemberRequest, Member,
};
use tokio::{
    net::{TcpStream, lookup_host},
    time::{Instant, timeout},
};
use tonic::{Code, transport::Uri};

/// The timeout of each call to one coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A larger clock skew is reported: certificates and the times of jobs depend on the clock.
const CLOCK_SKEW_THRESHOLD: Duration = Duration::from_secs(5);
/// A higher latency to a coordinator is reported.
const LATENCY_THRESHOLD: Duration = Duration::from_millis(200);
/// The next step when a quorum is lost.
const RECOVERY_HINT: &str = "start the coordinators that are down, and check their peer ports; if they exit with code 75, \
                       their logs say what to do; if most disks are lost for good, \
                       run `millgrid-coordinator recover` on a coordinator that still has its disk";

/// Optional checks.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:\n  millgrid doctor\n  millgrid doctor --s3 s3://lab/jobs/")]
pub struct Args {
    /// Also try the S3 requests of jobs below this prefix, from here and with a tiny job on up to 16 workers
    #[arg(long, value_name = "s3://BUCKET/PREFIX/")]
    s3: Option<String>,
}

/// Looks at everything between this machine and a working grid, and says what to do. Ends with 1 if something is wrong.
pub async fn run(args: Args, context: &Context) -> Result<u8, Failure> {
    let prefix = args.s3.map(|text| {
        let wrong = || {
            Failure::usage("s3", format!("`{text}` isn't on S3"))
                .hint("write `s3://bucket/prefix/`")
        };
        if text.contains('{') {
            let failure = Failure::usage("s3", format!("`{text}` has a placeholder"));
            return Err(failure.hint("name the part of the prefix that comes before it"));
        }
        Location::parse(&text)?.ok_or_else(wrong)
    });
    let prefix = prefix.transpose()?;
    // Setting up the AWS clients blocks this task, which would count as a coordinator's latency.
    let in_turn = async {
        (
            findings(context).await,
            aws::findings(context, prefix).await,
        )
    };
    let ((findings, aws), idle) = tokio::join!(in_turn, route::idle(context));
    let findings: Vec<Finding> = findings?
        .into_iter()
        .chain(idle)
        .chain(disks::local())
        .chain(aws)
        .collect();
    let is_wrong = findings
        .iter()
        .any(|finding| finding.judgement == Judgement::Wrong);
    context.output.rows(&findings)?;
    Ok(u8::from(is_wrong))
}

/// The findings about the grid and the connection to it, without those about AWS.
pub async fn findings(context: &Context) -> Result<Vec<Finding>, Failure> {
    let mut findings = Vec::new();
    match context.config.settings() {
        Ok(settings) => {
            findings.push(certificate(&settings));
            findings.extend(expiries::root(&settings.ca_pem));
            let mut answers = 0;
            let mut all_down = true;
            for endpoint in &settings.endpoints {
                let finding = proxy::by_any_route(&settings, endpoint, &mut all_down).await;
                let has_answered = finding.judgement != Judgement::Wrong;
                findings.push(finding);
                if has_answered {
                    answers += 1;
                    findings.extend(route::balancer(&settings, endpoint).await);
                }
            }
            if answers > 0 {
                findings.extend(grid(context).await?);
            } else if all_down {
                let advice = "start them; if they exit with code 75, their logs say what to do; \
                              if all their disks are lost, run `millgrid-coordinator restore --from latest`";
                findings.push(Finding::wrong(
                    "coordinators",
                    "none can be reached",
                    advice,
                ));
            }
        }
        Err(failure) => findings.push(Finding::wrong(
            "configuration",
            failure.to_string(),
            failure.hint_text(),
        )),
    }
    Ok(findings)
}

fn certificate(settings: &client::Settings) -> Finding {
    let name = "your certificate";
    let Some(validity) = client::certificate_validity(&settings.cert_pem) else {
        return Finding::wrong(name, "it can't be read", "run `millgrid login` again");
    };
    let now = SystemTime::now();
    let until = times::date(validity.end);
    if validity.end <= now {
        return Finding::wrong(
            name,
            format!("it expired on {until}"),
            "get a new one with `millgrid login`",
        );
    }
    if validity.start > now {
        let begins = times::date(validity.start);
        return Finding::wrong(
            name,
            format!("it isn't valid before {begins}"),
            "set this machine's clock",
        );
    }
    Finding::good(name, format!("valid until {until}"))
}

/// Whether one coordinator, or the load balancer before them, can be reached and answers this caller. Clears
/// `all_down` if it accepts a connection.
async fn coordinator(settings: &client::Settings, endpoint: &str, all_down: &mut bool) -> Finding {
    let Some(host) = host_of(endpoint) else {
        return Finding::wrong(endpoint, "not a valid URL", "write https://HOST:7070");
    };
    let began = Instant::now();
    let addresses = match timeout(CALL_TIMEOUT, lookup_host(host)).await {
        Ok(Ok(found)) => found.collect::<Vec<_>>(),
        Ok(Err(error)) => {
            return Finding::wrong(
                endpoint,
                format!("no address: {error}"),
                "check this machine's DNS",
            );
        }
        Err(_) => {
            return Finding::wrong(endpoint, "DNS doesn't answer", "check this machine's DNS");
        }
    };
    let looked_up = began.elapsed();

    let advice =
        "is it running? check its machine, the security groups and the load balancer's targets";
    let reached = match reach(&addresses).await {
        Ok(reached) => reached,
        Err(problems) => return Finding::wrong(endpoint, problems.join("; "), advice),
    };
    *all_down = false;

    let asked = SystemTime::now();
    let finding = match get_member(settings, endpoint).await {
        Ok(member) => judge(endpoint, &member, asked, looked_up + reached.latency),
        Err(error) => Finding::wrong(endpoint, error.to_string(), error.hint()),
    };
    if finding.judgement == Judgement::Good && !reached.problems.is_empty() {
        let detail = format!("it answers, but not at {}", reached.problems.join("; "));
        return Finding::doubtful(endpoint, detail, advice);
    }
    finding
}

/// A name of which at least one address accepts connections.
struct Reached {
    /// The time of the quickest connection.
    latency: Duration,
    /// The addresses that fail, with their errors. A whole family that fails is left out: `localhost` has an IPv6 address
    /// whether or not a server listens there.
    problems: Vec<String>,
}

/// Connects to all addresses of a name. Fails, with each one's error, only if none accepts.
async fn reach(addresses: &[SocketAddr]) -> Result<Reached, Vec<String>> {
    let results = join_all(addresses.iter().copied().map(connect)).await;

    let mut open = Vec::new();
    let mut failed = Vec::new();
    for (address, result) in addresses.iter().zip(results) {
        match result {
            Ok(latency) => open.push((address, latency)),
            Err(why) => failed.push((address, format!("{address}: {why}"))),
        }
    }

    let Some(latency) = open.iter().map(|(_, latency)| *latency).min() else {
        return Err(failed.into_iter().map(|(_, problem)| problem).collect());
    };
    failed.retain(|(address, _)| {
        open.iter()
            .any(|(other, _)| other.is_ipv4() == address.is_ipv4())
    });
    let problems = failed.into_iter().map(|(_, problem)| problem).collect();
    Ok(Reached { latency, problems })
}

/// The time that a TCP connection takes, or why there is none.
async fn connect(address: SocketAddr) -> Result<Duration, String> {
    let began = Instant::now();
    match timeout(CALL_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Ok(began.elapsed()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", CALL_TIMEOUT.as_secs())),
    }
}

fn host_of(endpoint: &str) -> Option<(String, u16)> {
    let url: Uri = endpoint.parse().ok()?;
    Some((
        url.host()?.trim_matches(['[', ']']).to_owned(),
        url.port_u16().unwrap_or(443),
    ))
}

/// The member that answers a new connection to this endpoint.
async fn get_member(settings: &client::Settings, endpoint: &str) -> Result<Member, client::Error> {
    let alone = client::Settings {
        endpoints: vec![endpoint.to_owned()],
        timeout: CALL_TIMEOUT,
        known_clusters: None,
        ..settings.clone()
    };
    client::Grid::connect(alone)?
        .cluster()
        .member(GetMemberRequest {})
        .await
}

fn judge(endpoint: &str, member: &Member, asked: SystemTime, took: Duration) -> Finding {
    let name = &member.name;
    if member.cluster_id.is_empty() {
        return empty_disk(endpoint, member);
    }

    if let Some(skew) = clock_skew(member, asked)
        && skew > CLOCK_SKEW_THRESHOLD
    {
        let skew = duration::short(skew);
        let detail = format!("{name} answers, but its clock differs from this machine's by {skew}");
        return Finding::doubtful(endpoint, detail, "synchronize both clocks with NTP");
    }

    let theirs = cli_base::view::cluster::release(&member.version, &member.commit);
    let latency_ms = took.as_millis();
    let detail = format!("{name} answers, release {theirs}; {latency_ms} ms away");
    if took > LATENCY_THRESHOLD {
        let advice = "latency is high; check DNS and the network";
        return Finding::doubtful(endpoint, detail, advice);
    }

    if member.version != env!("CARGO_PKG_VERSION") {
        let detail = format!("{detail}; this is {}", release::name());
        return Finding::doubtful(endpoint, detail, "use the same release as the grid");
    }
    Finding::good(endpoint, detail)
}

/// The least by which a coordinator's clock differs from this machine's; `None` if it reported no time.
fn clock_skew(member: &Member, asked: SystemTime) -> Option<Duration> {
    let theirs = SystemTime::try_from(member.time?).ok()?;

    // The coordinator read its clock between the request and now.
    let behind = asked.duration_since(theirs);
    let ahead = theirs.duration_since(SystemTime::now());
    Some(behind.or(ahead).unwrap_or_default())
}

/// The finding for a coordinator that belongs to no cluster. A bootstrap is right only if there never was one.
fn empty_disk(endpoint: &str, member: &Member) -> Finding {
    let Member {
        name,
        lost_cluster_id,
        backed_up_cluster_id,
        ..
    } = member;
    if !lost_cluster_id.is_empty() {
        let detail =
            format!("{name} has lost its disk, and was a member of cluster {lost_cluster_id}");
        Finding::wrong(
            endpoint,
            detail,
            format!("it rejoins by itself once there is a leader: {RECOVERY_HINT}"),
        )
    } else if !backed_up_cluster_id.is_empty() {
        let detail = format!(
            "{name} has an empty disk, and S3 has backups of cluster {backed_up_cluster_id}"
        );
        let advice = "start the coordinators that still have their disks; if they are too few for a quorum, run \
                      `millgrid-coordinator recover` on one; if none is left, run `millgrid-coordinator restore --from \
                      latest`";
        Finding::wrong(endpoint, detail, advice)
    } else {
        let advice =
            "for a new grid, run `millgrid cluster bootstrap`; to join a running grid, set `join`";
        Finding::wrong(
            endpoint,
            format!("{name} answers, but belongs to no grid"),
            advice,
        )
    }
}

/// The findings about the grid's status, as far as this caller may read it.
async fn grid(context: &Context) -> Result<Vec<Finding>, Failure> {
    let grid = context.grid()?;
    let status = grid.cluster().status(GetClusterStatusRequest {}).await;

    // Without a leader, every further call would only wait for its timeout.
    match &status {
        Ok(status) if status.leader.is_empty() => return Ok(members(status)),
        Err(error) if error.code() == Code::Unavailable => {
            return Ok(vec![failed_call("coordinators", error)]);
        }
        _ => {}
    }

    let mut findings = vec![caller(&grid).await];
    match &status {
        Ok(status) => {
            findings.extend(members(status));
            findings.extend(Destination::all(status).iter().map(Destination::finding));
        }
        Err(error) if error.code() == Code::PermissionDenied => {}
        Err(error) => findings.push(failed_call("coordinators", error)),
    }

    if let Ok(workers) = grid.workers().all().await {
        findings.extend(workers::findings(&workers));
        findings.extend(pauses::finding(&workers));
    }
    findings.extend(absences::findings(&grid).await);
    findings.extend(expiries::schedules(&grid).await);
    findings.extend(backups::finding(&grid, &status.unwrap_or_default()).await);
    Ok(findings)
}

/// Whether the grid authenticates this caller, and gives it a role.
async fn caller(grid: &client::Grid) -> Finding {
    let caller = match grid.identities().caller(GetCallerRequest {}).await {
        Ok(caller) => caller,
        Err(error) => return failed_call("you", &error),
    };

    let name = &caller.name;
    if caller.roles.is_empty() {
        let detail = format!("{name} has no role, so every request is refused");
        let advice = format!("ask an admin for `millgrid role grant {name} submitter`");
        return Finding::wrong("you", detail, advice);
    }
    Finding::good("you", format!("authenticated as {name}"))
}

fn failed_call(name: &str, error: &client::Error) -> Finding {
    Finding::wrong(name, error.to_string(), error.hint())
}

fn members(status: &ClusterStatus) -> Vec<Finding> {
    let mut findings = vec![leadership(status)];
    findings.extend(paused_writes(status));
    findings.extend(status.members.iter().filter_map(expiring_certificate));
    findings.extend(versions(status));
    findings.extend(disks::of_coordinators(status));
    findings.extend(status.members.iter().filter_map(disks::sickness));
    findings
}

/// Whether there is a leader, and whether all coordinators are there to take over.
fn leadership(status: &ClusterStatus) -> Finding {
    let name = "coordinators";
    let leader = &status.leader;
    let all = status.members.len();

    if leader.is_empty() {
        let detail = format!("none of the {all} is the leader");
        return Finding::wrong(name, detail, RECOVERY_HINT);
    }
    if all == 1 {
        let detail =
            format!("{leader} is the leader and the only coordinator, so there is no failover");
        return Finding::good(name, detail);
    }

    let unreachable: Vec<&str> = status
        .members
        .iter()
        .filter(|member| !member.reachable)
        .map(|member| member.name.as_str())
        .collect();
    if unreachable.is_empty() {
        let detail = format!("{leader} is the leader, and all {all} are reachable");
        return Finding::good(name, detail);
    }

    let unreachable = unreachable.join(", ");
    let detail = format!("{leader} is the leader; unreachable: {unreachable}");
    let advice = "start it, or replace it under the same name: one more failure may stop the grid";
    Finding::doubtful(name, detail, advice)
}

fn paused_writes(status: &ClusterStatus) -> Option<Finding> {
    let is_paused = status
        .members
        .iter()
        .any(|member| member.active_unconfirmed);
    if !is_paused {
        return None;
    }

    let detail = "paused until S3 confirms that this cluster is still the active one";
    let advice = "restore the coordinators' access to S3; if nobody has run `restore` or `recover`, run `millgrid \
                  cluster confirm-active`";
    Some(Finding::wrong("writes", detail, advice))
}

fn expiring_certificate(member: &proto::v1::MemberStatus) -> Option<Finding> {
    let remark = certificate_remark(moment(member.certificate_expire_time))?;
    let advice = "replace the certificate file, which is reloaded automatically; if its root CA ends then, rotate that";
    Some(Finding::doubtful(&member.name, remark, advice))
}

fn versions(status: &ClusterStatus) -> Option<Finding> {
    let known = || status.members.iter().filter(|member| member.reachable);
    let release = |member: &proto::v1::MemberStatus| {
        cli_base::view::cluster::release(&member.version, &member.commit)
    };
    let first = release(known().next()?);
    if known().all(|member| release(member) == first) {
        return Some(Finding::good(
            "versions",
            format!("the coordinators run {first}"),
        ));
    }
    let each: Vec<String> = known()
        .map(|member| format!("{} runs {}", member.name, release(member)))
        .collect();
    Some(Finding::doubtful(
        "versions",
        each.join(", "),
        "finish the upgrade, one coordinator at a time",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_address_of_a_name_is_enough() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let other_family: SocketAddr = "[::1]:1".parse().unwrap();

        let reached = reach(&[other_family, closed, open]).await.unwrap();
        assert_eq!(reached.problems.len(), 1);
        assert!(reached.problems[0].starts_with("127.0.0.1:1: "));

        let problems = reach(&[other_family, closed]).await.err().unwrap();
        assert_eq!(problems.len(), 2);
    }
}
