//! Reads the configuration from file, environment and flags, and validates each value before the process acts on any.

mod values;

use std::{collections::BTreeSet, ffi::OsString, path::PathBuf, time::Duration};

use self::values::{
    given, host_and_port, listed, name, non_empty, optional, pause, service, socket, url, word,
};
use crate::{
    auth::issuing::aws,
    config::{
        Config, Election, EventBus, InvalidConfigError, LogFormat, Secret, SecretUrl,
        keys::{Keys, LargestWorker, Task},
    },
};
use coordinator_auth::proxy::Subnet;
use coordinator_core::folders::Patterns;
use millgrid_config::{Sources, log::EnvFilter};
use proto::v1::Capacity;
use scheduler::{NEWEST_RULES, Pool};

/// The shortest certificate lifetime that leaves time for a renewal.
const MIN_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(10);
/// The longest certificate lifetime. Revocations are remembered for a day longer.
const MAX_CERTIFICATE_LIFETIME: Duration =
    Duration::from_millis(proto::limits::LONGEST_CERTIFICATE_MS - 86_400_000);

/// Reads the task and the configuration as [`crate::config::keys::read`] does, and checks every value.
pub fn load(
    line: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<(Task, Config), InvalidConfigError> {
    let (task, sources) = super::keys::read(line.into_iter().map(Into::into).collect())?;
    let config = check(sources.extract()?).map_err(|invalid| locate(invalid, &sources))?;
    Ok((task, config))
}

/// Adds the line, variable or flag that sets the invalid value. A key in a table gets the line of the first such table.
fn locate(invalid: InvalidConfigError, sources: &Sources) -> InvalidConfigError {
    let origin = match &invalid {
        InvalidConfigError::Value { field, .. } => {
            sources.origin(field.split_once('.').map_or(*field, |(table, _)| table))
        }
        InvalidConfigError::Authentication { key, .. } => sources.origin(key),
        InvalidConfigError::Source(_)
        | InvalidConfigError::Unreadable(_)
        | InvalidConfigError::At(..) => None,
    };
    match origin {
        Some(origin) => InvalidConfigError::At(origin, Box::new(invalid)),
        None => invalid,
    }
}

/// Validates the raw keys, and converts them to a configuration.
fn check(keys: Keys) -> Result<Config, InvalidConfigError> {
    let election = election(&keys.election)?;
    refuse_missing_features(&keys)?;

    let oidc = super::providers::check(&keys)?;
    let accounting = super::accounting::check(&keys)?;
    let webhook_client = super::webhooks::check(&keys)?;

    let name = name("name", given("name", keys.name)?)?;
    let grid_prefix = grid_prefix(keys.grid_prefix.unwrap_or_default())?;
    let role_arn = non_empty(keys.data_role);
    let folders = patterns(
        keys.data_read,
        keys.data_write,
        role_arn.is_some(),
        &grid_prefix,
    )?;
    let region = non_empty(keys.aws_region);
    let has_region = region.is_some();

    // The first invalid key in this order is the one that is reported.
    Ok(Config {
        bootstrap: bootstrap(&keys.bootstrap.unwrap_or_default(), &name, &grid_prefix)?,
        name,
        data_dir: given("data_dir", keys.data_dir)?,
        address: url("address", given("address", keys.address)?, "https://")?,
        peer_address: host_and_port("peer_address", given("peer_address", keys.peer_address)?)?,
        join: join(keys.join)?,
        replace_after: optional("replace_after", keys.replace_after, pause)?,
        zone: keys.zone.unwrap_or_default(),

        ca: given("ca", keys.ca)?,
        cert: given("cert", keys.cert)?,
        key: Secret(given("key", keys.key)?),
        issuer_key: Secret(issuer_key(keys.issuer_key, keys.issuer_cert.is_some())?),
        issuer_cert: keys.issuer_cert,
        oidc,
        aws: aws(
            region,
            keys.aws_sts_endpoint,
            keys.aws_accounts,
            keys.aws_role,
        )?,
        data_role: role_arn.map(|arn| data_role(arn, &folders)).transpose()?,
        folders,
        certificate_life: certificate_life(&keys.certificate_life)?,

        listen: socket("listen", &keys.listen)?,
        peer_listen: socket("peer_listen", &keys.peer_listen)?,
        http_listen: socket("http_listen", &keys.http_listen)?,
        health_listen: optional("health_listen", keys.health_listen, socket)?,
        proxy_subnets: subnets(&keys.proxy_subnets.unwrap_or_default())?,
        stop_pause: stop_pause(keys.stop_pause, election)?,
        election,

        grid_prefix,
        archive_quota_gib: keys.archive_quota_gib,
        result_quota_gib: keys.result_quota_gib,
        result_days: keys.result_days,
        backup_interval: backup_interval(&keys.backup_interval)?,
        s3_endpoint: s3_endpoint(keys.s3_endpoint)?,

        pools: pools(keys.pool)?,
        fleet_command: keys.fleet_command.filter(|text| !text.trim().is_empty()),
        fleet_batch: fleet_batch(keys.fleet_batch)?,
        declared_pools: non_empty(keys.declared_pools)
            .map(|source| declared_pools(&source, has_region))
            .transpose()?,

        max_connections: max_connections(keys.max_connections)?,
        snapshot_commands: snapshot_commands(keys.snapshot_commands)?,
        snapshot_bytes: snapshot_bytes(keys.snapshot_mib)?,
        memory_bytes: memory_bytes(keys.memory_mib)?,
        log_entries_kept: keys.log_entries_kept,
        history_pause: pause("history_pause", &keys.history_pause)?,

        event_bus: event_bus(
            keys.event_bus,
            service("event_endpoint", keys.event_endpoint)?,
        )?,
        trace_endpoint: service("trace_endpoint", keys.trace_endpoint)?,
        accounting,
        webhook_client,
        secrets_dir: keys.secrets_dir,
        cloudwatch_grid: cloudwatch_grid(keys.cloudwatch_grid)?,

        newest_rules: newest_rules("newest_rules", keys.newest_rules.unwrap_or(NEWEST_RULES))?,
        skip_panics_from: keys.skip_panics_from,
        log: log_filter(keys.log)?,
        log_format: log_format(&keys.log_format)?,
    })
}

fn election(text: &str) -> Result<Election, InvalidConfigError> {
    match text {
        "default" => Ok(Election::Default),
        "fast" => Ok(Election::Fast),
        other => Err(word("election", other, "write `default` or `fast`")),
    }
}

/// The prefixes that jobs may read and write, which must not overlap.
fn patterns(
    read: Option<String>,
    write: Option<String>,
    has_role: bool,
    grid_prefix: &str,
) -> Result<Patterns, InvalidConfigError> {
    let patterns = Patterns {
        has_role,
        read: folders("data_read", &read.unwrap_or_default(), grid_prefix)?,
        write: folders("data_write", &write.unwrap_or_default(), grid_prefix)?,
    };

    if let Some((one, other)) = patterns.overlap() {
        let is_written = patterns.write.iter().any(|pattern| pattern == other);
        return Err(InvalidConfigError::Value {
            field: if is_written {
                "data_write"
            } else {
                "data_read"
            },
            problem: format!("`{other}` can overlap `{one}`"),
            hint: "give each a separate prefix, as in home/{owner}/ and teams/{queue}/",
        });
    }

    Ok(patterns)
}

fn join(text: Option<String>) -> Result<Vec<String>, InvalidConfigError> {
    let Some(text) = non_empty(text) else {
        return Ok(Vec::new());
    };

    text.split(',')
        .map(|one| url("join", one.trim().to_owned(), "https://"))
        .collect()
}

/// The issuer's key, which must be set together with its certificate.
fn issuer_key(key: Option<PathBuf>, has_cert: bool) -> Result<Option<PathBuf>, InvalidConfigError> {
    match key {
        None if has_cert => Err(word("issuer_cert", "", "set `issuer_key`, too")),
        Some(_) if !has_cert => Err(word("issuer_key", "", "set `issuer_cert`, too")),
        key => Ok(key),
    }
}

fn certificate_life(text: &str) -> Result<Duration, InvalidConfigError> {
    let allowed = MIN_CERTIFICATE_LIFETIME..=MAX_CERTIFICATE_LIFETIME;
    match humantime::parse_duration(text) {
        Ok(life) if allowed.contains(&life) => Ok(life),
        _ => Err(word(
            "certificate_life",
            text,
            "write a time from `10s` to `7d`",
        )),
    }
}

fn stop_pause(text: Option<String>, election: Election) -> Result<Duration, InvalidConfigError> {
    match text {
        Some(text) => pause("stop_pause", &text),
        None if election == Election::Fast => Ok(Duration::from_millis(250)),
        None => Ok(Duration::from_secs(10)),
    }
}

fn backup_interval(text: &str) -> Result<Option<Duration>, InvalidConfigError> {
    if text == "none" {
        return Ok(None);
    }

    let interval = pause("backup_interval", text)?;
    if interval.is_zero() {
        return Err(word("backup_interval", text, "write a time, or `none`"));
    }
    Ok(Some(interval))
}

fn s3_endpoint(text: Option<String>) -> Result<Option<SecretUrl>, InvalidConfigError> {
    match non_empty(text) {
        Some(text) => Ok(Some(SecretUrl(url("s3_endpoint", text, "http")?))),
        None => Ok(None),
    }
}

fn fleet_batch(size: Option<usize>) -> Result<Option<usize>, InvalidConfigError> {
    match size {
        Some(size @ (0 | 101..)) => Err(word("fleet_batch", &size.to_string(), "write 1 to 100")),
        size => Ok(size),
    }
}

fn max_connections(count: usize) -> Result<usize, InvalidConfigError> {
    match count {
        0 => Err(word("max_connections", "0", "write at least 1")),
        count => Ok(count.min(tokio::sync::Semaphore::MAX_PERMITS)),
    }
}

fn snapshot_commands(count: u64) -> Result<u64, InvalidConfigError> {
    match count {
        0 => Err(word("snapshot_commands", "0", "write at least 1")),
        count => Ok(count),
    }
}

fn snapshot_bytes(size_mib: u64) -> Result<u64, InvalidConfigError> {
    match size_mib {
        1..=65_536 => Ok(size_mib << 20),
        _ => Err(word(
            "snapshot_mib",
            &size_mib.to_string(),
            "write 1 to 65536",
        )),
    }
}

fn memory_bytes(size_mib: Option<u64>) -> Result<u64, InvalidConfigError> {
    match size_mib {
        None => Ok(crate::memory::available_bytes()),
        Some(size @ 16..=16_777_216) => Ok(size << 20),
        Some(size) => Err(word(
            "memory_mib",
            &size.to_string(),
            "write 16 to 16777216",
        )),
    }
}

fn log_filter(text: String) -> Result<String, InvalidConfigError> {
    if EnvFilter::try_new(&text).is_err() {
        let hint = "write a level, or target=level with commas between";
        return Err(word("log", &text, hint));
    }
    Ok(text)
}

fn log_format(text: &str) -> Result<LogFormat, InvalidConfigError> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        other => Err(word("log_format", other, "write `text` or `json`")),
    }
}

fn subnets(text: &str) -> Result<Vec<Subnet>, InvalidConfigError> {
    let hint = "write each subnet of the load balancer by its first address and a length above 0, e.g. `10.0.8.0/26`";
    listed(text)
        .map(|one| Subnet::read(one).ok_or_else(|| word("proxy_subnets", one, hint)))
        .collect()
}

fn aws(
    region: Option<String>,
    endpoint: Option<String>,
    accounts: Option<String>,
    roles: Vec<aws::AwsRole>,
) -> Result<Option<aws::Settings>, InvalidConfigError> {
    let Some(region) = region else {
        if roles.is_empty() && accounts.is_none() {
            return Ok(None);
        }
        return Err(InvalidConfigError::Unreadable(
            "`aws_region` is missing: AWS authentication needs the region of its STS endpoint"
                .to_owned(),
        ));
    };
    for role in &roles {
        let invalid = |problem| InvalidConfigError::Value {
            field: "aws_role.labels",
            problem,
            hint: "change or remove them",
        };
        proto::labels::check_certified(&role.labels).map_err(invalid)?;
    }
    let accounts = listed(&accounts.unwrap_or_default())
        .map(str::to_owned)
        .collect();
    let settings = aws::Settings {
        region,
        endpoint,
        roles,
        accounts,
    };
    settings.check().map_err(|unusable| {
        InvalidConfigError::Unreadable(format!("invalid AWS authentication settings: {unusable}"))
    })?;
    Ok(Some(settings))
}

fn folders(
    field: &'static str,
    text: &str,
    grid_prefix: &str,
) -> Result<Vec<String>, InvalidConfigError> {
    let check = |one: &str| match Patterns::check(one, grid_prefix) {
        Ok(()) => Ok(one.to_owned()),
        Err(hint) => Err(word(field, one, hint)),
    };
    listed(text).map(check).collect()
}

fn data_role(arn: String, folders: &Patterns) -> Result<String, InvalidConfigError> {
    if !matches!(arn.split(':').collect::<Vec<_>>()[..], ["arn", _, "iam", "", _, role] if role.starts_with("role/"))
    {
        return Err(word(
            "data_role",
            &arn,
            "write it as arn:aws:iam::ACCOUNT:role/NAME",
        ));
    }
    if folders.limit() {
        Ok(arn)
    } else {
        Err(word(
            "data_role",
            &arn,
            "set `data_read` or `data_write`, too",
        ))
    }
}

/// Refuses the keys that need a Cargo feature which this build lacks.
fn refuse_missing_features(keys: &Keys) -> Result<(), InvalidConfigError> {
    if cfg!(feature = "aws") {
        return Ok(());
    }

    let parameter_path = keys
        .declared_pools
        .as_deref()
        .filter(|source| source.starts_with("ssm:"));
    let keys_of_aws = [
        ("event_bus", keys.event_bus.as_deref()),
        ("cloudwatch_grid", keys.cloudwatch_grid.as_deref()),
        ("declared_pools", parameter_path),
    ];
    for (field, value) in keys_of_aws {
        if value.is_some_and(|value| !value.is_empty()) {
            return Err(InvalidConfigError::Value {
                field,
                problem: millgrid_aws::NOT_BUILT.to_owned(),
                hint: millgrid_aws::HOW_TO_BUILD,
            });
        }
    }

    Ok(())
}

/// The names of the members that bootstrap a grid, which must include this member.
fn bootstrap(text: &str, own: &str, grid_prefix: &str) -> Result<Vec<String>, InvalidConfigError> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let names = text
        .split(',')
        .map(|one| name("bootstrap", one.trim().to_owned()))
        .collect::<Result<Vec<_>, _>>()?;
    if names.iter().collect::<BTreeSet<_>>().len() < names.len() || names.len() > 7 {
        return Err(word(
            "bootstrap",
            text,
            "name each of 1 to 7 coordinators once",
        ));
    }
    if !names.iter().any(|name| name == own) {
        return Err(word("bootstrap", text, "name this coordinator, too"));
    }
    if grid_prefix.is_empty() {
        return Err(word(
            "bootstrap",
            text,
            "set `grid_prefix`: an automatic bootstrap uses it to find the other coordinators",
        ));
    }
    Ok(names)
}

fn grid_prefix(mut text: String) -> Result<String, InvalidConfigError> {
    if text.is_empty() {
        return Ok(text);
    }
    let good = text
        .strip_prefix("s3://")
        .is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
    if !good {
        return Err(word(
            "grid_prefix",
            &text,
            "write it as s3://BUCKET/PREFIX/",
        ));
    }
    if !text.ends_with('/') {
        text.push('/');
    }
    Ok(text)
}

fn event_bus(
    arn: Option<String>,
    endpoint: Option<String>,
) -> Result<Option<EventBus>, InvalidConfigError> {
    let Some(arn) = arn.filter(|arn| !arn.is_empty()) else {
        return endpoint.map_or(Ok(None), |url| {
            Err(word("event_endpoint", &url, "set `event_bus`, too"))
        });
    };
    if let ["arn", _, "events", region, _, bus] = arn.split(':').collect::<Vec<_>>()[..]
        && bus
            .strip_prefix("event-bus/")
            .is_some_and(|name| (1..=256).contains(&name.len()))
        && millgrid_aws::caller::is_region(region)
    {
        return Ok(Some(EventBus {
            region: region.to_owned(),
            endpoint,
            arn,
        }));
    }
    Err(word(
        "event_bus",
        &arn,
        "write it as arn:aws:events:REGION:ACCOUNT:event-bus/NAME",
    ))
}

fn cloudwatch_grid(name: Option<String>) -> Result<Option<String>, InvalidConfigError> {
    match name.filter(|name| !name.is_empty()) {
        Some(name) if name.len() > 255 || !name.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(word(
                "cloudwatch_grid",
                &name,
                "write at most 255 ASCII characters, without blanks",
            ))
        }
        name => Ok(name),
    }
}

fn newest_rules(field: &'static str, version: u32) -> Result<u32, InvalidConfigError> {
    match version {
        0 => Err(word(field, "0", "the lowest rules version is 1")),
        1..=NEWEST_RULES => Ok(version),
        newer => Err(InvalidConfigError::Value {
            field,
            problem: format!(
                "this release doesn't support rules version {newer}, only up to {NEWEST_RULES}"
            ),
            hint: "leave it out to follow the newest",
        }),
    }
}

fn declared_pools(source: &str, has_region: bool) -> Result<String, InvalidConfigError> {
    if source.starts_with("file:/") {
        return Ok(source.to_owned());
    }
    let is_part = |part: &str| {
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    };
    match source
        .strip_prefix("ssm:/")
        .map(|path| path.trim_end_matches('/'))
        .filter(|path| path.split('/').all(is_part))
    {
        None => Err(word(
            "declared_pools",
            source,
            "write a path such as ssm:/lab/pools or file:/etc/pools",
        )),
        Some(_) if !has_region => Err(word("declared_pools", source, "set `aws_region` too")),
        Some(path) => Ok(format!("/{path}")),
    }
}

fn pools(all: Vec<LargestWorker>) -> Result<Vec<Pool>, InvalidConfigError> {
    let mut names = BTreeSet::new();
    all.into_iter()
        .map(|pool| {
            let name = name("pool.name", pool.name)?;
            if !names.insert(name.clone()) {
                return Err(word("pool.name", &name, "write each pool once"));
            }
            if pool.cpu_milli == 0 {
                return Err(word(
                    "pool.cpu_milli",
                    "0",
                    "write the thousandths of a cpu that its largest worker has",
                ));
            }
            let largest = Capacity {
                cpu_milli: pool.cpu_milli,
                memory_mib: pool.memory_mib,
                gpus: pool.gpus,
                scratch_gib: pool.scratch_gib,
            };
            Ok(Pool { name, largest })
        })
        .collect()
}

#[cfg(test)]
mod tests;
