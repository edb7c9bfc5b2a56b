//! The wrapper script that a worker runs to give a batch script the environment that it has in Slurm.

use cli_base::tracking::slurm_fallback::{NO_DIRECTORY, NO_OUTPUT_FILE};

use super::{
    limits::Limits,
    pattern::{self, Piece},
    threads::{DEFAULT_THREADS, THREADS},
};

/// Names, in the task's directory, of the files that travel with a job.
pub const SCRIPT: &str = "slurm_script";
/// See [`super::environment`].
pub const ENVIRONMENT: &str = "slurm_environment";

/// The file in which the wrapper notes the process ID of the batch script, for `scancel`. It is empty if `srun` has
/// submitted the job.
pub const PID_FILE: &str = "slurm_pid";

/// The size limit of these files, as of any file uploaded with a job.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// The command that a job's script stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ScriptKind {
    /// A batch script of `sbatch`.
    #[default]
    Batch,
    /// The only process of `srun`, which is the job's step 0.
    OnlyProcess,
    /// Another `srun`, which starts the processes of step 0.
    Launcher,
}

/// A script's working directory, redirections, limits and signals.
#[derive(Debug, Clone, Default)]
pub struct ScriptSetup {
    /// The command that the script stands for.
    pub kind: ScriptKind,
    /// The submitter's umask and limits.
    pub limits: Limits,
    /// Directory to start in.
    pub directory: String,
    /// Pattern of the file for standard output; empty: the grid's log.
    pub output: String,
    /// Pattern of the file for standard error; empty: merged with standard output.
    pub error: String,
    /// Pattern of the file for standard input; empty: nothing to read.
    pub input: String,
    /// Whether output files are appended to instead of truncated.
    pub append: bool,
    /// Seconds before the time limit, and the signal that the script gets then.
    pub warning: Option<(u64, String)>,
    /// Whether the script may ask to be started again, by `scontrol requeue`.
    pub requeue: bool,
}

/// The variable in which a job records its directory for `scontrol` and `squeue`.
pub const WORK_DIR: &str = "SLURM_JOB_WORK_DIR";
/// The variable that records the script's path and arguments, or the program of `srun`.
pub const COMMAND: &str = "SLURM_JOB_COMMAND";
/// The variable that records [`ScriptSetup::output`].
pub const STDOUT: &str = "SLURM_JOB_STDOUT";
/// The variable that records [`ScriptSetup::error`].
pub const STDERR: &str = "SLURM_JOB_STDERR";
/// The variable that records [`ScriptSetup::input`].
pub const STDIN: &str = "SLURM_JOB_STDIN";
/// The variable with the path of the file by which a script requests a requeue.
pub const REQUEUE: &str = "SLURM_REQUEUE_FILE";
/// The exit code that makes the grid restart the task.
pub const REQUEUE_CODE: u32 = 219;
/// The time after SIGTERM at which a script that has asked for a requeue is killed. The grid's SIGKILL, after 30 s, would
/// hit the wrapper too, and lose the request.
const REQUEUE_GRACE_SECONDS: u32 = 20;

/// Sets the variables that only the worker knows, and the user's name, which a job also has with `--export=NONE`.
const WORKER_VARIABLES: &str = r#"SLURM_JOB_NODELIST=${MILLGRID_NODE_ADDRESSES:-$(uname -n)}
SLURMD_NODENAME=${SLURM_JOB_NODELIST%%,*} SLURM_NODELIST=$SLURM_JOB_NODELIST SLURM_TASK_PID=$$
slurm_host=$SLURMD_NODENAME; [ -n "$MILLGRID_NODES" ] || slurm_host=${slurm_host%%.*}
SLURM_TOPOLOGY_ADDR=$SLURMD_NODENAME SLURM_JOB_UID=$(id -u 2>/dev/null) SLURM_JOB_GID=$(id -g 2>/dev/null)
export SLURMD_NODENAME SLURM_JOB_NODELIST SLURM_NODELIST SLURM_TASK_PID SLURM_TOPOLOGY_ADDR SLURM_JOB_UID SLURM_JOB_GID
export USER="${USER:-$SLURM_JOB_USER}" LOGNAME="${LOGNAME:-${USER:-$SLURM_JOB_USER}}"
[ "${MILLGRID_ATTEMPT:-1}" = 1 ] || export SLURM_RESTART_COUNT=$((MILLGRID_ATTEMPT - 1))"#;

/// Sets the variables that only a batch script has.
const BATCH_VARIABLES: &str = r#"export ENVIRONMENT=BATCH HOSTNAME="$SLURMD_NODENAME"
[ -z "$SLURM_GPUS_ON_NODE" ] || export SLURM_JOB_GPUS="$CUDA_VISIBLE_DEVICES""#;

/// Sets the variables of a step that has one process. With `SLURM_STEP_ID`, Open MPI would look for Slurm's PMI, and abort.
const STEP_VARIABLES: &str = r#"export SLURM_STEPID=0 SLURM_STEP_NODELIST="$SLURM_NODELIST" SLURM_UMASK="$(umask)"
export SLURM_STEP_NUM_NODES=1 SLURM_STEP_NUM_TASKS=1 SLURM_STEP_TASKS_PER_NODE=1 SRUN_DEBUG=3
[ -z "$SLURM_GPUS_ON_NODE" ] || export SLURM_STEP_GPUS="$CUDA_VISIBLE_DEVICES""#;

/// A function that tells whether a file can be written. Under its owner's account the job fails if it can't, as in Slurm.
const WRITES: &str = r#"slurm_writes() {
  { true >>"$1"; } 2>/dev/null && return
  [ -n "$MILLGRID_ACCOUNT" ] || return 1
  echo "slurm: $MILLGRID_ACCOUNT can't write $1; check its directory, and that the worker's sandbox_writable has it" >&2
  exit 1
}"#;

/// Reports a cancel or a time limit in the file for errors. A supervising shell could do that too, but it can't tell the
/// script's exit code 143 from its death by SIGTERM.
const STOP_LINE: &str = include_str!("wrapper/stop_line.sh");

/// Starts the script as a child. A child in the background needs its input, SIGINT and SIGQUIT restored.
const START_CHILD: &str = r#"slurm_env='env --default-signal=INT,QUIT'; $slurm_env true 2>/dev/null || slurm_env=
{ slurm_run $slurm_env "$slurm_script" "$@" <&9 9<&- & } 9<&0
slurm_child=$!"#;

/// Waits for the child, also across signals that this shell traps.
const WAIT_FOR_CHILD: &str = r#"wait $slurm_child; slurm_code=$?
while kill -0 $slurm_child 2>/dev/null; do wait $slurm_child; slurm_code=$?; done
[ -z "$slurm_timer" ] || kill $slurm_timer 2>/dev/null"#;

/// Ends as the child did: by its signal, or with its exit code.
const END_LIKE_CHILD: &str = r#"trap - TERM
[ $slurm_code -le 128 ] || kill -$((slurm_code - 128)) $$ 2>/dev/null
exit $slurm_code"#;

impl ScriptSetup {
    /// The worker's script. It is never expanded, so that everything in it stands as `sh` reads it.
    pub fn script(&self) -> String {
        let mut lines = self.surroundings();
        lines.extend(self.redirections());
        if self.kind == ScriptKind::Batch {
            lines.push(STOP_LINE.to_owned());
        }
        lines.extend(self.run_function());

        let needs_supervision = self.warning.is_some() || self.requeue;
        if needs_supervision {
            lines.extend(self.supervision());
        } else {
            lines.push(r#"slurm_run "$slurm_script" "$@""#.to_owned());
        }
        lines.join("\n") + "\n"
    }

    /// Sets the environment, the umask and the directory.
    fn surroundings(&self) -> Vec<String> {
        let mut lines = vec![
            "#!/bin/sh".to_owned(),
            "# The surroundings of a batch script: its submitter's environment and directory, its files for output.".to_owned(),
            "slurm_own=$PWD".to_owned(),
            format!("slurm_script=$PWD/{SCRIPT}"),
            format!(r#"export {DEFAULT_THREADS}="${THREADS}""#),
            format!(r#". "$PWD/{ENVIRONMENT}""#),
            WORKER_VARIABLES.to_owned(),
        ];
        lines.extend(self.limits.umask_text().map(|mask| format!("umask {mask}")));

        let directory = quoted(&self.directory);
        lines.extend([
            format!("if ! cd {directory} 2>/dev/null; then"),
            format!(r#"  echo slurm: {directory} "{NO_DIRECTORY} $PWD" >&2"#),
            "fi".to_owned(),
        ]);
        lines
    }

    /// Connects the standard streams to their files.
    fn redirections(&self) -> Vec<String> {
        let mut lines = vec![WRITES.to_owned()];
        if !self.input.is_empty() {
            lines.push(format!("exec <{} || exit 1", self.file(&self.input)));
        }

        let write = if self.append { ">>" } else { ">" };
        let error = self.file(&self.error);
        if self.output.is_empty() {
            if !self.error.is_empty() {
                lines.push(format!("! slurm_writes {error} || exec 2{write}{error}"));
            }
            return lines;
        }

        lines.extend([
            format!("slurm_output={}", self.file(&self.output)),
            format!("slurm_error={error}"),
            r#"if slurm_writes "$slurm_output" && slurm_writes "${slurm_error:-/dev/null}"; then"#
                .to_owned(),
        ]);
        // `srun` would mirror this line of the grid's log to its caller.
        if self.kind == ScriptKind::Batch {
            lines.push(r#"  echo "slurm: the output is in $slurm_output${slurm_error:+ and $slurm_error}" >&2"#.to_owned());
        }

        // As in Slurm, each start empties the files, and jobs that share one append to it.
        lines.extend([
            format!(r#"  exec {write}"$slurm_output" >>"$slurm_output" 2>&1"#),
            format!(r#"  [ -z "$slurm_error" ] || exec 2{write}"$slurm_error" 2>>"$slurm_error""#),
            "else".to_owned(),
            format!(r#"  echo "slurm: $slurm_output {NO_OUTPUT_FILE}" >&2"#),
            "fi".to_owned(),
        ]);
        lines
    }

    /// Defines `slurm_run`, which becomes the script. Its limits and variables don't apply to a supervising shell.
    fn run_function(&self) -> Vec<String> {
        let (script_pid, variables) = match self.kind {
            ScriptKind::Batch => ("$SLURM_TASK_PID", BATCH_VARIABLES),
            ScriptKind::OnlyProcess => ("", STEP_VARIABLES),
            ScriptKind::Launcher => ("", ""),
        };

        let mut lines = vec![
            "slurm_run() {".to_owned(),
            // In a subshell, `$$` is still the parent.
            "{ read -r SLURM_TASK_PID slurm_rest </proc/self/stat; } 2>/dev/null".to_owned(),
            format!(r#"{{ echo {script_pid} >"$slurm_own/{PID_FILE}"; }} 2>/dev/null"#),
            variables.to_owned(),
        ];
        lines.extend(self.limits.shell_lines());
        lines.push("slurm_start \"$@\"\n}".to_owned());
        lines
    }

    /// Starts the script as a child, to send it a signal before its time is over, and to end in its stead. The grid's own
    /// signals reach it without this shell's help.
    fn supervision(&self) -> Vec<String> {
        let mut lines = vec![
            format!(r#"export {REQUEUE}="$slurm_own/slurm_requeue""#),
            START_CHILD.to_owned(),
            requeue_timer(),
        ];
        if let Some((seconds, signal)) = &self.warning {
            lines.push(warning_timer(*seconds, signal));
        }

        lines.extend([
            WAIT_FOR_CHILD.to_owned(),
            format!(r#"[ ! -e "${REQUEUE}" ] || exit {REQUEUE_CODE}"#),
            format!("[ $slurm_code -ne {REQUEUE_CODE} ] || exit 1"),
            END_LIKE_CHILD.to_owned(),
        ]);
        lines
    }

    /// A file's name as `sh` puts it together.
    fn file(&self, name: &str) -> String {
        let piece = |piece| match piece {
            Piece::Text(text) => quoted(&text),
            Piece::Value(letter, width) => self.letter(letter, width),
        };
        pattern::pieces(name).into_iter().map(piece).collect()
    }

    /// The word of `sh` for a letter of a pattern.
    fn letter(&self, letter: char, width: usize) -> String {
        let is_step = self.kind != ScriptKind::Batch;
        match letter {
            'A' => padded("${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}", width),
            // Slurm's value for a job that is not an array.
            'a' => padded("${SLURM_ARRAY_TASK_ID:-4294967294}", width),
            'J' if is_step => padded("$SLURM_JOB_ID", width) + ".0",
            'j' | 'J' => padded("$SLURM_JOB_ID", width),
            'N' => r#""$slurm_host""#.to_owned(),
            's' if !is_step => "batch".to_owned(),
            'u' => r#""$SLURM_JOB_USER""#.to_owned(),
            'x' => r#""$SLURM_JOB_NAME""#.to_owned(),
            _ => "0".repeat(width.max(1)),
        }
    }
}

/// Kills a script that has asked for a requeue and outlasts its grace period.
fn requeue_timer() -> String {
    format!(
        r#"slurm_hurry() {{
  slurm_left={REQUEUE_GRACE_SECONDS}
  while kill -0 $slurm_child; do
    [ $((slurm_left -= 1)) -ge 0 ] || [ ! -e "${REQUEUE}" ] || kill -KILL $slurm_child
    sleep 1
  done
}}
trap 'slurm_hurry >/dev/null 2>&1 &' TERM"#
    )
}

/// Sends the script a signal `seconds` before its time limit.
fn warning_timer(seconds: u64, signal: &str) -> String {
    format!(
        r#"if [ -n "$MILLGRID_DEADLINE" ]; then
  (
    trap 'kill $slurm_sleep; exit' TERM
    slurm_left=$((MILLGRID_DEADLINE - $(date +%s) - {seconds}))
    [ $slurm_left -gt 0 ] || slurm_left=0
    sleep $slurm_left & slurm_sleep=$!
    wait $slurm_sleep && kill -{signal} $slurm_child
  ) &
  slurm_timer=$!
fi"#
    )
}

/// A value with zeros in front. It is padded as text, because an element whose index is too large for a number has an ID
/// such as `42_7`.
fn padded(value: &str, width: usize) -> String {
    if width > 1 {
        format!(r#""$(printf %{width}s "{value}" | tr ' ' 0)""#)
    } else {
        format!(r#""{value}""#)
    }
}

fn quoted(text: &str) -> String {
    shlex::try_quote(text)
        .map(std::borrow::Cow::into_owned)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, process::Command};

    use super::*;

    /// A task's directory with this script, and a directory `run` in it.
    fn task_directory(body: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);

        fs::create_dir(path("run")).unwrap();
        fs::write(path(SCRIPT), format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(path(SCRIPT), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(path(ENVIRONMENT), "slurm_start() { exec \"$@\"; }\n").unwrap();
        folder
    }

    /// Runs a script with its setup: how it ended, the grid's log, and what is in the file for output.
    fn run(setup: &ScriptSetup, body: &str) -> (Option<i32>, String, String) {
        let folder = task_directory(body);
        let within = |name: &str| name.replace("DIR", folder.path().to_str().unwrap());
        let setup = ScriptSetup {
            directory: within(&setup.directory),
            output: within(&setup.output),
            ..setup.clone()
        };
        fs::write(folder.path().join("start"), setup.script()).unwrap();

        let ids = [
            ("SLURM_JOB_ID", "42_7"),
            ("SLURM_ARRAY_JOB_ID", "42"),
            ("SLURM_ARRAY_TASK_ID", "7"),
        ];
        let ended = Command::new("/bin/sh")
            .args(["start", "a b"])
            .current_dir(folder.path())
            .envs(ids)
            .env_remove("MILLGRID_DEADLINE")
            .env_remove("MILLGRID_JOB_ID")
            .output()
            .unwrap();

        let log = String::from_utf8([ended.stderr, ended.stdout].concat()).unwrap();
        let output = fs::read_to_string(folder.path().join("run/42_007.out"));
        (ended.status.code(), log, output.unwrap_or_default())
    }

    #[test]
    fn a_script_has_its_directory_and_its_file() {
        let plain = ScriptSetup {
            directory: "DIR/run".to_owned(),
            output: "DIR/run/%A_%3a.out".to_owned(),
            ..ScriptSetup::default()
        };
        let (code, log, output) = run(&plain, "basename \"$PWD\"; echo \"$1\" >&2; exit 3");
        assert_eq!((code, output.as_str()), (Some(3), "run\na b\n"));
        assert!(log.contains("the output is in"), "{log}");
    }

    #[test]
    fn without_its_directory_it_runs_all_the_same() {
        let directory = "/no/such place".to_owned();
        let output = "/no/such place/%j.out".to_owned();
        let (code, log, _) = run(
            &ScriptSetup {
                directory,
                output,
                ..ScriptSetup::default()
            },
            "echo here; exit 3",
        );
        assert_eq!(code, Some(3));
        assert!(
            log.contains("/no/such place is not on this worker"),
            "{log}"
        );
        assert!(log.ends_with("here\n"), "{log}");
    }

    #[test]
    fn it_is_started_again_when_it_asks_for_it() {
        let requeue = ScriptSetup {
            directory: "DIR/run".to_owned(),
            requeue: true,
            ..ScriptSetup::default()
        };
        let code = |body: &str| run(&requeue, body).0;
        assert_eq!(
            code(&format!("touch \"${REQUEUE}\"; exit 3")),
            Some(REQUEUE_CODE as i32)
        );
        assert_eq!(code(&format!("exit {REQUEUE_CODE}")), Some(1));
        assert_eq!((code("exit 3"), code("exit 0")), (Some(3), Some(0)));
        // The wrapper dies by the signal that ended the script.
        assert_eq!(code("kill -9 $$"), None);
    }
}
