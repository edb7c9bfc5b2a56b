//! An entry of the audit log.

use serde::{Deserialize, Serialize};

use super::{Column, Row, or_dash};

/// An action as coordinators write it down.
#[derive(Debug, Serialize, Deserialize)]
pub struct Action {
    time: String,
    index: u64,
    owner: String,
    from: Option<String>,
    request_id: Option<String>,
    action: String,
    target: Option<String>,
    outcome: String,
    reason: Option<String>,
}

impl Row for Action {
    const TABLE: &'static [Column<Self>] = &[
        ("TIME", |action| action.time.clone()),
        ("OWNER", |action| action.owner.clone()),
        ("FROM", |action| or_dash(action.from.as_ref())),
        ("ACTION", |action| action.action.clone()),
        ("TARGET", |action| or_dash(action.target.as_ref())),
        ("OUTCOME", |action| match &action.reason {
            Some(reason) => format!("{}: {reason}", action.outcome),
            None => action.outcome.clone(),
        }),
    ];
    const WIDE: &'static [Column<Self>] = &[
        ("INDEX", |action| action.index.to_string()),
        ("REQUEST ID", |action| or_dash(action.request_id.as_ref())),
    ];
    const CSV: &'static str = "time index owner from request_id action target outcome reason";

    fn id(&self) -> String {
        self.index.to_string()
    }
}
