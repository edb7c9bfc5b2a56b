//! `millgrid context`

use std::{
    fs,
    path::{self, Path, PathBuf},
};

use cli_base::{
    connection::{
        config::{self, contexts, origins},
        globals::{Globals, given},
        tunnel,
    },
    failure::Failure,
    grammar::words::nearest,
    terminal,
    view::output::Formatter,
};
use toml_edit::{Array, Table, value};
use tonic::transport::Uri;

/// The verbs of context.
#[derive(Debug, Clone, clap::Subcommand)]
#[command(before_help = "Examples:
  millgrid context add lab --endpoint https://lab.example.com:7070 --ca ca.pem --cert ann.pem --key ann.key
  millgrid context use lab
  millgrid context ls
  millgrid context rm lab")]
pub enum Verb {
    /// List your contexts
    Ls,
    /// Set the current context
    Use {
        /// Name of the context
        name: String,
    },
    /// Save --endpoint, --ca, --cert and --key (or their variables) as a new context
    Add {
        /// Name of the new context
        name: String,
        /// The default queue in this context
        #[arg(long)]
        queue: Option<String>,
    },
    /// Remove a context, but keep its certificate files
    Rm {
        /// Name of the context
        name: String,
    },
    /// Trust the current ./.millgrid.toml, even if it selects a grid or belongs to another user
    Trust,
}

/// Shows and changes which configuration is followed. No grid is asked.
pub fn run(verb: Verb, globals: &Globals) -> Result<(), Failure> {
    let done = match verb {
        Verb::Ls => return list(globals),
        Verb::Use { name } => return switch_to(&name, globals),
        Verb::Add { name, queue } => {
            add(&name, queue, globals)?;
            format!("the context `{name}` was added; next: millgrid context use {name}")
        }
        Verb::Rm { name } => {
            contexts::remove(&file_with(&name)?, &name)?;
            format!("the context `{name}` was removed")
        }
        Verb::Trust => {
            config::trust(Path::new(config::project::FILE))?;
            "`.millgrid.toml` in this directory is trusted until its grid settings change"
                .to_owned()
        }
    };

    terminal::note(globals.quiet, &done);
    Ok(())
}

fn list(globals: &Globals) -> Result<(), Failure> {
    let listed = origins::contexts(globals)?;
    Formatter::new(globals.output).rows(&listed)?;

    if listed.is_empty() {
        let note = "no contexts; create one with `millgrid login`, `millgrid context add` or `millgrid dev`";
        terminal::note(globals.quiet, note);
    }
    Ok(())
}

fn switch_to(name: &str, globals: &Globals) -> Result<(), Failure> {
    contexts::set_current(&file_with(name)?, name)?;
    terminal::note(globals.quiet, &format!("switched to context `{name}`"));

    let listed = origins::contexts(globals)?;
    let is_current = listed.iter().any(|one| one.current && one.name == name);
    let is_overridden = !is_current || given(&globals.endpoint).is_some();
    if is_overridden {
        let note = "an environment variable or `.millgrid.toml` overrides it here: see `millgrid config explain`";
        terminal::note(globals.quiet, note);
    }
    Ok(())
}

fn own_file() -> Result<PathBuf, Failure> {
    config::user_file().ok_or_else(|| {
        Failure::usage("", "can't find a home directory to store contexts in").hint("set HOME")
    })
}

/// The user's own file, if it has this context. One of a project would be missing in every other folder.
fn file_with(name: &str) -> Result<PathBuf, Failure> {
    let file = own_file()?;
    let known = contexts::names(&file)?;
    if known.iter().any(|known| known == name) {
        return Ok(file);
    }
    let near = nearest(name, known.iter().map(String::as_str))
        .map(|near| format!("did you mean `{near}`?"));
    Err(Failure::not_found(format!(
        "there is no context `{name}` in `{}`",
        file.display()
    ))
    .hint(near.unwrap_or_else(|| "list them with `millgrid context ls`".to_owned())))
}

fn add(name: &str, queue: Option<String>, globals: &Globals) -> Result<(), Failure> {
    if !is_valid_name(name) {
        let message = format!("`{name}` is not a valid context name");
        let hint = "use letters, digits, `-`, `_`, `.` and `@`; `dev` belongs to `millgrid dev`";
        return Err(Failure::usage("", message).hint(hint));
    }

    let file = own_file()?;
    let is_taken = contexts::names(&file)?.iter().any(|known| known == name);
    if is_taken {
        let hint = format!("choose another name, or remove it with `millgrid context rm {name}`");
        return Err(Failure::conflict(format!("context `{name}` already exists")).hint(hint));
    }

    let mut keys = Table::new();
    keys["endpoints"] = value(endpoints(globals)?);
    for (option, path) in [
        ("ca", &globals.ca),
        ("cert", &globals.cert),
        ("key", &globals.key),
    ] {
        if let Some(path) = given(path) {
            keys[option] = value(absolute_path(option, path)?);
        }
    }
    keys.extend(queue.map(|queue| ("queue", queue)));

    contexts::add(&file, name, keys)
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_alphanumeric() || "-_.@".contains(letter);
    let is_plain = name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed);

    is_plain && name != config::DEV_CONTEXT
}

/// The URLs of `--endpoint`, each of which must be an https URL or a tunnel.
fn endpoints(globals: &Globals) -> Result<Array, Failure> {
    const HINT: &str = "write `--endpoint https://HOST:7070`";
    let Some(text) = given(&globals.endpoint) else {
        return Err(Failure::usage("endpoint", "a context needs an endpoint").hint(HINT));
    };

    let urls: Vec<&str> = text.split(',').map(str::trim).collect();
    for url in &urls {
        if !is_https(url) && url.parse::<tunnel::Target>().is_err() {
            let message = format!("`{url}` is not an https URL");
            return Err(Failure::usage("endpoint", message).hint(HINT));
        }
    }
    Ok(urls.into_iter().collect())
}

fn is_https(url: &str) -> bool {
    url.parse::<Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"))
}

/// The absolute path of the file that an option names, which must exist.
fn absolute_path(option: &str, path: &Path) -> Result<String, Failure> {
    // Links are kept: whatever renews a certificate may point them elsewhere.
    match fs::metadata(path).and_then(|_| path::absolute(path)) {
        Ok(absolute) => Ok(absolute.display().to_string()),
        Err(error) => Err(Failure::file(&format!("read --{option}"), path, &error)),
    }
}
