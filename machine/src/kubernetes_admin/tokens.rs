//! One worker token for each pool. An earlier token is left to expire, since revoking it would disconnect its workers.

use std::collections::BTreeMap;

use kube::Client;
use serde::Deserialize;
use serde_json::json;
use tracing::info;

use super::{Config, fingerprint, millgrid, renewal_period, secret::GridSecret};

#[derive(Deserialize)]
struct CreatedToken {
    id: String,
    secret: String,
}

/// Replaces each token that is outdated, or that the grid doesn't know: after a revocation or a restore.
pub async fn update(client: &Client, config: &Config, ca: &str) -> anyhow::Result<()> {
    let mut secret = GridSecret::load(client, config, "worker-tokens").await?;
    let known = millgrid(config, &["token", "ls", "--output=id"]).await?;
    let mut result = Ok(());
    for (pool, labels) in &config.pools {
        let id_key = format!("{pool}.id");
        let inputs_key = format!("{pool}.inputs");
        let inputs = fingerprint(&json!([ca, config.endpoint, labels, renewal_period()]));
        let is_known = known.lines().any(|id| secret.get(&id_key) == Some(id));
        if is_known && secret.get(&inputs_key) == Some(inputs.as_str()) {
            continue;
        }
        // If the Secret can't be written, retries must not fill the grid with tokens.
        secret.save().await?;
        match create(config, pool, labels).await {
            Ok(token) => {
                secret.set(pool, &token.secret);
                secret.set(&id_key, &token.id);
                secret.set(&inputs_key, &inputs);
                secret.save().await?;
                info!(pool, id = token.id, "created a worker token");
            }
            // One pool's invalid labels don't hold up the others.
            Err(error) => result = Err(error),
        }
    }
    result
}

async fn create(
    config: &Config,
    pool: &str,
    labels: &BTreeMap<String, String>,
) -> anyhow::Result<CreatedToken> {
    let labels: Vec<String> = labels
        .iter()
        .map(|(name, value)| format!("--label={name}={value}"))
        .collect();
    let mut command = vec![
        "token",
        "create",
        "--role=worker",
        "--pool",
        pool,
        "--expires=365d",
        "--output=json",
    ];
    command.push("--description=Kubernetes pods");
    command.extend(labels.iter().map(String::as_str));
    Ok(serde_json::from_str(&millgrid(config, &command).await?)?)
}
