//! `cargo deny` by `deny.toml`, and a planted fault for each of its checks, which it must find.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::ensure;

use super::{StepContext, Tally};
use crate::{
    process::{self, Ended},
    python::on_path,
    tools,
};

/// The version of `cargo deny`, which is installed as a binary if possible: to compile it takes minutes.
const VERSION: &str = "0.19.0";
/// The default advisory database of `cargo deny`.
const DATABASE: &str = "https://github.com/RustSec/advisory-db";
/// A database that hasn't answered by then can't be reached.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(15);
/// The platform, as in `deny.toml`. Crates for other systems aren't even downloaded.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";

/// Makes a database with one invented advisory, about a crate that every program uses.
const PLANT: &str = r#"mkdir -p crates/bytes
cat > crates/bytes/RUSTSEC-2020-9999.md << 'END'
```toml
[advisory]
id = "RUSTSEC-2020-9999"
package = "bytes"
date = "2020-01-01"

[versions]
patched = []
```

# Planted

Invented for a test.
END
unset GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE
git init --quiet --initial-branch main
git add crates
git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit --quiet --message planted"#;

struct Deny<'a> {
    context: &'a StepContext<'a>,
    program: PathBuf,
    metadata: PathBuf,
}

/// Checks licences and sources, and advisories where their database can be reached.
pub fn run(context: &StepContext) -> anyhow::Result<Tally> {
    let program = match program(context) {
        Ok(program) => program,
        Err(error) => return Ok(context.skip(error)),
    };
    let workspace = context.workspace;
    let folder = tempfile::tempdir()?;
    let deny = Deny {
        context,
        program,
        metadata: folder.path().join("metadata.json"),
    };
    let metadata = workspace.output(&[
        "metadata",
        "--locked",
        "--format-version",
        "1",
        "--filter-platform",
        PLATFORM,
    ])?;
    fs::write(&deny.metadata, metadata)?;

    let config = workspace.root.join("deny.toml");
    let mut checks = vec!["licenses", "sources"];
    if on_path("git").is_none() {
        let skipped = context.skip("advisories, because git is not installed");
        return Ok(skipped + context.check("deny", &mut deny.check(&config, &checks))?);
    }
    let mut tally = Tally::EMPTY;
    if deny.fetch(&config, &[])? {
        checks.push("advisories");
    } else {
        tally +=
            context.skip_even_in_ci(format!("advisories, because {DATABASE} can't be reached"));
    }
    tally += context.check("deny", &mut deny.check(&config, &checks))?;
    tally += deny.planted(&fs::read_to_string(config)?, folder.path())?;
    Ok(tally)
}

fn program(context: &StepContext) -> anyhow::Result<PathBuf> {
    if on_path("micromamba").is_none() {
        let compile = || tools::cargo(context.workspace, "cargo-deny", VERSION, context.interrupt);
        return on_path("cargo-deny").map_or_else(compile, Ok);
    }
    let package = format!("cargo-deny={VERSION}");
    Ok(
        tools::conda(context.workspace, "deny", &package, context.interrupt)?
            .join("bin/cargo-deny"),
    )
}

impl Deny<'_> {
    /// Updates the advisories; false if their server doesn't answer. Any other failure is an error.
    fn fetch(&self, config: &Path, environment: &[(&str, &str)]) -> anyhow::Result<bool> {
        let StepContext {
            logs,
            interrupt,
            workspace,
            ..
        } = self.context;
        let mut ask = Command::new("git");
        ask.args(["ls-remote", DATABASE, "HEAD"])
            .env("GIT_TERMINAL_PROMPT", "0")
            .envs(environment.iter().copied());
        if process::run_into(
            &mut ask,
            &logs.join("deny-database.log"),
            DATABASE_TIMEOUT,
            interrupt,
        )?
        .0 != Ended::Success
        {
            return Ok(false);
        }
        let mut fetch = Command::new(&self.program);
        fetch
            .current_dir(&workspace.root)
            .args(["fetch", "db", "--config"])
            .arg(config);
        let (ended, output) = self
            .context
            .logged("deny-database", fetch.envs(environment.iter().copied()))?;
        ensure!(
            ended == Ended::Success,
            "the advisories can't be fetched: {output}"
        );
        Ok(true)
    }

    fn check(&self, config: &Path, checks: &[&str]) -> Command {
        let mut check = Command::new(&self.program);
        check.current_dir(&self.context.workspace.root);
        check
            .args([
                "--workspace",
                "--frozen",
                "--color",
                "never",
                "check",
                "--hide-inclusion-graph",
            ])
            .args(checks);
        check
            .arg("--config")
            .arg(config)
            .arg("--metadata-path")
            .arg(&self.metadata);
        check
    }

    /// The same steps with a local database in the place of the real one, one licence less, and no registry.
    fn planted(&self, config: &str, folder: &Path) -> anyhow::Result<Tally> {
        let database = folder.join("database");
        fs::create_dir(&database)?;
        tools::script(&database, PLANT, &[], self.context.interrupt)?;
        let stricter = config
            .replace(
                "[advisories]\n",
                &format!("[advisories]\ndb-path = {:?}\n", folder.join("fetched")),
            )
            .replace("\"ISC\",", "")
            .replace("[sources]\n", "[sources]\nallow-registry = []\n");
        let config = folder.join("deny.toml");
        let key = format!("url.{}.insteadOf", database.display());
        fs::write(&config, stricter)?;
        let redirect = [
            ("GIT_CONFIG_COUNT", "1"),
            ("GIT_CONFIG_KEY_0", &key),
            ("GIT_CONFIG_VALUE_0", DATABASE),
        ];
        ensure!(
            self.fetch(&config, &redirect)?,
            "the planted database can't be read"
        );
        let mut check = self.check(&config, &["advisories", "licenses", "sources"]);
        let (ended, output) = self.context.logged("deny-planted", &mut check)?;
        let faults = [
            "error[vulnerability]: Planted",
            "error[rejected]",
            "error[source-not-allowed]",
        ];
        if ended != Ended::Success && faults.iter().all(|fault| output.contains(fault)) {
            return Ok(Tally::PASSED);
        }
        self.context.say(format!(
            "a planted fault was not found; expected are {faults:?}"
        ));
        self.context.show("deny-planted", ended, &output);
        Ok(Tally::FAILED)
    }
}
