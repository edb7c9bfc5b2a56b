//! The failures of the accounting database, each with its way out.

use std::{error::Error, io, path::PathBuf, time::Duration};

use tokio_postgres::error::{DbError, SqlState};

use super::tables::Table;
use crate::secrets::SecretError;

/// The classes of SQLSTATE that one row can cause: data exception, constraint violation, a view's check option, program
/// limit, and an exception that a trigger raises.
const ROW_CLASSES: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// The classes that pass by themselves: connection exception, deadlock, lock timeout, and shutdown or statement timeout.
const TRANSIENT_CLASSES: [&str; 4] = ["08", "40", "55", "57"];

/// The failure of a write.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("`accounting_password`: {0}")]
    Password(#[from] SecretError),
    #[error("can't use the certificates in {}: {error}; set `accounting_ca` to a PEM file", .path.display())]
    CaFile { path: PathBuf, error: io::Error },
    #[error("this machine has no CA certificates ({0}); set `accounting_ca`")]
    NoAuthorities(io::Error),
    #[error("can't connect to the database: {}{}", cause(.0), connection_hint(.0))]
    Connect(tokio_postgres::Error),
    #[error("can't create the table {table}: {}; grant CREATE on the schema, or create the table as the manual shows", cause(.error))]
    Create {
        table: &'static str,
        error: tokio_postgres::Error,
    },
    #[error("can't write to {table}: {}", cause(.error))]
    Write {
        table: &'static str,
        error: tokio_postgres::Error,
    },
    #[error("the database didn't answer within {} s", .0.as_secs())]
    Timeout(Duration),
}

impl DatabaseError {
    /// The database's answer, if it objects to a row's content and would accept other rows.
    pub(super) fn row_refusal(&self, table: &Table) -> Option<&DbError> {
        let Self::Write { error, .. } = self else {
            return None;
        };
        error.as_db_error().filter(|answer| match *answer.code() {
            // An added column without a default, and a missing partition, would refuse all rows.
            SqlState::NOT_NULL_VIOLATION => table
                .columns()
                .any(|column| answer.column() == Some(column)),
            SqlState::CHECK_VIOLATION => answer.constraint().is_some(),
            _ => is_in(answer.code(), &ROW_CLASSES),
        })
    }

    /// Whether a retry may help although nobody changes a setting.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Password(error) => error.is_transient(),
            Self::CaFile { .. } | Self::NoAuthorities(_) => false,
            Self::Connect(error) | Self::Create { error, .. } | Self::Write { error, .. } => {
                match error.code() {
                    Some(code) => is_in(code, &TRANSIENT_CLASSES),
                    None => {
                        error.is_closed()
                            || (io_error(error).is_some() && !is_bad_certificate(error))
                    }
                }
            }
            Self::Timeout(_) => true,
        }
    }
}

fn is_in(code: &SqlState, classes: &[&str]) -> bool {
    classes.iter().any(|class| code.code().starts_with(class))
}

/// The error without the database's details, which may quote rows that the reader of a status may not see.
fn cause(error: &tokio_postgres::Error) -> String {
    error.as_db_error().map_or_else(
        || millgrid_aws::root_cause(error),
        |answer| format!("{:.300}", answer.message()),
    )
}

fn connection_hint(error: &tokio_postgres::Error) -> &'static str {
    if is_bad_certificate(error) {
        "; set `accounting_ca` to the server's CA, and use a host name that its certificate has"
    } else if error.code() == Some(&SqlState::INVALID_PASSWORD) {
        "; check the secret that `accounting_password` names"
    } else {
        ""
    }
}

fn is_bad_certificate(error: &tokio_postgres::Error) -> bool {
    let tls_error =
        io_error(error).and_then(|error| error.get_ref()?.downcast_ref::<rustls::Error>());
    matches!(tls_error, Some(rustls::Error::InvalidCertificate(_)))
}

fn io_error(error: &tokio_postgres::Error) -> Option<&io::Error> {
    error.source()?.downcast_ref()
}
