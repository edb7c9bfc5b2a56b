//! The checks of the coordinators, and of the ways to reach them.

use std::net::SocketAddrV4;

use aws_config::{
    Region, profile::ProfileFileCredentialsProvider, provider_config::ProviderConfig,
};
use aws_sdk_autoscaling::types::LifecycleState;
use aws_sdk_ssm::error::ProvideErrorMetadata;
use cli_base::{
    connection::tunnel::{Plugin, Target},
    failure::aws::failed,
    view::outcome::job_ended,
};
use proto::v1::{ClusterStatus, ListPoolsRequest, Pool};
use serde_json::Value;

use super::{
    ec2::filter,
    jobs,
    program::Program,
    scaling::{self, Successor},
    subject::{Subject, random_hex},
    verdict::{Problem, Verdict, Wait, fail, require, skip},
};
use crate::connection::{Connection, healthy_voters};

/// Returns the grid's pools.
pub async fn answer(subject: &Subject) -> Verdict<Vec<Pool>> {
    let grid = subject.grid().await?;
    Ok(grid.workers().pools(ListPoolsRequest {}).await?.pools)
}

/// Fails unless all coordinators vote.
pub async fn quorum(connection: &Connection) -> Verdict<ClusterStatus> {
    let status = connection.status().await?;
    let voters = healthy_voters(&status).len();
    let all = connection.coordinators.len();
    require(voters >= all, format!("{voters} of {all} are voters"))?;
    Ok(status)
}

/// Finds each coordinator's volume as its replacement would.
pub async fn volumes(subject: &Subject) -> Verdict {
    for coordinator in subject.connection.coordinators {
        let slot = format!("{}/{coordinator}", subject.name);
        let filters = vec![filter("tag:millgrid:slot", &[slot.as_str()])];
        let volumes = subject.ec2.volumes(filters).await?;
        let [volume] = &volumes[..] else {
            return fail(format!("{coordinator} has {} volumes", volumes.len()));
        };

        let attachments = volume.attachments().iter();
        let holders: Vec<&str> = attachments.filter_map(|one| one.instance_id()).collect();
        let instance = instance_of(subject, coordinator).await?;
        require(
            holders == [instance.as_str()],
            format!(
                "the volume of {coordinator} is attached to [{}], and not to {instance}",
                holders.join(", ")
            ),
        )?;
    }
    Ok(())
}

/// The ID of a coordinator's only instance.
async fn instance_of(subject: &Subject, coordinator: &str) -> Verdict<String> {
    let name = subject.group_of(coordinator);
    let group = subject.scaling.group(&name).await?;
    let instances = scaling::instance_ids(&group);
    match instances[..] {
        [only] => Ok(only.to_owned()),
        _ => fail(format!("{coordinator} has {} instances", instances.len())),
    }
}

/// Asks for the coordinators' state through Session Manager.
pub async fn tunnel(subject: &Subject) -> Verdict {
    if let Err(failure) = Plugin::find().await {
        return skip(failure.to_string());
    }

    let target = Target {
        region: subject.account.region.clone(),
        grid: subject.name.clone(),
    };
    let connection = subject.connection.through(target.to_string());
    quorum(&connection).await.map(drop)
}

/// Opens sessions with a profile that has only the tunnel's policy.
pub async fn tunnel_policy(subject: &Subject, profile: Option<&str>) -> Verdict {
    let Some(profile) = profile else {
        return skip("it needs `--tunnel-profile`");
    };

    let ssm = client_of_profile(subject, profile);
    let target = instance_of(subject, subject.connection.coordinators[0]).await?;
    let own = format!("{}-tunnel", subject.name);
    require(
        may_open(&ssm, &target, Some(own.as_str())).await?,
        format!("it denies the document {own}"),
    )?;
    require(!may_open(&ssm, &target, None).await?, "it allows a shell")?;

    let any_port = "AWS-StartPortForwardingSession";
    require(
        !may_open(&ssm, &target, Some(any_port)).await?,
        format!("it allows {any_port}"),
    )
}

/// The usual chain of credentials would prefer the user's own, if they are in the environment.
fn client_of_profile(subject: &Subject, profile: &str) -> aws_sdk_ssm::Client {
    let region = Region::new(subject.account.region.clone());
    let settings = ProviderConfig::without_region()
        .with_region(Some(region))
        .with_http_client(millgrid_aws::network());
    let credentials = ProfileFileCredentialsProvider::builder()
        .configure(&settings)
        .profile_name(profile)
        .build();

    let config = aws_sdk_ssm::config::Builder::from(&subject.account.config);
    aws_sdk_ssm::Client::from_conf(config.credentials_provider(credentials).build())
}

/// Whether a session with this document may be opened. Nothing connects to it.
async fn may_open(
    ssm: &aws_sdk_ssm::Client,
    target: &str,
    document: Option<&str>,
) -> Verdict<bool> {
    let call = ssm
        .start_session()
        .target(target)
        .set_document_name(document.map(str::to_owned));
    let session = match call.send().await {
        Ok(session) => session,
        Err(error) if error.code() == Some("AccessDeniedException") => return Ok(false),
        Err(error) => return Err(failed("ssm:StartSession", &error).into()),
    };

    // Session Manager ends an abandoned session by itself.
    let call = ssm.terminate_session().set_session_id(session.session_id);
    let _ = call.send().await;
    Ok(true)
}

/// Submits a held job through the public load balancer, and reads the caller's address in the audit log.
pub async fn public(subject: &Subject, pool: &str) -> Verdict {
    let Some(endpoint) = &subject.public_endpoint else {
        return skip("it needs a grid with `--allow`, or its load balancer as `--endpoint`");
    };
    let connection = subject.connection.through(endpoint.clone());
    quorum(&connection).await?;

    let request_id = random_hex(16);
    let program = Program::new(&connection, jobs::limit(subject)).await?;
    let arguments = ["--hold", "--request-id", request_id.as_str(), "--", "true"];
    let submitted = jobs::submitting(program, subject, pool).run(&arguments);
    submitted.await?.succeeded()?;

    let wait = Wait::silent(jobs::limit(subject));
    loop {
        if let Some(caller) = caller_of(subject, &request_id).await? {
            let is_private = caller
                .parse::<SocketAddrV4>()
                .is_ok_and(|address| address.ip().is_private());
            return require(!is_private, format!("the audit log has {caller}"));
        }
        wait.pause("the audit log lacks the request").await?;
    }
}

/// The address from which a recent request came.
async fn caller_of(subject: &Subject, request_id: &str) -> Verdict<Option<String>> {
    let arguments = ["cluster", "audit", "--since", "10m", "-o", "jsonl"];
    let finished = jobs::program(subject).await?.run(&arguments).await?;
    finished.succeeded()?;

    for line in finished.stdout().lines() {
        let action: Value = serde_json::from_str(line).unwrap_or_default();
        if action["request_id"] == request_id {
            return Ok(action["from"].as_str().map(str::to_owned));
        }
    }
    Ok(None)
}

/// Logs in with the user's AWS credentials, and discards the certificate.
pub async fn fips(subject: &Subject) -> Verdict {
    if !subject.account.region.starts_with("us-") {
        return skip("it needs a region in the US");
    }

    let credentials = millgrid_aws::caller::credentials_of(&subject.account.config)
        .await
        .map_err(|error| Problem::Failed(error.to_string()))?;
    let mut program = jobs::program(subject).await?;
    let command = &mut program.command;
    for name in [
        "MILLGRID_CERT",
        "MILLGRID_KEY",
        "AWS_PROFILE",
        "AWS_SESSION_TOKEN",
    ] {
        command.env_remove(name);
    }
    command
        .env("AWS_USE_FIPS_ENDPOINT", "true")
        .env("AWS_ACCESS_KEY_ID", credentials.access_key_id())
        .env("AWS_SECRET_ACCESS_KEY", credentials.secret_access_key());
    if let Some(token) = credentials.session_token() {
        command.env("AWS_SESSION_TOKEN", token);
    }

    program.run(&["login", "--aws"]).await?.succeeded()
}

/// Terminates the leader's instance. Its group replaces it by itself, so an interruption leaves nothing to repair.
pub async fn replace(subject: &Subject, pool: &str) -> Verdict {
    let endpoint = &subject.connection.endpoint;
    if endpoint.contains("//localhost") || endpoint.contains("//127.") {
        return skip("your port forward may end with the instance; use an `ssm://` endpoint");
    }

    let before = quorum(&subject.connection).await?;
    let leader = before.leader.as_str();
    let group = subject.group_of(leader);
    let old = [instance_of(subject, leader).await?];
    let job_id = jobs::submit(subject, pool, &["--hold", "--", "true"]).await?;
    subject
        .scaling
        .terminate(&group, &old, Successor::Launched)
        .await?;

    let title = format!("Waiting for AWS to replace {leader}");
    let wait = Wait::shown(subject.console, &title, subject.timeout);
    while !is_replaced(subject, &group, &old[0]).await? {
        wait.pause("the group has no new instance in service")
            .await?;
    }
    let after = loop {
        match quorum(&subject.connection).await {
            Ok(status) => break status,
            Err(Problem::Failed(status) | Problem::Skipped(status)) => wait.pause(&status).await?,
        }
    };

    require(
        disk_of(&after, leader) == disk_of(&before, leader),
        format!("{leader} has come back without its volume"),
    )?;
    let job = jobs::get(subject, job_id).await?;
    require(!job_ended(&job), format!("the held job {job_id} has ended"))
}

async fn is_replaced(subject: &Subject, group: &str, old: &str) -> Verdict<bool> {
    let group = subject.scaling.group(group).await?;
    let instances = scaling::instance_ids(&group);
    let [only] = instances[..] else {
        return Ok(false);
    };
    Ok(only != old && scaling::is_in_state(&group, only, &LifecycleState::InService))
}

/// A member's ID, which belongs to its disk.
fn disk_of(status: &ClusterStatus, coordinator: &str) -> Option<u64> {
    let mut members = status.members.iter();
    let member = members.find(|member| member.name == coordinator && member.state == "voter")?;
    Some(member.id)
}
