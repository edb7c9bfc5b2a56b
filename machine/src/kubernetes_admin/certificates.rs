//! The CA, the coordinators' renewers and issuers, and the admin's certificate.

use std::fs;

use kube::Client;
use serde_json::json;
use tracing::info;

use super::{Config, fingerprint, millgrid, renewal_period, secret::GridSecret};

/// The subdirectory with the CA's files.
const CA: &str = "ca";
/// The subdirectory in which `millgrid` writes new certificates.
const ISSUED: &str = "issued";
/// The key with the fingerprint of the inputs of a Secret's certificates.
const INPUTS: &str = "inputs";

/// Brings the certificates' Secrets and the admin's files up to date, and returns the CA's certificate.
pub async fn update(client: &Client, config: &Config) -> anyhow::Result<String> {
    let ca = authority(client, config).await?;
    coordinators(client, config, &ca).await?;
    admin(client, config, &ca).await?;
    Ok(ca)
}

async fn authority(client: &Client, config: &Config) -> anyhow::Result<String> {
    let mut secret = GridSecret::load(client, config, "root-ca").await?;
    if !secret.exists() {
        generate(config, &mut secret, &["init-ca"]).await?;
        secret.save().await?;
        info!("created the CA");
    }
    secret.export(&["ca.pem", "ca.key"], &config.directory.join(CA))?;
    Ok(secret.get("ca.pem").expect("it was exported").to_owned())
}

async fn coordinators(client: &Client, config: &Config, ca: &str) -> anyhow::Result<()> {
    let mut secret = GridSecret::load(client, config, "coordinator-tls").await?;
    let inputs = fingerprint(&json!([ca, config.coordinators]));
    if secret.get(INPUTS) == Some(inputs.as_str()) {
        return Ok(());
    }
    for (name, hosts) in &config.coordinators {
        let hosts = format!("--hosts={}", hosts.join(","));
        generate(
            config,
            &mut secret,
            &[
                "issue-cert",
                "--ca",
                CA,
                "--role=renewer",
                "--name",
                name,
                &hosts,
            ],
        )
        .await?;
        generate(
            config,
            &mut secret,
            &["issue-cert", "--ca", CA, "--role=issuer", "--name", name],
        )
        .await?;
    }
    save(&mut secret, ca, &inputs).await?;
    info!("issued the coordinators' certificates");
    Ok(())
}

async fn admin(client: &Client, config: &Config, ca: &str) -> anyhow::Result<()> {
    let mut secret = GridSecret::load(client, config, "admin-tls").await?;
    let inputs = fingerprint(&json!([ca, renewal_period()]));
    if secret.get(INPUTS) != Some(inputs.as_str()) {
        generate(
            config,
            &mut secret,
            &["issue-cert", "--ca", CA, "--role=client", "--name=admin"],
        )
        .await?;
        save(&mut secret, ca, &inputs).await?;
        info!("issued the admin's certificate");
    }
    secret.export(&["ca.pem", "admin.key", "admin.pem"], &config.directory)
}

/// Runs a command of `millgrid cluster`, and adds the files that it writes to a Secret.
async fn generate(
    config: &Config,
    secret: &mut GridSecret,
    command: &[&str],
) -> anyhow::Result<()> {
    let issued = config.directory.join(ISSUED);
    if issued.exists() {
        fs::remove_dir_all(&issued)?;
    }
    millgrid(
        config,
        &[&["cluster"], command, &["--out", ISSUED]].concat(),
    )
    .await?;
    secret.import(&issued)
}

async fn save(secret: &mut GridSecret, ca: &str, inputs: &str) -> anyhow::Result<()> {
    secret.set("ca.pem", ca);
    secret.set(INPUTS, inputs);
    secret.save().await
}
