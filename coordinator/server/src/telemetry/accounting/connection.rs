//! One connection to the accounting database. Every wait has a timeout.

use std::{collections::BTreeSet, time::Duration};

use serde_json::Value;
use tokio::{
    task::AbortHandle,
    time::{Instant, timeout},
};
use tokio_postgres::{Client, error::SqlState, types::Type};
use tracing::{info, warn};

use super::{
    DatabaseError,
    tables::{INHERITED, LostUsage, Table},
    tls,
};
use crate::{config::Accounting, secrets::Secrets};

/// The timeout for reaching one of the server's addresses, unless the URL sets one.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a login and of a statement.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The server gives up before the client does. Otherwise every retry would leave one more session waiting for a lock.
const SET_TIMEOUTS: &str = "SET statement_timeout = '15s'; SET lock_timeout = '5s'";
/// An older connection isn't used again, because a NAT gateway or a firewall may have forgotten it.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(300);

/// A session, which ends when it is dropped.
pub struct Connection {
    client: Client,
    driver: AbortHandle,
    opened: Instant,
    /// The tables of an older release that this user may not alter.
    outdated: BTreeSet<&'static str>,
}

impl Connection {
    /// Connects with the password and the certificate authorities as they are now.
    pub async fn open(settings: &Accounting, secrets: &Secrets) -> Result<Self, DatabaseError> {
        let mut server = settings.server.clone();
        server.application_name(settings.server.get_application_name().unwrap_or("millgrid"));
        server.connect_timeout(
            settings
                .server
                .get_connect_timeout()
                .copied()
                .unwrap_or(DIAL_TIMEOUT),
        );
        if let Some(source) = settings.password() {
            server.password(secrets.read(source).await?);
        }
        let tls = tls::connector(settings).await?;
        let (client, driver) = within_timeout(server.connect(tls))
            .await?
            .map_err(DatabaseError::Connect)?;
        let connection = Self {
            client,
            driver: tokio::spawn(driver).abort_handle(),
            opened: Instant::now(),
            outdated: BTreeSet::new(),
        };
        within_timeout(connection.client.batch_execute(SET_TIMEOUTS))
            .await?
            .map_err(DatabaseError::Connect)?;
        Ok(connection)
    }

    /// Whether the connection is worth using for another write.
    pub fn is_usable(&self) -> bool {
        !self.client.is_closed() && self.opened.elapsed() < MAX_CONNECTION_AGE
    }

    /// Writes all rows or none. The table is created only if it is missing, so an existing one needs no right to create it.
    pub async fn upsert(&mut self, table: &Table, rows: &[Value]) -> Result<(), DatabaseError> {
        match self.insert(table, rows).await {
            Err(DatabaseError::Write { error, .. })
                if error.code() == Some(&SqlState::UNDEFINED_TABLE) =>
            {
                let created =
                    within_timeout(self.client.batch_execute(&table.create_statement())).await?;
                created.map_err(|error| DatabaseError::Create {
                    table: table.name,
                    error,
                })?;
                info!(
                    table = table.name,
                    "created an accounting table; `millgrid accounting load` adds earlier jobs"
                );
                self.insert(table, rows).await
            }
            outcome => outcome,
        }
    }

    async fn insert(&mut self, table: &Table, rows: &[Value]) -> Result<(), DatabaseError> {
        let is_restored = rows.iter().any(|row| row.get(INHERITED).is_some());
        let rows = serde_json::to_string(rows).expect("JSON values can be serialized");

        let lost_usage = if is_restored && !self.outdated.contains(table.name) {
            self.take_over(table, &rows).await?
        } else {
            LostUsage::Ignored
        };
        self.execute(table, &table.upsert_statement(lost_usage), &rows)
            .await
    }

    /// Takes over the rows that a lost cluster wrote, and adds the column for that to a table which lacks it.
    async fn take_over(&mut self, table: &Table, rows: &str) -> Result<LostUsage, DatabaseError> {
        let statement = table.takeover_statement();
        match self.execute(table, &statement, rows).await {
            Err(DatabaseError::Write { error, .. })
                if error.code() == Some(&SqlState::UNDEFINED_COLUMN) => {}
            outcome => return outcome.map(|()| LostUsage::Added),
        }

        let upgrade = table.upgrade_statement();
        let upgraded = within_timeout(self.client.batch_execute(&upgrade)).await?;
        match upgraded {
            Ok(()) => {
                self.execute(table, &statement, rows).await?;
                Ok(LostUsage::Added)
            }
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                warn!(
                    "accounting can't add up what a job used before and after the restore; as the table's owner, run `{upgrade}`"
                );
                self.outdated.insert(table.name);
                Ok(LostUsage::Ignored)
            }
            Err(error) => Err(DatabaseError::Write {
                table: table.name,
                error,
            }),
        }
    }

    /// Runs a statement whose one parameter is the JSON array `rows`.
    async fn execute(
        &self,
        table: &Table,
        statement: &str,
        rows: &str,
    ) -> Result<(), DatabaseError> {
        let executed =
            within_timeout(self.client.execute_typed(statement, &[(&rows, Type::TEXT)])).await?;
        executed.map(drop).map_err(|error| DatabaseError::Write {
            table: table.name,
            error,
        })
    }
}

impl Drop for Connection {
    /// Without its client, the driver logs out and ends. It would wait for ever for a server that hangs.
    fn drop(&mut self) {
        let driver = self.driver.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                tokio::time::sleep(DIAL_TIMEOUT).await;
                driver.abort();
            });
        }
    }
}

async fn within_timeout<T>(answer: impl Future<Output = T>) -> Result<T, DatabaseError> {
    timeout(ANSWER_TIMEOUT, answer)
        .await
        .map_err(|_| DatabaseError::Timeout(ANSWER_TIMEOUT))
}
