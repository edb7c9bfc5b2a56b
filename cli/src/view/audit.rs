//! An entry of the audit log.

use serde::{Deserialize, Serialize};

use super::{Row, or_dash};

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
    fn headers(wide: bool) -> Vec<&'static str> {
        let mut headers = vec!["TIME", "OWNER", "FROM", "ACTION", "TARGET", "OUTCOME"];
        if wide {
            headers.extend(["INDEX", "REQUEST ID"]);
        }
        headers
    }

    fn cells(&self, wide: bool) -> Vec<String> {
        let outcome = match &self.reason {
            Some(reason) => format!("{}: {reason}", self.outcome),
            None => self.outcome.clone(),
        };
        let mut cells = vec![
            self.time.clone(),
            self.owner.clone(),
            or_dash(self.from.as_ref()),
            self.action.clone(),
            or_dash(self.target.as_ref()),
            outcome,
        ];
        if wide {
            cells.extend([self.index.to_string(), or_dash(self.request_id.as_ref())]);
        }
        cells
    }

    fn columns() -> &'static [&'static str] {
        &["time", "index", "owner", "from", "request_id", "action", "target", "outcome", "reason"]
    }

    fn id(&self) -> String {
        self.index.to_string()
    }
}
