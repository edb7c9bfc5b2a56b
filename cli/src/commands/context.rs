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
    let note = |text: &str| terminal::note(globals.quiet, text);
    match verb {
        Verb::Ls => {
            let listed = origins::contexts(globals)?;
            Formatter::new(globals.output).rows(&listed)?;
            if listed.is_empty() {
                note(
                    "no contexts; create one with `millgrid login`, `millgrid context add` or `millgrid dev`",
                );
            }
        }
        Verb::Use { name } => {
            contexts::set_current(&file_with(&name)?, &name)?;
            note(&format!("switched to context `{name}`"));
            let holds = origins::contexts(globals)?
                .iter()
                .any(|one| one.current && one.name == name);
            if !holds || given(&globals.endpoint).is_some() {
                note(
                    "an environment variable or `.millgrid.toml` overrides it here: see `millgrid config explain`",
                );
            }
        }
        Verb::Add { name, queue } => {
            add(&name, queue, globals)?;
            note(&format!(
                "the context `{name}` was added; next: millgrid context use {name}"
            ));
        }
        Verb::Rm { name } => {
            contexts::remove(&file_with(&name)?, &name)?;
            note(&format!("the context `{name}` was removed"));
        }
        Verb::Trust => {
            config::trust(Path::new(config::project::FILE))?;
            note("`.millgrid.toml` in this directory is trusted until its grid settings change");
        }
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
    let is_plain = name.starts_with(char::is_alphanumeric)
        && name
            .chars()
            .all(|it| it.is_alphanumeric() || "-_.@".contains(it));
    if !is_plain || name == config::DEV_CONTEXT {
        return Err(
            Failure::usage("", format!("`{name}` is not a valid context name")).hint(
                "use letters, digits, `-`, `_`, `.` and `@`; `dev` belongs to `millgrid dev`",
            ),
        );
    }
    let file = own_file()?;
    if contexts::names(&file)?.iter().any(|known| known == name) {
        return Err(
            Failure::conflict(format!("context `{name}` already exists")).hint(format!(
                "choose another name, or remove it with `millgrid context rm {name}`"
            )),
        );
    }
    let wrong = |message: String| {
        Failure::usage("endpoint", message).hint("write `--endpoint https://HOST:7070`")
    };
    let urls = given(&globals.endpoint)
        .ok_or_else(|| wrong("a context needs an endpoint".to_owned()))?
        .split(',')
        .map(str::trim);
    let is_https = |url: &&str| {
        url.parse::<Uri>()
            .is_ok_and(|url| url.scheme_str() == Some("https"))
    };
    if let Some(url) = urls
        .clone()
        .find(|url| !is_https(url) && url.parse::<tunnel::Target>().is_err())
    {
        return Err(wrong(format!("`{url}` is not an https URL")));
    }
    let mut keys = Table::new();
    keys["endpoints"] = value(urls.collect::<Array>());
    for (option, path) in [
        ("ca", &globals.ca),
        ("cert", &globals.cert),
        ("key", &globals.key),
    ] {
        let Some(path) = given(path) else { continue };
        // Links are kept: whatever renews a certificate may point them elsewhere.
        let absolute = fs::metadata(path).and_then(|_| path::absolute(path));
        let absolute =
            absolute.map_err(|error| Failure::file(&format!("read --{option}"), path, &error))?;
        keys[option] = value(absolute.display().to_string());
    }
    keys.extend(queue.map(|queue| ("queue", queue)));
    contexts::add(&file, name, keys)
}
