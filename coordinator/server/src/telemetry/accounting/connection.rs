//! One connection to the accounting database. Every wait has a timeout.

use std::time::Duration;

use serde_json::Value;
use tokio::{
    task::AbortHandle,
    time::{Instant, timeout},
};
use tokio_postgres::{Client, error::SqlState, types::Type};
use tracing::info;

use super::{DatabaseError, tables::Table, tls};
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
    pub async fn upsert(&self, table: &Table, rows: &[Value]) -> Result<(), DatabaseError> {
        let rows = serde_json::to_string(rows).expect("JSON values can be serialized");
        match self.insert(table, &rows).await {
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
                self.insert(table, &rows).await
            }
            outcome => outcome,
        }
    }

    async fn insert(&self, table: &Table, rows: &str) -> Result<(), DatabaseError> {
        let statement = table.upsert_statement();
        let inserted = within_timeout(
            self.client
                .execute_typed(&statement, &[(&rows, Type::TEXT)]),
        )
        .await?;
        inserted.map(drop).map_err(|error| DatabaseError::Write {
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
