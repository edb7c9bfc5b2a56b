//! Checks the keys of accounting. No error quotes the URL or the password's reference, since either may hold a password.

use std::{net::IpAddr, path::PathBuf};

use proto::secrets::Source;
use tokio_postgres::config::{Host, SslMode};

use super::{InvalidConfigError, keys::Keys};

/// Bytes of `accounting_grid`.
const MAX_GRID_BYTES: usize = 255;
const URL_HINT: &str = "write it as postgres://USER@HOST[:PORT]/DATABASE";

/// The database that receives finished jobs.
#[derive(Debug, Clone)]
pub struct Accounting {
    /// The connection's settings, without a password.
    pub server: tokio_postgres::Config,
    /// The PEM file that the server's certificate is verified against; absent: the machine's certificate authorities.
    pub ca: Option<PathBuf>,
    /// The value of the column `grid`.
    pub grid: String,
    /// Whether tasks get rows too.
    pub tasks: bool,
    password: Option<String>,
}

impl Accounting {
    /// The location of the password, if there is one.
    pub fn password(&self) -> Option<Source<'_>> {
        self.password.as_deref().and_then(source)
    }
}

/// The settings of accounting; `None` if it is off.
pub fn check(keys: &Keys) -> Result<Option<Accounting>, InvalidConfigError> {
    let Some(url) = keys.accounting.as_deref().filter(|url| !url.is_empty()) else {
        return Ok(None);
    };
    let (server, url_ca) = parse_url(url)?;
    let password = keys
        .accounting_password
        .clone()
        .filter(|text| !text.is_empty());
    if password
        .as_deref()
        .is_some_and(|text| source(text).is_none())
    {
        return Err(InvalidConfigError::Value {
            field: "accounting_password",
            problem: "it is not a reference to a secret".to_owned(),
            hint: "write `ssm:/PATH`, `file:/PATH`, or `file:NAME` for a file in `secrets_dir`",
        });
    }
    let grid = keys.accounting_grid.clone();
    if !(1..=MAX_GRID_BYTES).contains(&grid.len())
        || !grid.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(InvalidConfigError::Value {
            field: "accounting_grid",
            problem: format!("`{grid}` can't be used"),
            hint: "write 1 to 255 ASCII characters, without spaces",
        });
    }
    let ca = keys.accounting_ca.clone().or(url_ca);
    let tasks = keys.accounting_tasks.unwrap_or(false);
    Ok(Some(Accounting {
        server,
        ca,
        grid,
        tasks,
        password,
    }))
}

/// Unlike a job, the operator may name any file.
fn source(reference: &str) -> Option<Source<'_>> {
    match reference.split_once(':')? {
        ("file", path) if path.starts_with('/') => Some(Source::File(path)),
        _ => Source::parse(reference),
    }
}

/// Parses a URL of libpq, and returns its `sslrootcert` too. The driver knows neither that nor most values of `sslmode`.
fn parse_url(url: &str) -> Result<(tokio_postgres::Config, Option<PathBuf>), InvalidConfigError> {
    let Some(("postgres" | "postgresql", rest)) = url.split_once("://") else {
        return Err(invalid_url("it is not a PostgreSQL URL", URL_HINT));
    };
    let has_password = || {
        invalid_url(
            "it contains a password",
            "remove that, and set `accounting_password`",
        )
    };
    if rest
        .rsplit_once('@')
        .is_some_and(|(user, _)| user.contains(':'))
    {
        return Err(has_password());
    }
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let mut mode = SslMode::Require;
    let mut ca = None;
    let mut others = Vec::new();
    for parameter in query.split('&') {
        let Some((key, value)) = form_urlencoded::parse(parameter.as_bytes()).next() else {
            continue;
        };
        match (&*key, &*value) {
            ("password", _) => return Err(has_password()),
            ("sslmode", "disable") => mode = SslMode::Disable,
            ("sslmode", "allow" | "prefer" | "require" | "verify-ca" | "verify-full") => {
                mode = SslMode::Require
            }
            ("sslrootcert", path) => ca = (path != "system").then(|| PathBuf::from(path)),
            _ => others.push(parameter),
        }
    }
    let parsed = format!("{address}?{}", others.join("&")).parse::<tokio_postgres::Config>();
    let mut server =
        parsed.map_err(|error| invalid_url(&millgrid_aws::root_cause(&error), URL_HINT))?;
    if server.get_hosts().is_empty() || server.get_user().is_none_or(str::is_empty) {
        return Err(invalid_url("it needs a user and a host", URL_HINT));
    }
    if mode == SslMode::Disable && !is_local(&server) {
        return Err(invalid_url(
            "`sslmode=disable` is allowed only for a database on this machine",
            "remove it",
        ));
    }
    if server.get_hostaddrs().is_empty()
        && server
            .get_hosts()
            .iter()
            .all(|host| matches!(host, Host::Unix(_)))
    {
        // PostgreSQL has no TLS on a Unix socket.
        mode = SslMode::Disable;
    }
    server.ssl_mode(mode);
    Ok((server, ca))
}

fn is_local(server: &tokio_postgres::Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => {
            name == "localhost"
                || name
                    .parse::<IpAddr>()
                    .is_ok_and(|address| address.is_loopback())
        }
        Host::Unix(_) => true,
    };
    server.get_hosts().iter().all(is_local)
        && server.get_hostaddrs().iter().all(IpAddr::is_loopback)
}

fn invalid_url(problem: &str, hint: &'static str) -> InvalidConfigError {
    InvalidConfigError::Value {
        field: "accounting",
        problem: problem.to_owned(),
        hint,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_database_on_this_machine_goes_without_tls() -> Result<(), InvalidConfigError> {
        for (url, mode, ca) in [
            ("postgres://u@db/grid", SslMode::Require, None),
            (
                "postgres://u@localhost/grid?sslmode=prefer&sslrootcert=system",
                SslMode::Require,
                None,
            ),
            (
                "postgresql://u@a:1,b:2/grid?sslmode=verify-full&sslrootcert=%2Fca.pem",
                SslMode::Require,
                Some("/ca.pem"),
            ),
            (
                "postgres://u@[::1]:5433/grid?sslmode=disable&connect_timeout=3",
                SslMode::Disable,
                None,
            ),
            (
                "postgres://u@/grid?host=/run/postgresql",
                SslMode::Disable,
                None,
            ),
        ] {
            let (server, file) = parse_url(url)?;
            assert_eq!(
                (server.get_ssl_mode(), file),
                (mode, ca.map(PathBuf::from)),
                "{url}"
            );
        }
        Ok(())
    }

    #[test]
    fn an_error_names_the_problem_and_never_a_password() {
        for (url, password, problem) in [
            ("postgres://u:hunter2@db/grid", "", "contains a password"),
            (
                "postgres://u@x:a/b?hunter2=@db/grid",
                "",
                "contains a password",
            ),
            (
                "postgres://db/grid?user=u&password=hunter2@",
                "",
                "contains a password",
            ),
            ("host=db password=hunter2", "", "not a PostgreSQL URL"),
            ("postgres://u:hunter2/grid", "", "`port`"),
            ("postgres://u@db/grid", "hunter2", "not a reference"),
            ("postgres://db/grid", "", "needs a user"),
            ("postgres://u@db/grid?sslmode=on", "", "`sslmode`"),
            (
                "postgres://u@db/grid?sslkey=a",
                "",
                "unknown option `sslkey`",
            ),
            (
                "postgres://u@db/grid?sslmode=disable",
                "",
                "on this machine",
            ),
            (
                "postgres://u@localhost/grid?sslmode=disable&hostaddr=192.0.2.1",
                "",
                "on this machine",
            ),
        ] {
            let keys = Keys {
                accounting: Some(url.into()),
                accounting_password: Some(password.into()),
                ..Keys::default()
            };
            let message = check(&keys).expect_err(url).to_string();
            assert!(message.contains(problem), "{url}: {message}");
            assert!(!message.contains("hunter2"), "{url}: {message}");
        }
    }
}
