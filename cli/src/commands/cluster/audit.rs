//! `millgrid cluster audit`

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cli_base::{
    connection::context::Context,
    failure::Failure,
    view::{
        audit::Action,
        output::{Format, PagedList},
    },
};
use client::Answer;
use proto::v1::{ReadAuditRequest, cluster_service_client::ClusterServiceClient};

/// Shows the audit log.
pub async fn run(since: Option<Duration>, owner: String, context: &Context) -> Result<(), Failure> {
    let since = since
        .map(|span| SystemTime::now() - span)
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let since = since.map(|since| prost_types::Timestamp {
        seconds: since.as_secs() as i64,
        nanos: 0,
    });
    let request = ReadAuditRequest { since, owner };
    let grid = context.grid()?;
    let open = |channel| {
        let request = request.clone();
        async move { ClusterServiceClient::new(channel).read_audit(request).await }
    };
    let mut answers = grid.call(open).await?;
    let in_parts = matches!(
        context.output.format(),
        Format::Jsonl | Format::Csv | Format::Id
    );
    let mut part = in_parts.then(|| PagedList::new(context.output));
    let mut all = Vec::new();
    loop {
        let refused = |status| client::Error::Refused(Box::new(Answer::from_status(&status, "")));
        let message = answers.message().await.map_err(refused)?;
        let Some(message) = message else { break };
        let actions = message
            .lines
            .iter()
            .filter_map(|line| serde_json::from_str(line).ok());
        all.extend(actions.collect::<Vec<Action>>());
        if let Some(part) = &mut part {
            part.add(&std::mem::take(&mut all))?;
        }
    }
    if part.is_none() {
        context.output.rows(&all)?;
    }
    Ok(())
}
