//! `--each-line`: empty lines count, and so do blanks.

use proto::v1::JobSpec;
use serde_json::Value;

use super::{Found, Input, Writer};
use crate::{failure::Failure, submission::placeholders};

pub(super) fn read(input: &mut Input, spec: &JobSpec, writer: &mut Writer<'_>) -> Result<Found, Failure> {
    let names = vec!["line".to_owned()];
    placeholders::check(spec, &names)?;
    let mut buffer = Vec::new();
    while let Some(line) = input.next_line(&mut buffer)? {
        let row = Value::String(line.to_owned()).to_string();
        writer.add(&row, || input.place())?;
    }
    Ok((names, Vec::new()))
}
