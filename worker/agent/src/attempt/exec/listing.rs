//! The answer to `millgrid task ps`, from the keeper's look at a task's processes.

use std::{io, path::PathBuf, time::Duration};

use prost::Message;
use proto::v1::{ExecTaskResponse, TaskProcess, TaskProcesses};
use tokio::task;
use worker_core::Key;
use worker_keeper::{exec, protocol::ProcessState};

/// Processes that the keeper hasn't read by then are left out. The leader waits twice as long.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The leader passes on an answer of up to two pieces of output.
const MAX_BYTES: usize = 120 << 10;
const NO_ROOM: &str = "no stacks: those of the earlier processes have filled the answer\n";

pub async fn list(state_dir: PathBuf, key: Key) -> io::Result<ExecTaskResponse> {
    let list = task::spawn_blocking(move || exec::list_processes(&state_dir, key.into(), TIMEOUT))
        .await??;

    let mut processes: Vec<TaskProcess> = list.processes.into_iter().map(convert).collect();
    shorten(&mut processes);

    let omitted = list.count.saturating_sub(processes.len() as u32);
    Ok(ExecTaskResponse {
        processes: Some(TaskProcesses { processes, omitted }),
        ..ExecTaskResponse::default()
    })
}

/// Makes the list fit an answer. The stacks of the last processes go first, and then those processes.
fn shorten(processes: &mut Vec<TaskProcess>) {
    let fits =
        |all: &[TaskProcess]| all.iter().map(Message::encoded_len).sum::<usize>() <= MAX_BYTES;

    for position in (1..processes.len()).rev() {
        if !fits(processes) && processes[position].python_stacks.len() > NO_ROOM.len() {
            processes[position].python_stacks = NO_ROOM.to_owned();
        }
    }
    while !fits(processes) {
        processes.pop();
    }
}

fn convert(process: ProcessState) -> TaskProcess {
    TaskProcess {
        pid: process.pid,
        parent_pid: process.parent_pid,
        command: process.command,
        cpu_ms: process.cpu_ms,
        memory_kib: process.memory_kib,
        activities: process.activities,
        files: process.files,
        connections: process.connections,
        python_stacks: process.python_stacks,
    }
}
