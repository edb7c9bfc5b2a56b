//! The live CPU load and memory of running attempts, from the keeper's readings.

use std::{
    collections::HashMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use proto::{limits::USAGE_REPORTS, v1::AttemptUsage};
use tokio::{sync::mpsc, task, time::sleep};
use worker_core::{Input, Key};

use crate::{core_loop::Event, keeper};

/// The shortest interval between two readings.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a reading is at least this multiple of its duration, which grows with the tasks' memory.
const PAUSE_FACTOR: u32 = 50;

/// Reports the attempts that appear in two readings in a row, for as long as the agent lives.
pub async fn report(state_dir: PathBuf, events: mpsc::UnboundedSender<Event>) {
    let mut cpu_ms = HashMap::<Key, u64>::new();
    let mut previous = Instant::now();
    let mut pause = MIN_INTERVAL;
    loop {
        sleep(pause).await;
        let directory = state_dir.clone();
        let began = Instant::now();
        let readings = task::spawn_blocking(move || worker_keeper::exec::measure(&directory).ok())
            .await
            .ok()
            .flatten();
        pause = readings.as_ref().map_or(MIN_INTERVAL, |_| {
            MIN_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)
        });
        let interval_ms = (began - std::mem::replace(&mut previous, began)).as_millis() as u64;
        let before = std::mem::take(&mut cpu_ms);
        let mut usage = Vec::new();
        for reading in readings.unwrap_or_default().tasks {
            let Some(key) = keeper::core_key(reading.key) else {
                continue;
            };
            cpu_ms.insert(key, reading.cpu_ms);
            usage.extend(before.get(&key).map(|before_ms| AttemptUsage {
                attempt: Some(key.into()),
                cpu_milli: reading.cpu_ms.saturating_sub(*before_ms) * 1000 / interval_ms,
                memory_mib: reading.memory_kib.div_ceil(1024),
            }));
        }
        usage.truncate(USAGE_REPORTS);
        if events.send(Event::Input(Input::Usage { usage })).is_err() {
            return;
        }
    }
}
