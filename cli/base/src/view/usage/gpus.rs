//! The use of GPUs, with advice if they were idle.

use proto::v1::Task;

use crate::view::worker::memory;

/// GPUs are idle below this utilization.
const IDLE_PERCENT: u64 = 10;
/// In a shorter task, loading a model or data may take most of the time.
const MIN_ADVISED_SECONDS: u32 = 300;
/// CPUs are saturated from this share of the request on.
const SATURATED_SHARE: f64 = 0.9;

/// The measurements of tasks whose GPUs were measured.
#[derive(Debug, Default)]
pub struct GpuTotals {
    /// The sum of each task's utilization times its measured seconds.
    percent_seconds: u64,
    measured_seconds: u64,
    longest_measured_seconds: u32,
    max_memory_mib: Option<u32>,
    /// The CPU time and the run time of the tasks with a utilization.
    cpu_seconds: f64,
    run_seconds: f64,
}

impl GpuTotals {
    /// Counts a task in.
    pub fn add(&mut self, task: &Task) {
        let Some(usage) = task.gpu_usage else {
            return;
        };
        self.max_memory_mib = self.max_memory_mib.max(usage.max_memory_mib);

        if let Some(percent) = usage.utilization_percent {
            let seconds = u64::from(usage.measured_seconds);
            self.percent_seconds = self
                .percent_seconds
                .saturating_add(u64::from(percent) * seconds);
            self.measured_seconds += seconds;
            self.longest_measured_seconds =
                self.longest_measured_seconds.max(usage.measured_seconds);
            self.cpu_seconds += task.cpu_seconds;
            self.run_seconds += task.seconds;
        }
    }

    fn percent(&self) -> Option<u64> {
        self.percent_seconds.checked_div(self.measured_seconds)
    }

    /// `87% busy, 1.2G of memory at most`; `None` if nothing was measured.
    pub fn words(&self) -> Option<String> {
        let busy = self.percent().map(|percent| format!("{percent}% busy"));
        let peak = self
            .max_memory_mib
            .map(|mib| format!("{} of memory at most", memory(mib.into())));

        let parts: Vec<String> = busy.into_iter().chain(peak).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// What to do about idle GPUs, for tasks that asked for these CPUs. Memory says nothing, since programs reserve it.
    pub fn advice(&self, cpu_milli: u64) -> Option<String> {
        if self.percent()? >= IDLE_PERCENT || self.longest_measured_seconds < MIN_ADVISED_SECONDS {
            return None;
        }

        let available_seconds = self.run_seconds * cpu_milli as f64 / 1000.0;
        if self.cpu_seconds >= available_seconds * SATURATED_SHARE {
            let more = (cpu_milli * 2).div_ceil(1000);
            return Some(format!("the CPUs were saturated, so try `--cpus {more}`"));
        }
        Some("check that the program uses CUDA".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::GpuUsage;

    use super::*;

    fn totals(percent: Option<u32>, seconds: u32, cpus: f64) -> GpuTotals {
        let mut totals = GpuTotals::default();
        totals.add(&Task {
            seconds: seconds.into(),
            cpu_seconds: f64::from(seconds) * cpus,
            gpu_usage: Some(GpuUsage {
                utilization_percent: percent,
                max_memory_mib: Some(300),
                measured_seconds: seconds,
            }),
            ..Task::default()
        });
        totals
    }

    #[test]
    fn only_measured_figures_are_shown() {
        assert_eq!(
            totals(Some(0), 5, 1.0).words().unwrap(),
            "0% busy, 300M of memory at most"
        );
        assert_eq!(
            totals(None, 5, 1.0).words().unwrap(),
            "300M of memory at most"
        );
        assert_eq!(GpuTotals::default().words(), None);
    }

    #[test]
    fn gpus_that_idle_for_long_get_advice() {
        for (percent, seconds, cpus, expected) in [
            (
                Some(9),
                300,
                1.9,
                "the CPUs were saturated, so try `--cpus 4`",
            ),
            (Some(9), 300, 1.0, "check that the program uses CUDA"),
            (Some(10), 300, 1.0, ""),
            (Some(0), 299, 1.0, ""),
            (None, 300, 1.0, ""),
        ] {
            let advice = totals(percent, seconds, cpus).advice(2000);
            assert_eq!(advice.unwrap_or_default(), expected);
        }
    }
}
