//! Asks `nvidia-smi` about the machine's cards. NVML isn't loaded into the agent, because a hung driver blocks its caller
//! for good.

use std::{
    io,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const ARGUMENTS: [&str; 2] = [
    "--query-gpu=index,uuid,pci.bus_id,name,utilization.gpu,memory.used",
    "--format=csv,noheader,nounits",
];
/// Values that stand in a row of a broken card, although the program exits with 0. Other words mean "not measured".
const BROKEN: [&str; 2] = ["[GPU is lost]", "[GPU requires reset]"];
/// Initializing eight GPUs takes tens of seconds.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One card in an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub index: u32,
    pub uuid: String,
    /// Such as `00000000:3B:00.0`.
    pub bus_id: String,
    pub name: String,
    pub utilization_percent: Option<u32>,
    pub memory_mib: Option<u32>,
    /// The one of [`BROKEN`] that the row has.
    pub breakage: Option<&'static str>,
}

/// A query without an answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    #[error("`nvidia-smi` is not on the worker's PATH; install NVIDIA's driver")]
    NotInstalled,
    #[error("`nvidia-smi` doesn't answer")]
    Silent,
    #[error("`nvidia-smi` fails: {message}")]
    Failed { message: String },
}

/// Runs the driver's programs, one at a time.
#[derive(Debug)]
pub struct Smi {
    program: PathBuf,
    timeout: Duration,
    /// A process that was killed after the timeout. It doesn't end while it is stuck in the driver.
    stuck: Option<Child>,
}

impl Smi {
    pub fn new() -> Self {
        Self {
            program: "nvidia-smi".into(),
            timeout: TIMEOUT,
            stuck: None,
        }
    }

    /// Lists the cards. This also makes the driver create their device nodes.
    pub fn query(&mut self) -> Result<Vec<Row>, QueryError> {
        let mut command = Command::new(&self.program);
        command.args(ARGUMENTS);
        let output = self.run(command)?;

        let rows: Vec<Row> = output.lines().filter_map(parse_row).collect();
        if rows.is_empty() {
            return Err(failure(&output));
        }
        Ok(rows)
    }

    /// Makes the driver create the node that CUDA needs. On first use it does so through a setuid program, which a task's
    /// sandbox doesn't allow.
    pub fn create_cuda_node(&mut self) {
        let mut command = Command::new("nvidia-modprobe");
        command.args(["--unified-memory", "--create-nvidia-device-file=0"]);

        // Containers have the node, and lack the program.
        let _ = self.run(command);
    }

    /// The standard output of a program, which is also where `nvidia-smi` prints its errors.
    fn run(&mut self, mut command: Command) -> Result<String, QueryError> {
        self.stuck
            .take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if self.stuck.is_some() {
            return Err(QueryError::Silent);
        }

        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => QueryError::NotInstalled,
            _ => failure(&error.to_string()),
        })?;

        let deadline = Instant::now() + self.timeout;
        while Instant::now() < deadline {
            let Ok(Some(status)) = child.try_wait() else {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            };

            let stdout = child.stdout.take().map(io::read_to_string);
            let output = stdout.and_then(Result::ok).unwrap_or_default();
            if status.success() {
                return Ok(output);
            }
            return Err(failure(&format!("{output}\n{status}")));
        }

        let _ = child.kill();
        self.stuck = Some(child);
        Err(QueryError::Silent)
    }
}

/// A failure that is described by the first line of an output that isn't a card's.
fn failure(output: &str) -> QueryError {
    let mut lines = output.lines().map(str::trim);
    let line = lines.find(|line| !line.is_empty() && parse_row(line).is_none());

    QueryError::Failed {
        message: line.unwrap_or("it lists no card").to_owned(),
    }
}

pub(super) fn parse_row(line: &str) -> Option<Row> {
    let fields: Vec<&str> = line.split(", ").collect();
    let [index, uuid, bus_id, name @ .., utilization, memory] = fields.as_slice() else {
        return None;
    };

    Some(Row {
        index: index.parse().ok()?,
        uuid: (*uuid).to_owned(),
        bus_id: (*bus_id).to_owned(),
        name: name.join(", "),
        utilization_percent: utilization.parse().ok(),
        memory_mib: memory.parse().ok(),
        breakage: BROKEN.into_iter().find(|words| line.contains(*words)),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn run(smi: &mut Smi, script: &str) -> Result<String, QueryError> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        smi.run(command)
    }

    #[test]
    fn a_figure_that_is_not_measured_is_absent_and_no_breakage() {
        let row = parse_row("3, GPU-5E, 00000000:5E:00.0, NVIDIA L4, [N/A], 1200").unwrap();

        assert_eq!(row.utilization_percent, None);
        assert_eq!(row.memory_mib, Some(1200));
        assert_eq!(row.breakage, None);
    }

    #[test]
    fn a_failure_is_described_by_the_standard_output() {
        let error = run(&mut Smi::new(), "echo No devices were found; exit 6").unwrap_err();

        assert_eq!(
            error.to_string(),
            "`nvidia-smi` fails: No devices were found"
        );
    }

    #[test]
    fn a_missing_program_is_told_from_a_failure() {
        let mut smi = Smi {
            program: "/no/nvidia-smi".into(),
            ..Smi::new()
        };

        assert_eq!(smi.query(), Err(QueryError::NotInstalled));
    }

    #[test]
    fn a_hung_program_is_given_up() {
        let mut smi = Smi {
            timeout: POLL_INTERVAL,
            ..Smi::new()
        };

        assert_eq!(run(&mut smi, "exec sleep 600"), Err(QueryError::Silent));
        assert!(!smi.stuck.unwrap().wait().unwrap().success());
    }

    #[test]
    fn no_query_starts_beside_a_stuck_one() {
        let mut smi = Smi {
            stuck: Some(Command::new("sleep").arg("600").spawn().unwrap()),
            ..Smi::new()
        };
        assert_eq!(run(&mut smi, "echo fine"), Err(QueryError::Silent));

        let stuck = smi.stuck.as_mut().unwrap();
        stuck.kill().unwrap();
        stuck.wait().unwrap();
        assert_eq!(run(&mut smi, "echo fine").unwrap(), "fine\n");
    }
}
