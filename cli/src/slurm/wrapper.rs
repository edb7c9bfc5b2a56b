//! The wrapper script that a worker runs to give a batch script the environment that it has in Slurm.

use cli_base::tracking::slurm_fallback::{NO_DIRECTORY, NO_OUTPUT_FILE};

use super::pattern::{self, Piece};

/// Names, in the task's directory, of the files that travel with a job.
pub const SCRIPT: &str = "slurm_script";
/// See [`super::environment`].
pub const ENVIRONMENT: &str = "slurm_environment";

/// The size limit of these files, as of any file uploaded with a job.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// A script's working directory, redirections and signals.
#[derive(Debug, Clone, Default)]
pub struct ScriptSetup {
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

/// A function that tells whether a file can be written. Under its owner's account the job fails if it can't, as in Slurm.
const WRITES: &str = r#"slurm_writes() {
  { true >>"$1"; } 2>/dev/null && return
  [ -n "$MILLGRID_ACCOUNT" ] || return 1
  echo "slurm: $MILLGRID_ACCOUNT can't write $1; check its directory, and that the worker's sandbox_writable has it" >&2
  exit 1
}"#;

impl ScriptSetup {
    /// The worker's script. It is never expanded, so that everything in it stands as `sh` reads it.
    pub fn script(&self) -> String {
        let directory = quoted(&self.directory);
        let write = if self.append { ">>" } else { ">" };
        let mut lines = vec![
            "#!/bin/sh".to_owned(),
            "# The surroundings of a batch script: its submitter's environment and directory, its files for output."
                .to_owned(),
            "slurm_own=$PWD".to_owned(),
            format!("slurm_script=$PWD/{SCRIPT}"),
            format!(". \"$PWD/{ENVIRONMENT}\""),
            "SLURM_JOB_NODELIST=${MILLGRID_NODE_ADDRESSES:-$(uname -n)}".to_owned(),
            "SLURMD_NODENAME=${SLURM_JOB_NODELIST%%,*} SLURM_NODELIST=$SLURM_JOB_NODELIST SLURM_TASK_PID=$$".to_owned(),
            "slurm_host=$SLURMD_NODENAME; [ -n \"$MILLGRID_NODES\" ] || slurm_host=${slurm_host%%.*}".to_owned(),
            "export SLURMD_NODENAME SLURM_JOB_NODELIST SLURM_NODELIST SLURM_TASK_PID".to_owned(),
            "[ \"${MILLGRID_ATTEMPT:-1}\" = 1 ] || export SLURM_RESTART_COUNT=$((MILLGRID_ATTEMPT - 1))".to_owned(),
            WRITES.to_owned(),
            format!("if ! cd {directory} 2>/dev/null; then"),
            format!("  echo slurm: {directory} \"{NO_DIRECTORY} $PWD\" >&2"),
            "fi".to_owned(),
        ];
        if !self.input.is_empty() {
            lines.push(format!("exec <{} || exit 1", file(&self.input)));
        }
        if !self.output.is_empty() {
            lines.push(format!("slurm_output={}", file(&self.output)));
            lines.push(format!("slurm_error={}", file(&self.error)));
            lines.push(
                "if slurm_writes \"$slurm_output\" && slurm_writes \"${slurm_error:-/dev/null}\"; then".to_owned(),
            );
            lines.push(
                "  echo \"slurm: the output is in $slurm_output${slurm_error:+ and $slurm_error}\" >&2".to_owned(),
            );
            // As in Slurm, each start empties the files, and jobs that share one append to it.
            lines.push(format!(
                "  exec {write}\"$slurm_output\" >>\"$slurm_output\" 2>&1"
            ));
            lines.push(format!(
                "  [ -z \"$slurm_error\" ] || exec 2{write}\"$slurm_error\" 2>>\"$slurm_error\""
            ));
            lines.push("else".to_owned());
            lines.push(format!(
                "  echo \"slurm: $slurm_output {NO_OUTPUT_FILE}\" >&2"
            ));
            lines.push("fi".to_owned());
        } else if !self.error.is_empty() {
            lines.push(format!(
                "! slurm_writes {0} || exec 2{write}{0}",
                file(&self.error)
            ));
        }
        if self.warning.is_none() && !self.requeue {
            lines.push("slurm_start \"$slurm_script\" \"$@\"".to_owned());
        } else {
            lines.push(self.beside());
        }
        lines.join("\n") + "\n"
    }

    /// Starts the script as a child, to send it a signal before its time is over, and to end in its stead. The grid's own
    /// signals reach it without this shell's help. A child in the background needs its input, SIGINT and SIGQUIT restored.
    fn beside(&self) -> String {
        let timer = self.warning.as_ref().map(|(seconds, signal)| {
            format!(
                "if [ -n \"$MILLGRID_DEADLINE\" ]; then\n  (\n    trap 'kill $slurm_sleep; exit' TERM\n    \
                 slurm_left=$((MILLGRID_DEADLINE - $(date +%s) - {seconds}))\n    \
                 [ $slurm_left -gt 0 ] || slurm_left=0\n    sleep $slurm_left & slurm_sleep=$!\n    \
                 wait $slurm_sleep && kill -{signal} $slurm_child\n  ) &\n  slurm_timer=$!\nfi\n"
            )
        });
        format!(
            "export {REQUEUE}=\"$slurm_own/slurm_requeue\"\n\
             slurm_env='env --default-signal=INT,QUIT'; $slurm_env true 2>/dev/null || slurm_env=\n\
             {{ slurm_start $slurm_env \"$slurm_script\" \"$@\" <&9 9<&- & }} 9<&0\nslurm_child=$!\n\
             slurm_hurry() {{\n  slurm_left={REQUEUE_GRACE_SECONDS}\n  while kill -0 $slurm_child; do\n    \
             [ $((slurm_left -= 1)) -ge 0 ] || [ ! -e \"${REQUEUE}\" ] || kill -KILL $slurm_child\n    sleep 1\n  done\n}}\n\
             trap 'slurm_hurry >/dev/null 2>&1 &' TERM\n{}\
             wait $slurm_child; slurm_code=$?\n\
             while kill -0 $slurm_child 2>/dev/null; do wait $slurm_child; slurm_code=$?; done\n\
             [ -z \"$slurm_timer\" ] || kill $slurm_timer 2>/dev/null\n\
             [ ! -e \"${REQUEUE}\" ] || exit {REQUEUE_CODE}\n\
             [ $slurm_code -ne {REQUEUE_CODE} ] || exit 1\n\
             trap - TERM\n[ $slurm_code -le 128 ] || kill -$((slurm_code - 128)) $$ 2>/dev/null\nexit $slurm_code",
            timer.unwrap_or_default()
        )
    }
}

/// A file's name as `sh` puts it together.
fn file(name: &str) -> String {
    let piece = |piece| match piece {
        Piece::Text(text) => quoted(&text),
        Piece::Value(letter, width) => {
            let value = match letter {
                'A' => "$SLURM_ARRAY_JOB_ID",
                // Slurm's value for a job that is not an array.
                'a' => "${SLURM_ARRAY_TASK_ID:-4294967294}",
                'j' | 'J' => "$SLURM_JOB_ID",
                'N' => "$slurm_host",
                's' => "batch",
                'u' => "$SLURM_JOB_USER",
                'x' => "$SLURM_JOB_NAME",
                _ => "0",
            };
            let value = if letter == 'A' {
                "${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}"
            } else {
                value
            };
            let number = matches!(letter, 'A' | 'a' | 'n' | 't');
            if width > 1 && matches!(letter, 'j' | 'J') {
                // An element whose index is too large for a number has the id `42_7`.
                return format!("\"$(printf %{width}s \"{value}\" | tr ' ' 0)\"");
            }
            if width > 1 && number {
                format!("\"$(printf %0{width}d \"{value}\")\"")
            } else {
                format!("\"{value}\"")
            }
        }
    };
    pattern::pieces(name).into_iter().map(piece).collect()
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

    /// Runs a script with its setup: how it ended, the grid's log, and what is in the file for output.
    fn run(setup: &ScriptSetup, body: &str) -> (Option<i32>, String, String) {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::create_dir(path("run")).unwrap();
        fs::write(path(SCRIPT), format!("#!/bin/sh\n{body}\n")).unwrap();
        fs::set_permissions(path(SCRIPT), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(path(ENVIRONMENT), "slurm_start() { exec \"$@\"; }\n").unwrap();
        let within = |name: &str| name.replace("DIR", folder.path().to_str().unwrap());
        let directory = within(&setup.directory);
        let output = within(&setup.output);
        fs::write(
            path("start"),
            ScriptSetup {
                directory,
                output,
                ..setup.clone()
            }
            .script(),
        )
        .unwrap();
        let mut shell = Command::new("/bin/sh");
        let values = [
            ("SLURM_JOB_ID", "42_7"),
            ("SLURM_ARRAY_JOB_ID", "42"),
            ("SLURM_ARRAY_TASK_ID", "7"),
        ];
        shell
            .arg("start")
            .arg("a b")
            .current_dir(folder.path())
            .envs(values)
            .env_remove("MILLGRID_DEADLINE");
        let ended = shell.output().unwrap();
        let log =
            String::from_utf8(ended.stderr).unwrap() + &String::from_utf8(ended.stdout).unwrap();
        (
            ended.status.code(),
            log,
            fs::read_to_string(path("run/42_007.out")).unwrap_or_default(),
        )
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
