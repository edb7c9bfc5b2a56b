//! The file of the time series: records of a length, a checksum and an encoded `Sample`.
//!
//! It is not synced, and no failure of it stops the coordinator: the other members have the same samples.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
};

use bytes::{Buf, Bytes};
use coordinator_core::series::{COARSE_STEP_S, FINE_STEP_S, Samples};
use proto::internal::Sample;
use tracing::warn;

const NAME: &str = "series";
/// The number of appended samples (6 hours) after which the file is rewritten without the expired ones.
const APPENDS: usize = 2_160;

pub struct SampleFile {
    path: PathBuf,
    /// The samples that may be appended before the file must be rewritten.
    space: usize,
    has_failed: bool,
}

impl SampleFile {
    /// Reads the samples up to the first damaged record.
    pub fn open(data_dir: &Path) -> (Self, Samples) {
        let path = data_dir.join(NAME);
        let mut samples = Samples::default();
        let mut rest = fs::read(&path).map(Bytes::from).unwrap_or_default();
        while let Some(sample) = read_record(&mut rest) {
            samples.insert(&sample);
        }
        // The first write replaces the file, which may end in a torn record.
        (
            Self {
                path,
                space: 0,
                has_failed: false,
            },
            samples,
        )
    }

    /// Stores the samples that were just added to `all`.
    pub fn store(&mut self, added: &[&Sample], all: &Samples) {
        if added.is_empty() {
            return;
        }
        let (stored, space) = match self.space.checked_sub(added.len()) {
            Some(space) => (self.append(added), space),
            None => (self.rewrite(all), APPENDS),
        };
        if let (Err(error), false) = (&stored, self.has_failed) {
            warn!(path = %self.path.display(), %error, "the time series can't be stored, and stay in memory");
        }
        (self.space, self.has_failed) = if stored.is_ok() {
            (space, false)
        } else {
            (0, true)
        };
    }

    fn append(&self, samples: &[&Sample]) -> io::Result<()> {
        let mut records = Vec::new();
        samples
            .iter()
            .for_each(|sample| write_record(&mut records, &sample.encode_to_vec()));
        OpenOptions::new()
            .append(true)
            .open(&self.path)?
            .write_all(&records)
    }

    fn rewrite(&self, all: &Samples) -> io::Result<()> {
        let mut records = Vec::new();
        let samples = [COARSE_STEP_S, FINE_STEP_S]
            .into_iter()
            .flat_map(|step_s| all.after(step_s, -1));
        samples.for_each(|(_, encoded)| write_record(&mut records, encoded));
        let new = self.path.with_extension("new");
        let written = fs::write(&new, records).and_then(|()| fs::rename(&new, &self.path));
        // A partial file would take the last free space of a full disk.
        written.inspect_err(|_| _ = fs::remove_file(&new))
    }
}

fn write_record(records: &mut Vec<u8>, encoded: &[u8]) {
    records.extend((encoded.len() as u32).to_le_bytes());
    records.extend(crc32c::crc32c(encoded).to_le_bytes());
    records.extend(encoded);
}

fn read_record(rest: &mut Bytes) -> Option<Sample> {
    let length = rest.try_get_u32_le().ok()? as usize;
    let checksum = rest.try_get_u32_le().ok()?;
    let encoded = (length <= rest.len()).then(|| rest.split_to(length))?;
    (crc32c::crc32c(&encoded) == checksum).then(|| Sample::decode(encoded).ok())?
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::insights::Series;

    fn add(series: &Series, times_s: impl IntoIterator<Item = i64>) {
        times_s.into_iter().for_each(|time_s| {
            series.add(&[Sample {
                time_s,
                step_s: FINE_STEP_S,
                rows: Vec::new(),
            }])
        });
    }

    fn times(series: &Series, step_s: u32) -> Vec<i64> {
        series
            .read()
            .0
            .after(step_s, -1)
            .map(|(time_s, _)| time_s)
            .collect()
    }

    #[test]
    fn samples_survive_a_restart_and_a_torn_record() {
        let directory = tempfile::tempdir().unwrap();
        add(&Series::open(directory.path()), [10, 20, 30]);
        let path = directory.path().join(NAME);
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        add(&Series::open(directory.path()), [40, 50]);
        assert_eq!(
            times(&Series::open(directory.path()), FINE_STEP_S),
            [10, 20, 40, 50]
        );
    }

    #[test]
    fn the_file_stays_small_and_holds_both_resolutions() {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::open(directory.path());
        add(&series, (0..86_400).step_by(10));
        let mut rest = Bytes::from(fs::read(directory.path().join(NAME)).unwrap());
        assert!(std::iter::from_fn(|| read_record(&mut rest)).count() < 5_000);
        let reopened = Series::open(directory.path());
        for step_s in [FINE_STEP_S, COARSE_STEP_S] {
            assert_eq!(times(&reopened, step_s), times(&series, step_s));
        }
    }

    #[test]
    fn samples_stay_in_memory_if_the_file_cannot_be_written() {
        let directory = tempfile::tempdir().unwrap();
        let series = Series::open(&directory.path().join("missing"));
        add(&series, [10, 20]);
        assert_eq!(times(&series, FINE_STEP_S), [10, 20]);
    }
}
