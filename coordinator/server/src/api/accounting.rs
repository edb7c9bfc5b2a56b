//! `LoadAccounting`: writes a page of finished jobs to the accounting database, bypassing the outbox.
//!
//! A load therefore can't displace or delay the jobs that are ending now.

use std::time::Duration;

use proto::{
    ErrorReason,
    internal::call_request,
    v1::{GetHistoryRequest, LoadAccountingRequest, LoadAccountingResponse},
};
use tokio::{sync::Mutex, time::timeout};
use tonic::{Code, Extensions, Status};

use super::{Frontend, status};
use crate::telemetry::{
    accounting::{Database, DatabaseError},
    outbox,
};

/// The timeout for writing a page. A client gives up on a coordinator after ten seconds, and should learn the cause.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);

/// Serves the loads of one coordinator, one page at a time.
pub struct AccountingLoader {
    front: Frontend,
    database: Option<Mutex<Database>>,
}

impl AccountingLoader {
    pub fn new(front: Frontend) -> Self {
        let config = &front.member().config;
        let database = config
            .accounting
            .as_ref()
            .map(|settings| Mutex::new(Database::new(config, settings)));
        Self { front, database }
    }

    /// Loads one page for an admin. The first page of a load is audited.
    pub async fn load(
        &self,
        extensions: &Extensions,
        page: LoadAccountingRequest,
    ) -> Result<LoadAccountingResponse, Status> {
        self.front.check_admin(extensions, "LoadAccounting").await?;
        // A linearizable read fails on a coordinator that is cut off, whose state would lack jobs.
        self.front
            .unary(
                extensions,
                call_request::Request::GetHistory(GetHistoryRequest {}),
            )
            .await?;
        let loaded = self.write_page(page).await;
        if page == LoadAccountingRequest::default() {
            self.front
                .audit(extensions, "LoadAccounting", "", loaded.as_ref().err());
        }
        loaded
    }

    async fn write_page(
        &self,
        page: LoadAccountingRequest,
    ) -> Result<LoadAccountingResponse, Status> {
        let running = self.front.member().running()?;
        let mut database = self
            .database
            .as_ref()
            .ok_or_else(|| self.not_configured())?
            .lock()
            .await;
        let read = outbox::ended_page(running.core.inbox(), page, database.has_tasks()).await;
        let (ends, next) = read.map_err(|error| failed(Code::Unavailable, &error.to_string()))?;
        let written = timeout(WRITE_TIMEOUT, database.write(running.cluster_id(), &ends)).await;
        let written = written
            .unwrap_or(Err(DatabaseError::Timeout(WRITE_TIMEOUT)))
            .map_err(|error| {
                failed(
                    if error.is_transient() {
                        Code::Unavailable
                    } else {
                        Code::FailedPrecondition
                    },
                    &error.to_string(),
                )
            })?;
        Ok(LoadAccountingResponse {
            jobs: written.jobs,
            tasks: written.tasks,
            refused_rows: written.refusals.len() as u64,
            refusal: written.refusals.into_iter().next().unwrap_or_default(),
            next,
        })
    }

    fn not_configured(&self) -> Status {
        let message = format!(
            "coordinator {} has no accounting database",
            self.front.member().config.name
        );
        let hint = "set `accounting` in the configuration of all coordinators, and restart them";
        status::refused(
            Code::FailedPrecondition,
            ErrorReason::NoAccounting,
            &message,
            hint,
            "",
        )
    }
}

fn failed(code: Code, message: &str) -> Status {
    let hint = "run `millgrid accounting load` again when that is fixed; it never adds a row twice";
    status::refused(code, ErrorReason::AccountingFailed, message, hint, "")
}
