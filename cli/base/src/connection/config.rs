//! Selects the grid from flags, the environment, `./.millgrid.toml` and `~/.config/millgrid/config.toml`, in this order.

pub mod contexts;
pub mod lock;
pub mod origins;
pub mod project;

use std::{
    collections::BTreeMap,
    env, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use proto::inside::TOKEN_VARIABLE;
use serde::Deserialize;

use self::lock::LoginLock;
use crate::{
    connection::{
        globals::{Globals, given},
        tunnel::Tunnels,
    },
    failure::Failure,
    local::{files, user_state},
    view::output::Format,
};

/// The context that `millgrid dev` writes, used when no other is chosen.
pub const DEV_CONTEXT: &str = "dev";

/// A configuration file.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    /// The file's path.
    #[serde(skip)]
    path: PathBuf,
    current: Option<String>,
    #[serde(default)]
    context: BTreeMap<String, NamedContext>,
}

/// A grid's connection settings, and the user's defaults for it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedContext {
    endpoints: Option<Vec<String>>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    queue: Option<String>,
    output: Option<Format>,
}

impl NamedContext {
    /// Merges two contexts; this one takes precedence over `other`.
    fn over(self, other: Self) -> Self {
        Self {
            endpoints: self.endpoints.or(other.endpoints),
            ca: self.ca.or(other.ca),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
            queue: self.queue.or(other.queue),
            output: self.output.or(other.output),
        }
    }
}

/// The effective configuration.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// Coordinators; may be empty.
    pub endpoints: Vec<String>,
    /// Path of the authority's certificate.
    pub ca: Option<PathBuf>,
    /// Path of the caller's certificate.
    pub cert: Option<PathBuf>,
    /// Path of the caller's key.
    pub key: Option<PathBuf>,
    /// The queue to submit to.
    pub queue: Option<String>,
    /// The output format.
    pub output: Option<Format>,
    /// Whether this grid is one of `millgrid dev`, whose tasks see the caller's files.
    pub dev: bool,
    /// Whether this is the default grid of `millgrid dev`.
    pub default_dev: bool,
    /// The context that is used, whether there is one of this name or not.
    pub context: String,
    /// The reason for distrusting the project's file, if that file would choose the grid.
    doubt: Option<project::UntrustedReason>,
    /// The configuration files in effect, highest precedence first.
    files: Vec<File>,
    /// The tunnels that were opened for the endpoints.
    tunnels: Tunnels,
    /// The latest credentials of the user who began this command.
    own_credentials: Arc<Mutex<Option<client::Settings>>>,
}

/// `~/.config/millgrid/config.toml`; none without a home.
pub fn user_file() -> Option<PathBuf> {
    let home = env::var_os("HOME").filter(|home| !home.is_empty())?;
    Some(Path::new(&home).join(".config/millgrid/config.toml"))
}

/// Reads the files and joins them with what was given.
pub fn load(globals: &Globals) -> Result<Config, Failure> {
    let (files, doubt) = files(globals)?;
    let in_dev = env::var("MILLGRID_DEV").is_ok_and(|value| value == "1");
    let config = resolve(globals, &files, in_dev)?;
    // The variable stays in a shell whose user has turned to another grid.
    let dev = config.dev
        && (config.default_dev
            || config.is_inside()
            || config.ca.as_deref().is_some_and(is_dev_ca));
    Ok(Config {
        doubt,
        dev,
        ..config
    })
}

/// Whether a CA certificate is `ca/ca.pem` in the state directory of a `millgrid dev`. No other grid can be reached with it.
fn is_dev_ca(ca: &Path) -> bool {
    ca.canonicalize().is_ok_and(|ca| {
        ca.ancestors()
            .nth(2)
            .is_some_and(|state| state.join("dev.json").is_file())
    })
}

/// The configuration files in effect, highest precedence first.
fn files(globals: &Globals) -> Result<(Vec<File>, Option<project::UntrustedReason>), Failure> {
    let own = user_file().map(|path| read(&path)).transpose()?;
    let (project, doubt) = project(globals)?;
    Ok((project.into_iter().chain(own).collect(), doubt))
}

/// The project's file, if it is there and may be followed; or why it may not, if it would choose the grid.
fn project(globals: &Globals) -> Result<(Option<File>, Option<project::UntrustedReason>), Failure> {
    let path = Path::new(project::FILE);
    let Some(text) = project::read(path)? else {
        return Ok((None, None));
    };
    let file = match parse(&text, project::FILE) {
        Ok(file) => file,
        Err(failure) if project::is_own(path) => return Err(failure),
        // A syntax error in an untrusted file must not fail the command.
        Err(_) => File::default(),
    };
    let claims = project::ProjectSettings::of(&file);
    // An explicitly chosen grid makes the file's choice irrelevant.
    let chosen = given(&globals.endpoint).is_some() || given(&globals.context).is_some();
    match project::doubt(path, &claims) {
        None => Ok((Some(beside(file, path)), None)),
        Some(doubt) if claims.choose_grid() && !chosen => Ok((None, Some(doubt))),
        Some(doubt) => {
            crate::terminal::note(globals.quiet, &doubt.remark(path));
            Ok((None, None))
        }
    }
}

/// Trusts the project's file from now on, until its claims change.
pub fn trust(path: &Path) -> Result<(), Failure> {
    let text = project::read(path)?;
    let text = text.ok_or_else(|| {
        Failure::not_found(format!(
            "there is no `{}` in this directory",
            path.display()
        ))
        .hint("change to the project's directory first")
    })?;
    project::trust(
        path,
        project::ProjectSettings::of(&parse(&text, &path.display().to_string())?),
    )
}

/// Reads a configuration file; a missing file counts as empty.
fn read(path: &Path) -> Result<File, Failure> {
    match files::read_settings(path).and_then(|content| io::read_to_string(content.as_slice())) {
        Ok(text) => Ok(beside(parse(&text, &path.display().to_string())?, path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(File::default()),
        Err(error) => Err(Failure::file("read", path, &error)),
    }
}

/// Resolves the file's relative paths against its folder.
fn beside(mut file: File, path: &Path) -> File {
    file.path = path.to_owned();
    let folder = path.parent().unwrap_or(Path::new(""));
    for context in file.context.values_mut() {
        for path in [&mut context.ca, &mut context.cert, &mut context.key]
            .into_iter()
            .flatten()
        {
            *path = folder.join(&*path);
        }
    }
    file
}

fn parse(text: &str, name: &str) -> Result<File, Failure> {
    millgrid_config::from_toml(Path::new(name), text.strip_prefix('\u{feff}').unwrap_or(text)).map_err(|error| {
        Failure::usage("", error)
            .hint("a context has endpoints, ca, cert, key, queue and output; `current` names the one to use")
    })
}

fn resolve(globals: &Globals, files: &[File], in_dev: bool) -> Result<Config, Failure> {
    let chosen = chosen(globals, files);
    let endpoint = given_endpoint(globals);
    let name = chosen.as_deref().unwrap_or(DEV_CONTEXT);
    let context = match find(files, name) {
        Some(context) => context,
        None if chosen.is_some() && endpoint.is_none() && !globals.writes_context => {
            let known: Vec<&str> = files
                .iter()
                .flat_map(|file| file.context.keys())
                .map(String::as_str)
                .collect();
            let hint = if known.is_empty() {
                "no context is configured; `millgrid login` and `millgrid context add` write one"
                    .to_owned()
            } else {
                format!("there are: {}", known.join(", "))
            };
            return Err(
                Failure::usage("context", format!("there is no context `{name}`")).hint(hint),
            );
        }
        None => NamedContext::default(),
    };
    let endpoints = match endpoint {
        Some(list) => list
            .split(',')
            .map(|url| url.trim().to_owned())
            .filter(|url| !url.is_empty())
            .collect(),
        None => context.endpoints.clone().unwrap_or_default(),
    };
    // An endpoint of its own may be any grid: the context's name says nothing about it.
    let default_dev = endpoint.is_none() && name == DEV_CONTEXT && context.endpoints.is_some();
    Ok(Config {
        endpoints,
        ca: given(&globals.ca).cloned().or(context.ca),
        cert: given(&globals.cert).cloned().or(context.cert),
        key: given(&globals.key).cloned().or(context.key),
        queue: context.queue,
        output: globals.output.or(context.output),
        // The variable applies only to an explicit endpoint, never to a context.
        dev: (in_dev && endpoint.is_some()) || default_dev,
        default_dev,
        context: name.to_owned(),
        doubt: None,
        files: files.to_vec(),
        tunnels: Tunnels::default(),
        own_credentials: Arc::default(),
    })
}

/// The name of the context that is asked for, if one is.
fn chosen(globals: &Globals, files: &[File]) -> Option<String> {
    given(&globals.context)
        .cloned()
        .or_else(|| files.iter().find_map(|file| file.current.clone()))
}

/// A context, joined from all files: a project may say which queue of a grid is meant, and its user where that grid is.
fn find(files: &[File], name: &str) -> Option<NamedContext> {
    files
        .iter()
        .filter_map(|file| file.context.get(name))
        .cloned()
        .reduce(NamedContext::over)
}

/// The endpoints that override any context. A task finds its worker's socket in its environment, which doesn't override a
/// context that the task names.
fn given_endpoint(globals: &Globals) -> Option<&String> {
    given(&globals.endpoint).filter(|url| !is_socket(url) || given(&globals.context).is_none())
}

/// Whether an endpoint is a worker's socket, for its tasks.
fn is_socket(endpoint: &str) -> bool {
    endpoint.starts_with("unix:")
}

impl Config {
    /// Whether this is a task, which reaches its grid through its worker.
    pub fn is_inside(&self) -> bool {
        self.endpoints
            .first()
            .is_some_and(|endpoint| is_socket(endpoint))
    }

    /// The URLs to dial for these endpoints. The tunnel of an `ssm://` endpoint is opened here.
    pub fn dialable(&self, endpoints: &[String]) -> Result<Vec<String>, Failure> {
        self.tunnels.resolve(endpoints)
    }

    /// The client's settings.
    pub fn settings(&self) -> Result<client::Settings, Failure> {
        let settings = self.credentials()?;
        Ok(client::Settings {
            endpoints: self.dialable(&settings.endpoints)?,
            ..settings
        })
    }

    /// The client's settings with the endpoints as they are written; certificates and keys are read here. If another user
    /// has logged in since they were first read, the earlier ones stay.
    pub fn credentials(&self) -> Result<client::Settings, Failure> {
        let stored = self.stored_credentials()?;
        let name = |settings: &client::Settings| client::certificate_name(&settings.cert_pem);

        let mut own = self
            .own_credentials
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        own.take_if(|own| name(own).is_none() || name(own) == name(&stored));
        Ok(own.get_or_insert(stored).clone())
    }

    /// Like [`Self::credentials`], but as the files have them now.
    pub(super) fn stored_credentials(&self) -> Result<client::Settings, Failure> {
        if let Some(doubt) = self.doubt {
            return Err(doubt.failure(Path::new(project::FILE)));
        }
        if self.endpoints.is_empty() {
            return Err(Failure::usage("endpoint", "no grid is chosen").hint(
                "start one here with `millgrid dev`, or name one with `--endpoint`, `--context` or MILLGRID_ENDPOINT",
            ));
        }
        if let [socket] = &self.endpoints[..]
            && is_socket(socket)
        {
            let token = env::var(TOKEN_VARIABLE).map_err(|_| {
                Failure::usage(
                    "endpoint",
                    format!("`{socket}` is for tasks, and {TOKEN_VARIABLE} isn't set"),
                )
                .hint("pass the task's environment on, or name a grid with `--context`")
            })?;
            return Ok(client::Settings::of_task(socket.clone(), token));
        }
        let read = |option: &'static str, path: &Option<PathBuf>| {
            let path = path.as_ref().ok_or_else(|| {
                Failure::usage(option, format!("no `--{option}` is given"))
                    .hint("`--ca`, `--cert` and `--key` name PEM files; `eval \"$(millgrid dev env)\"` sets them for a local grid")
            })?;
            files::read_settings(path)
                .map_err(|error| Failure::file(&format!("read --{option}"), path, &error))
        };

        let lock = self.cert.as_deref().and_then(LoginLock::for_reading);
        let ca = read("ca", &self.ca)?;
        let cert = read("cert", &self.cert)?;
        let key = read("key", &self.key)?;
        drop(lock);

        let mut settings = client::Settings::new(self.endpoints.clone(), ca, cert, key);
        if let (Some(ca), Some(cert), Some(key)) =
            (self.ca.clone(), self.cert.clone(), self.key.clone())
        {
            settings.files = Some(client::CertificateFiles { ca, cert, key });
        }
        // A grid of `dev` has an authority of its own, and is made anew as often as its user likes.
        settings.known_clusters = user_state::clusters().filter(|_| !self.dev);
        settings.proxy = client::Proxy::from_env();
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAB: &str = "current = 'lab'\n[context.lab]\nendpoints = ['https://lab:7070']\nqueue = 'gpu'\noutput = 'json'\n";
    const DEV: &str = "[context.dev]\nendpoints = ['https://127.0.0.1:7070']\nca = 'ca.pem'\n";

    fn check(globals: &Globals, texts: &[&str], expected: Result<(&str, bool), &str>) {
        let files: Vec<File> = texts.iter().map(|text| parse(text, "f").unwrap()).collect();
        let found = resolve(globals, &files, false);
        let found = found
            .map(|config| (config.endpoints.join(","), config.dev))
            .map_err(|failure| failure.to_string());
        assert_eq!(
            found,
            expected
                .map(|(urls, dev)| (urls.to_owned(), dev))
                .map_err(str::to_owned)
        );
    }

    #[test]
    fn flags_win_over_the_project_and_the_project_over_the_user() {
        let none = Globals::default();
        let context = |name: &str| Globals {
            context: Some(name.to_owned()),
            ..Globals::default()
        };
        let endpoint = Globals {
            endpoint: Some("https://a,https://b".to_owned()),
            ..Globals::default()
        };
        check(&none, &[], Ok(("", false)));
        check(&none, &[DEV], Ok(("https://127.0.0.1:7070", true)));
        check(&none, &[LAB, DEV], Ok(("https://lab:7070", false)));
        check(
            &context("dev"),
            &[LAB, DEV],
            Ok(("https://127.0.0.1:7070", true)),
        );
        check(
            &context("x"),
            &[LAB, DEV],
            Err("--context: there is no context `x`"),
        );
        check(&endpoint, &[LAB, DEV], Ok(("https://a,https://b", false)));
        let inside = |context: Option<&str>| Globals {
            endpoint: Some("unix:/w/grid.sock".to_owned()),
            context: context.map(str::to_owned),
            ..Globals::default()
        };
        check(&inside(None), &[LAB, DEV], Ok(("unix:/w/grid.sock", false)));
        check(
            &inside(Some("lab")),
            &[LAB, DEV],
            Ok(("https://lab:7070", false)),
        );
    }

    #[test]
    fn a_project_may_set_a_queue_of_a_grid_that_its_user_knows() {
        let files = [
            "\u{feff}current = 'lab'\n[context.lab]\nqueue = 'mine'\n",
            LAB,
        ];
        let files: Vec<File> = files.iter().map(|text| parse(text, "f").unwrap()).collect();
        let config = resolve(&Globals::default(), &files, false).unwrap();
        assert_eq!(
            (config.endpoints, config.queue.as_deref()),
            (vec!["https://lab:7070".to_owned()], Some("mine"))
        );
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line() {
        let failure =
            parse("current = 'a'\n[context.a]\nendpoint = ['x']\n", "c.toml").unwrap_err();
        assert!(
            failure
                .to_string()
                .starts_with("c.toml:3: unknown key `context.a.endpoint`"),
            "{failure}"
        );
    }
}
