//! A license.

use proto::v1;
use serde::Serialize;

use super::{Column, Row};

/// A license as JSON has it.
#[derive(Debug, Serialize)]
pub struct License {
    name: String,
    total: u64,
    used: u64,
}

impl From<&v1::License> for License {
    fn from(license: &v1::License) -> Self {
        Self {
            name: license.name.clone(),
            total: license.total,
            used: license.used,
        }
    }
}

impl Row for License {
    const TABLE: &'static [Column<Self>] = &[
        ("NAME", |license| license.name.clone()),
        ("TOTAL", |license| license.total.to_string()),
        ("USED", |license| license.used.to_string()),
        // Running tasks keep their licenses when the total is lowered, so `used` may exceed it.
        ("FREE", |license| {
            license.total.saturating_sub(license.used).to_string()
        }),
    ];
    const CSV: &'static str = "name total used";
}
