//! Renews the user's certificate in the last third of its life. The new one is written over the old, where the connections
//! of this command and of all others find it.

use std::time::{Duration, SystemTime};

use proto::v1::issue_certificate_request::{Proof, RenewalProof};

use crate::{
    connection::config::{Config, contexts},
    failure::Failure,
    terminal,
};

/// The timeout of a renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Checks per renewal window; each check tries to renew, until one succeeds.
const CHECKS_PER_WINDOW: u32 = 20;
/// The longest interval between checks: timers stop while a laptop sleeps, but the certificate still ages.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest interval between checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Renews the certificate if it is due, and goes on doing so in the background.
pub async fn start(config: &Config, quiet: bool) {
    let Some(window) = config
        .credentials()
        .ok()
        .and_then(|settings| client::renewal_window(&settings.cert_pem))
    else {
        return;
    };
    let pause = window.end.duration_since(window.start).unwrap_or_default() / CHECKS_PER_WINDOW;
    let config = config.clone();
    let mut failed = false;
    let mut tell = move |renewed: Result<(), Failure>| {
        if let (Err(failure), false) = (&renewed, failed) {
            terminal::note(
                quiet,
                &format!("your certificate can't be renewed: {failure}"),
            );
        }
        failed = renewed.is_err();
    };
    tell(renew_if_due(&config).await);
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(pause.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL)).await;
            tell(renew_if_due(&config).await);
        }
    });
}

async fn renew_if_due(config: &Config) -> Result<(), Failure> {
    let window = client::renewal_window(&config.credentials()?.cert_pem);
    let is_due = window.is_some_and(|window| window.contains(&SystemTime::now()));
    let Some(cert) = config.cert.as_ref().filter(|_| is_due) else {
        return Ok(());
    };
    let settings = client::Settings {
        timeout: RENEWAL_TIMEOUT,
        files: None,
        ..config.settings()?
    };
    let key = String::from_utf8_lossy(&settings.key_pem).into_owned();
    let issued = client::obtain(settings, &key, Some(Proof::Renewal(RenewalProof {}))).await?;
    // A login in the meantime has brought another key, to which this certificate doesn't belong.
    if config.credentials()?.key_pem == key.as_bytes() {
        contexts::write_private(cert, &issued.chain)
    } else {
        Ok(())
    }
}
