//! The output of an `up` that has finished.

use std::collections::BTreeSet;

use cli_base::failure::Failure;
use proto::v1::GetFoldersRequest;
use serde::Serialize;

use crate::{
    addons::{Addon, access::Access},
    commands::summary::SMALL_RISKS,
    connection::Connection,
    cost::{self, CostItem},
    settings::Size,
    state::{GridRecord, StateDirectory},
    terraform::{Outputs, StateFile},
    test_job::{self, TestJob},
};

/// A running grid, for people and for `-o json`.
#[derive(Serialize)]
pub struct UpReport {
    name: String,
    endpoint: String,
    bucket: Option<String>,
    state_directory: String,
    size: Size,
    with: BTreeSet<Addon>,
    addons: Access,
    #[serde(skip)]
    instructions: Vec<String>,
    /// The prefixes to which the admin's jobs can write.
    folders: Vec<String>,
    idle_costs: Vec<CostItem>,
    idle_dollars_per_month: u32,
    test_job: Option<TestJob>,
}

impl UpReport {
    /// Describes the grid as it is now.
    pub async fn new(
        state: &StateDirectory,
        record: &GridRecord,
        connection: &Connection,
        test_job: Option<TestJob>,
    ) -> Result<Self, Failure> {
        let Outputs { bucket, addons, .. } = StateFile::of(&state.terraform()).outputs()?;
        let idle_costs = cost::current(state, record)?;
        let folders = match connection
            .grid()
            .await?
            .identities()
            .folders(GetFoldersRequest::default())
            .await
        {
            Ok(folders) if folders.limited => folders.write,
            Ok(_) => bucket
                .iter()
                .map(|bucket| format!("s3://{bucket}/jobs/"))
                .collect(),
            Err(_) => Vec::new(),
        };
        Ok(Self {
            name: state.name.clone(),
            endpoint: connection.endpoint.clone(),
            bucket,
            state_directory: state.path.display().to_string(),
            size: record.settings.size,
            with: record.settings.with.clone(),
            instructions: addons.instructions(state, &record.settings),
            addons,
            folders,
            idle_dollars_per_month: cost::total(&idle_costs),
            idle_costs,
            test_job,
        })
    }

    /// The report for people.
    pub fn lines(&self) -> Vec<String> {
        let name = &self.name;
        let retry = test_job::retry_command(name);
        let test = self.test_job.as_ref().map(|job| job.failure(&retry));
        let condition = match test {
            None => "is ready",
            Some(None) => "has run its test job",
            Some(Some(_)) => "exists",
        };
        let mut lines = vec![format!(
            "The grid `{name}` {condition}, and is your current context."
        )];
        lines.push(format!(
            "It costs {} while idle, until you run `millgrid aws down {name}`.",
            cost::describe(&self.idle_costs)
        ));
        if self.size == Size::Small {
            lines.push(format!(
                "It has {SMALL_RISKS}; `millgrid aws up {name} --size standard` grows it."
            ));
        }
        lines.extend(
            self.folders
                .iter()
                .map(|folder| format!("Your jobs can read and write {folder}.")),
        );
        lines.extend_from_slice(&self.instructions);
        lines.push(format!(
            "Back up {}: it holds the only copy of the CA's key.",
            self.state_directory
        ));
        let overrides = [
            "MILLGRID_ENDPOINT",
            "MILLGRID_CONTEXT",
            "MILLGRID_CA",
            "MILLGRID_CERT",
            "MILLGRID_KEY",
        ];
        let set: Vec<&str> = overrides
            .into_iter()
            .filter(|name| std::env::var_os(name).is_some())
            .collect();
        if !set.is_empty() {
            lines.push(format!(
                "Your environment overrides the context; first run: unset {}",
                set.join(" ")
            ));
        }
        match test.flatten() {
            Some(failure) => lines.extend([
                format!("But {failure}"),
                format!("Next: {}", failure.hint_text()),
            ]),
            None => lines.push("Next: millgrid run -- echo hello".to_owned()),
        }
        lines
    }
}
