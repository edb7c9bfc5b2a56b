#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use super::*;

const GOOD: &str = r#"
name = "c1"
data_dir = "data"
address = "https://127.0.0.1:7070"
peer_address = "127.0.0.1:7170"
ca = "/etc/ca.pem"
cert = "c1.pem"
key = "c1.key"
grid_prefix = "s3://dev/.millgrid"
[[pool]]
name = "local"
cpu_milli = 2000
"#;

/// Loads `text` as a file, and the flags.
fn check(text: &str, flags: &[&str]) -> Result<Config, String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c1.toml");
    std::fs::write(&file, text).unwrap();
    let line = ["millgrid-coordinator", "--config", file.to_str().unwrap()];
    load(line.iter().chain(flags))
        .map(|(_, config)| config)
        .map_err(|error| error.to_string())
}

#[track_caller]
fn refused(text: &str, flags: &[&str], parts: &[&str]) {
    let message = check(text, flags).map(|_| ()).unwrap_err();
    for part in parts {
        assert!(message.contains(part), "`{part}` isn't in: {message}");
    }
}

#[test]
fn paths_of_the_file_are_relative_to_it_and_flags_win() {
    let config = check(
        GOOD,
        &["--name", "c9", "--election", "fast", "--cert", "c9.pem"],
    )
    .unwrap();
    assert_eq!((&*config.name, &*config.cert), ("c9", Path::new("c9.pem")));
    assert_eq!(config.election, Election::Fast);
    assert!(config.data_dir.is_absolute());
    assert!(config.data_dir.ends_with("data"));
    assert_eq!(config.ca, PathBuf::from("/etc/ca.pem"));
    assert_eq!(config.grid_prefix, "s3://dev/.millgrid/");
    assert_eq!(config.listen.port(), 7070);
    assert_eq!(config.pools.len(), 1);
}

#[test]
fn a_byte_order_mark_is_no_part_of_a_file() {
    assert_eq!(check(&format!("\u{feff}{GOOD}"), &[]).unwrap().name, "c1");
}

#[test]
fn the_history_has_a_pause_and_the_newest_rules_unless_something_else_is_said() {
    let config = check(GOOD, &[]).unwrap();
    assert_eq!(config.history_pause, Duration::from_secs(60));
    assert_eq!(config.newest_rules, NEWEST_RULES);
    let file = format!("history_pause = \"1s\"\nnewest_rules = 1\n{GOOD}");
    let config = check(&file, &[]).unwrap();
    assert_eq!(config.history_pause, Duration::from_secs(1));
    assert_eq!(config.newest_rules, 1);
}

#[test]
#[cfg(feature = "aws")]
fn events_go_to_the_region_of_their_bus_and_never_in_the_clear() {
    assert!(!check(GOOD, &[]).unwrap().sends_ends());
    let config = check(
        GOOD,
        &[
            "--event-bus",
            "arn:aws:events:eu-west-3:123456789012:event-bus/lab",
        ],
    )
    .unwrap();
    assert_eq!(config.event_bus.unwrap().region, "eu-west-3");
    refused(
        GOOD,
        &["--event-bus", "default"],
        &["event_bus", "arn:aws:events:REGION"],
    );
    refused(
        GOOD,
        &["--event-endpoint", "http://127.0.0.1:1"],
        &["set `event_bus`"],
    );
    refused(
        GOOD,
        &["--cloudwatch-grid", "my lab"],
        &["cloudwatch_grid", "without blanks"],
    );
    refused(
        GOOD,
        &["--trace-endpoint", "http://example.org/v1/traces"],
        &["trace_endpoint", "https://"],
    );
}

#[test]
fn further_identity_providers_come_after_that_of_the_keys() {
    let table =
        "[[oidc_provider]]\nalias = 'ci'\nissuer = 'http://127.0.0.1:2'\naudience = 'lab'\n";
    let text = format!("oidc_issuer = 'http://127.0.0.1:1'\noidc_client_id = 'cli'\n{GOOD}{table}");
    let config = check(
        &format!("oidc_redirect_ports = [8250, 8251]\n{text}"),
        &["--oidc-client-secret", "s3cr3t"],
    )
    .unwrap();
    let found: Vec<_> = config
        .oidc
        .iter()
        .map(|one| (&*one.settings.alias, one.prefixes_groups))
        .collect();
    assert_eq!(found, [("sso", false), ("ci", true)]);
    assert_eq!(
        (
            &*config.oidc[0].redirect_ports,
            config.oidc[0].client_secret.as_str()
        ),
        (&[8250, 8251][..], "s3cr3t")
    );
    assert!(!format!("{config:?}").contains("s3cr3t"));
    refused(
        &text,
        &["--oidc-redirect-ports", "80"],
        &["oidc_redirect_ports", "1024"],
    );
    refused(
        &text,
        &["--oidc-alias", "ci"],
        &["oidc_provider", "same alias or issuer"],
    );
    refused(
        &text.replace(":2'", ":1'"),
        &[],
        &["oidc_provider", "same alias or issuer"],
    );
    refused(
        &format!("{text}client_secret = 'a'"),
        &[],
        &["`ci`", "client_secret", "client id"],
    );
    refused(
        &text.replace("audience", "audiences"),
        &[],
        &["unknown key", "audiences"],
    );
}

#[test]
fn an_unknown_key_is_named_with_its_line() {
    refused(
        &GOOD.replace("ca =", "caa ="),
        &[],
        &["caa", "c1.toml:6: unknown key"],
    );
    refused(
        &GOOD.replace("cpu_milli", "cpus"),
        &[],
        &["c1.toml:12: unknown key `pool.cpus`"],
    );
}

#[test]
fn a_missing_key_is_named_with_the_ways_to_set_it() {
    refused(
        &GOOD.replace("data_dir = \"data\"", ""),
        &[],
        &["data_dir", "MILLGRID_COORDINATOR_DATA_DIR", "--data-dir"],
    );
}

#[test]
fn each_value_is_checked_under_its_name() {
    refused(GOOD, &["--listen", "here"], &["`listen`", "here"]);
    refused(
        GOOD,
        &["--peer-address", "nowhere"],
        &["`peer_address`", "nowhere"],
    );
    refused(GOOD, &["--address", "127.0.0.1:7070"], &["`address`"]);
    refused(GOOD, &["--name", "a b"], &["`name`", "a b"]);
    refused(GOOD, &["--election", "slow"], &["`election`", "slow"]);
    refused(GOOD, &["--grid-prefix", "/tmp"], &["`grid_prefix`"]);
    refused(GOOD, &["--max-connections", "0"], &["`max_connections`"]);
    refused(
        GOOD,
        &["--snapshot-commands", "0"],
        &["`snapshot_commands`"],
    );
    refused(GOOD, &["--snapshot-mib", "0"], &["`snapshot_mib`"]);
    refused(
        GOOD,
        &["--history-pause", "soon"],
        &["`history_pause`", "soon", "60s"],
    );
    refused(GOOD, &["--history-pause", "10"], &["`history_pause`", "10"]);
    refused(
        GOOD,
        &["--history-pause", "25h"],
        &["`history_pause`", "25h"],
    );
    refused(GOOD, &["--newest-rules", "0"], &["`newest_rules`"]);
    refused(GOOD, &["--newest-rules", "999"], &["`newest_rules`", "999"]);
    refused(GOOD, &["--log-format", "xml"], &["`log_format`"]);
    refused(GOOD, &["--log", "a=b=c"], &["`log`"]);
    refused(&GOOD.replace("2000", "0"), &[], &["`pool.cpu_milli`"]);
    refused(
        &GOOD.replace("2000", "\"two\""),
        &[],
        &["c1.toml:12: invalid `pool.cpu_milli`"],
    );
}

#[test]
fn what_is_logged_has_no_secret() {
    let config = check(
        GOOD,
        &[
            "--s3-endpoint",
            "http://user:hunter2@host:9070",
            "--issuer-cert",
            "i.pem",
            "--issuer-key",
            "i.key",
        ],
    )
    .unwrap();
    let logged = format!("{config:?}");
    assert!(!logged.contains("hunter2"), "{logged}");
    assert!(!logged.contains("c1.key"), "{logged}");
    assert!(!logged.contains("i.key"), "{logged}");
    assert!(logged.contains("http://(redacted)@host:9070"), "{logged}");
    assert!(logged.contains(r#"issuer_key: "(redacted)","#), "{logged}");
}
