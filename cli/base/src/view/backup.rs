//! A backup of the grid's state.

use proto::v1;
use serde::Serialize;

use super::{
    Column, Row, mib,
    times::{Moment, age, moment},
};

/// A backup as JSON has it.
#[derive(Debug, Serialize)]
pub struct Backup {
    url: String,
    cluster_id: String,
    create_time: Moment,
    index: u64,
    size_bytes: u64,
}

impl From<&v1::Backup> for Backup {
    fn from(backup: &v1::Backup) -> Self {
        let v1::Backup {
            url,
            cluster_id,
            create_time,
            index,
            size_bytes,
        } = backup.clone();
        Self {
            url,
            cluster_id,
            create_time: moment(create_time),
            index,
            size_bytes,
        }
    }
}

impl Row for Backup {
    const TABLE: &'static [Column<Self>] = &[
        ("BACKUP", |backup| backup.url.clone()),
        ("AGE", |backup| age(backup.create_time)),
        ("INDEX", |backup| backup.index.to_string()),
        ("MIB", |backup| mib(backup.size_bytes)),
    ];
    const CSV: &'static str = "url cluster_id create_time index size_bytes";
}
