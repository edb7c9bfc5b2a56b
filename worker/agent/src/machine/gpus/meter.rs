//! Sums up the use of an attempt's cards. Cards are measured and not processes, whose ids the driver reports as the host
//! sees them.

use proto::v1::GpuUsage;

use super::smi::Row;

/// One attempt's measurements.
#[derive(Debug)]
pub struct Meter {
    /// The time of the previous reading.
    last_ms: u64,
    measured_ms: u64,
    percent_sum: u64,
    percent_count: u64,
    max_memory_mib: Option<u32>,
}

impl Meter {
    /// Begins at an attempt's first reading. That one isn't counted, since it may show the card's previous task.
    pub fn new(now_ms: u64) -> Self {
        Self {
            last_ms: now_ms,
            measured_ms: 0,
            percent_sum: 0,
            percent_count: 0,
            max_memory_mib: None,
        }
    }

    /// Counts a reading of the cards with these UUIDs, which no other task holds.
    pub fn add(&mut self, now_ms: u64, rows: &[Row], uuids: &[&str]) {
        let elapsed_ms = now_ms.saturating_sub(self.last_ms);
        self.last_ms = now_ms;

        let mut is_measured = false;
        for row in rows.iter().filter(|row| uuids.contains(&row.uuid.as_str())) {
            if let Some(percent) = row.utilization_percent {
                self.percent_sum += u64::from(percent);
                self.percent_count += 1;
            }
            self.max_memory_mib = self.max_memory_mib.max(row.memory_mib);
            is_measured |= row.utilization_percent.or(row.memory_mib).is_some();
        }

        if is_measured {
            self.measured_ms += elapsed_ms;
        }
    }

    /// `None` if nothing was measured.
    pub fn usage(&self) -> Option<GpuUsage> {
        let mean_percent = self.percent_sum.checked_div(self.percent_count);

        (self.measured_ms > 0).then_some(GpuUsage {
            utilization_percent: mean_percent.map(|percent| percent as u32),
            max_memory_mib: self.max_memory_mib,
            measured_seconds: u32::try_from(self.measured_ms / 1_000).unwrap_or(u32::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::gpus::tests::{FOUR, rows};

    #[test]
    fn use_is_averaged_over_time_and_cards_and_memory_is_the_peak() {
        let own = ["GPU-3B", "GPU-AF"];
        let mut meter = Meter::new(1_000);
        meter.add(6_000, &rows(FOUR), &own);
        meter.add(11_000, &rows(&FOUR.replace("87, 1200", "7, 100")), &own);

        let expected = GpuUsage {
            utilization_percent: Some(30),
            max_memory_mib: Some(1200),
            measured_seconds: 10,
        };
        assert_eq!(meter.usage(), Some(expected));
    }

    #[test]
    fn what_is_not_measured_is_absent() {
        let mut meter = Meter::new(0);
        meter.add(5_000, &rows(FOUR), &["GPU-5E"]);
        meter.add(10_000, &rows(FOUR), &[]);

        assert_eq!(meter.usage(), None);
    }
}
