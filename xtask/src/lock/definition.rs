//! Reads the hand-written requirements of the Python environments.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, bail};
use toml::{Table, Value};

/// The file with a table for each environment, below the repository. Its first lines describe the keys.
pub const DEFINITIONS: &str = "xtask/python/environments.toml";

/// The oldest Python that the README allows.
const OLDEST_PYTHON: &str = "3.10";

/// The definition of one environment.
pub struct Definition {
    /// The requirements in pip's syntax, with the included ones, sorted.
    pub requirements: Vec<String>,
    /// Requirements that replace those of other packages.
    pub overrides: Vec<String>,
    /// The oldest Python on which the lock must install, such as `3.10`.
    pub oldest_python: String,
    /// Whether the packages are byte-compiled when they are installed.
    pub compiles_bytecode: bool,
}

impl Definition {
    /// Reads the definitions of the repository in `root`, by name.
    pub fn read_all(root: &Path) -> anyhow::Result<BTreeMap<String, Self>> {
        let mut definitions = BTreeMap::new();

        for (name, table) in read_toml(&root.join(DEFINITIONS))? {
            let definition = Self::parse(root, table)
                .with_context(|| format!("invalid environment `{name}` in {DEFINITIONS}"))?;
            definitions.insert(name, definition);
        }
        Ok(definitions)
    }

    fn parse(root: &Path, table: Value) -> anyhow::Result<Self> {
        let mut definition = Self {
            requirements: Vec::new(),
            overrides: Vec::new(),
            oldest_python: OLDEST_PYTHON.to_owned(),
            compiles_bytecode: true,
        };

        for (key, value) in table.try_into::<Table>()? {
            match key.as_str() {
                "requirements" => definition.requirements.extend(strings(value)?),
                "include" => {
                    for reference in strings(value)? {
                        definition.requirements.extend(included(root, &reference)?);
                    }
                }
                "overrides" => definition.overrides = strings(value)?,
                "oldest-python" => definition.oldest_python = value.try_into()?,
                "bytecode" => definition.compiles_bytecode = value.try_into()?,
                _ => bail!("unknown key `{key}`; the file's first lines list the keys"),
            }
        }

        definition.requirements.sort();
        Ok(definition)
    }
}

/// The list that a reference such as `python/pyproject.toml#project.dependencies` names.
fn included(root: &Path, reference: &str) -> anyhow::Result<Vec<String>> {
    let (file, keys) = reference
        .split_once('#')
        .with_context(|| format!("invalid include `{reference}`; expected PATH#KEY"))?;

    let document = Value::Table(read_toml(&root.join(file))?);
    let list = keys
        .split('.')
        .try_fold(&document, |table, key| table.get(key))
        .with_context(|| format!("{file} has no key `{keys}`"))?;

    strings(list.clone())
}

fn strings(list: Value) -> anyhow::Result<Vec<String>> {
    Ok(list.try_into()?)
}

fn read_toml(path: &Path) -> anyhow::Result<Table> {
    let failure = || format!("can't read {}", path.display());
    let text = fs::read_to_string(path).with_context(failure)?;
    text.parse().with_context(failure)
}
