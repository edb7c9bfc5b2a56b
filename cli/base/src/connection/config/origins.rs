//! The configuration's values, and the source of each.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::ValueEnum;

use super::{
    Config, DEV_CONTEXT, File, NamedContext, chosen, files, find, given_endpoint, project,
};
use crate::{
    connection::globals::{Globals, given},
    failure::Failure,
    grammar::duration,
    terminal,
    view::{
        self,
        config::{ContextRow, Setting},
        output::Format,
    },
};

/// All contexts, by name. It works though `current` names none of them, so that this can be put right.
pub fn contexts(globals: &Globals) -> Result<Vec<ContextRow>, Failure> {
    let (files, doubt) = files(globals)?;
    if let Some(doubt) = doubt {
        terminal::note(globals.quiet, &doubt.remark(Path::new(project::FILE)));
    }
    let current = chosen(globals, &files).unwrap_or_else(|| DEV_CONTEXT.to_owned());
    let names: BTreeSet<&String> = files.iter().flat_map(|file| file.context.keys()).collect();
    let listed = |name: &String| {
        let NamedContext {
            endpoints, queue, ..
        } = find(&files, name).unwrap_or_default();
        ContextRow {
            name: name.clone(),
            current: *name == current,
            endpoints: endpoints.unwrap_or_default(),
            queue,
        }
    };
    Ok(names.into_iter().map(listed).collect())
}

impl Config {
    /// The warning that the project's file is ignored, if that file would choose the grid.
    pub fn doubt_remark(&self) -> Option<String> {
        self.doubt
            .map(|doubt| doubt.remark(Path::new(project::FILE)))
    }

    /// Each setting with the value that holds, its source, and the sources that it overrides.
    pub fn explain(&self, globals: &Globals) -> Vec<Setting> {
        let option = |name: &str, is_given: bool| {
            let is_flag = globals.flags.iter().any(|flag| flag == name);
            is_given.then(|| {
                if is_flag {
                    format!("--{name}")
                } else {
                    format!("MILLGRID_{}", name.to_uppercase())
                }
            })
        };
        let setting = |name, value, first: Option<String>, has: &dyn Fn(&File) -> bool| {
            let files = self
                .files
                .iter()
                .filter(|file| has(file))
                .map(|file| file.path.display().to_string());
            let mut sources = first.into_iter().chain(files);
            let source = sources.next().unwrap_or_else(|| "default".to_owned());
            Setting {
                name,
                value,
                source,
                overrides: sources.collect(),
            }
        };
        let of_context = |name, value, first, has: fn(&NamedContext) -> bool| {
            setting(name, value, first, &|file| {
                file.context.get(&self.context).is_some_and(has)
            })
        };
        let file = |name, value: &Option<PathBuf>, asked: &Option<PathBuf>, has| {
            let value = value.as_ref().map(|path| path.display().to_string());
            of_context(name, value, option(name, given(asked).is_some()), has)
        };
        let context = option("context", given(&globals.context).is_some());
        let endpoint = option("endpoint", given_endpoint(globals).is_some());
        let queue = std::env::var("MILLGRID_SUBMIT_QUEUE").ok();
        let queue_source = option("submit_queue", queue.is_some());
        let queue = queue
            .or(self.queue.clone())
            .unwrap_or_else(|| "default".to_owned());
        let output = self
            .output
            .unwrap_or(Format::Table)
            .to_possible_value()
            .map(|value| value.get_name().to_owned());
        let timeout = duration::exact(globals.timeout.unwrap_or(client::DEFAULT_TIMEOUT));
        vec![
            setting("context", Some(self.context.clone()), context, &|file| {
                file.current.is_some()
            }),
            of_context(
                "endpoints",
                view::text(&self.endpoints.join(",")),
                endpoint,
                |it| it.endpoints.is_some(),
            ),
            file("ca", &self.ca, &globals.ca, |it| it.ca.is_some()),
            file("cert", &self.cert, &globals.cert, |it| it.cert.is_some()),
            file("key", &self.key, &globals.key, |it| it.key.is_some()),
            of_context("queue", Some(queue), queue_source, |it| it.queue.is_some()),
            of_context(
                "output",
                output,
                option("output", globals.output.is_some()),
                |it| it.output.is_some(),
            ),
            setting(
                "timeout",
                Some(timeout),
                option("timeout", globals.timeout.is_some()),
                &|_| false,
            ),
        ]
    }
}
