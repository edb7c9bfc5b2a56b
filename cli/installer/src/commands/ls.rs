//! `millgrid aws ls`

use std::collections::BTreeSet;

use cli_base::{
    failure::Failure,
    view::{Column, Row, output::Formatter},
};
use serde::Serialize;

use crate::{
    account::{self, Account, GLOBAL_REGION},
    addons::{self, Addon},
    console::Console,
    cost,
    settings::Size,
    state::{GridRecord, Phase, StateDirectory},
    state_copy,
};

/// A grid. One without a record, such as a grid made with plain Terraform, has only the first three fields.
#[derive(Default, Serialize)]
struct GridRow {
    name: String,
    account: String,
    region: String,
    size: Option<Size>,
    with: BTreeSet<Addon>,
    phase: Option<Phase>,
    admin: Option<String>,
    idle_dollars_per_month: Option<u32>,
    /// `None` if another machine manages the grid.
    state_directory: Option<String>,
}

/// Lists this machine's grids, and the account's others as far as AWS answers.
pub async fn run(console: Console, output: Formatter) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for state in StateDirectory::all() {
        rows.extend(local(&state).inspect_err(|failure| console.warn(&failure.to_string())));
    }
    match remote(&rows, console).await {
        Ok(others) => rows.extend(others),
        Err(failure) => console.warn(&format!("only this machine's grids are listed: {failure}")),
    }
    output.rows(&rows)
}

fn local(state: &StateDirectory) -> Result<GridRow, Failure> {
    let record = state.require()?;
    let dollars = cost::total(&cost::current(state, &record)?);
    Ok(GridRow {
        state_directory: Some(state.path.display().to_string()),
        ..GridRow::new(&state.name, record, dollars)
    })
}

async fn remote(known: &[GridRow], console: Console) -> Result<Vec<GridRow>, Failure> {
    let any_region = known.first().map_or(GLOBAL_REGION, |row| &row.region);
    let account = Account::identify(
        account::configured_region()
            .await
            .as_deref()
            .unwrap_or(any_region),
    )
    .await?;
    let mut rows = Vec::new();
    for (name, region) in state_copy::grids(&account).await? {
        if known
            .iter()
            .any(|row| row.name == name && row.region == region && row.account == account.id)
        {
            continue;
        }
        let copy = state_copy::download(&account, &name, &region).await;
        rows.push(
            match copy
                .inspect_err(|failure| console.warn(&format!("no details of `{name}`: {failure}")))
            {
                Ok(Some(copy)) => GridRow::new(&name, copy.record, copy.idle_dollars_per_month),
                _ => GridRow {
                    name,
                    account: account.id.clone(),
                    region,
                    ..GridRow::default()
                },
            },
        );
    }
    Ok(rows)
}

impl GridRow {
    fn new(name: &str, record: GridRecord, dollars: u32) -> Self {
        Self {
            name: name.to_owned(),
            account: record.account,
            region: record.settings.region,
            size: Some(record.settings.size),
            with: record.settings.with,
            phase: Some(record.phase),
            admin: Some(record.admin),
            idle_dollars_per_month: Some(dollars),
            state_directory: None,
        }
    }
}

impl Row for GridRow {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |grid| grid.name.clone()),
        ("REGION", |grid| grid.region.clone()),
        ("SIZE", |grid| {
            grid.size.map_or("-".to_owned(), |size| size.to_string())
        }),
        ("STATE", |grid| {
            grid.phase.map_or("-", Phase::describe).to_owned()
        }),
        ("IDLE/MONTH", |grid| {
            grid.idle_dollars_per_month
                .map_or("-".to_owned(), |dollars| format!("${dollars}"))
        }),
        ("ADMIN", |grid| {
            grid.admin.as_deref().unwrap_or("-").to_owned()
        }),
        ("MANAGED", |grid| {
            if grid.state_directory.is_some() {
                "here"
            } else {
                "elsewhere"
            }
            .to_owned()
        }),
    ];
    const WIDE: &'static [Column<Self>] = &[
        ("ACCOUNT", |grid| grid.account.clone()),
        ("WITH", |grid| addons::list(&grid.with)),
    ];
    const CSV: &'static str =
        "name account region size phase admin idle_dollars_per_month state_directory";
}
