//! The two clients, which take turns. `client.py` gives the Python package the options of the command line.

use std::{
    collections::BTreeSet,
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use e2e::{CommandLine, Finished, Running};

use super::trial::Trial;

/// Names a Python that has the package.
const PYTHON_VARIABLE: &str = "MILLGRID_TEST_PYTHON";
const PROGRAM: &str = include_str!("client.py");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    CommandLine,
    Python,
}

impl Client {
    pub fn other(self) -> Self {
        match self {
            Self::CommandLine => Self::Python,
            Self::Python => Self::CommandLine,
        }
    }
}

/// The Python that has the package. Without one, the command line takes every turn.
pub fn find_python() -> Option<PathBuf> {
    let python = env::var_os(PYTHON_VARIABLE).map(PathBuf::from);
    if python.is_none() {
        test_needs::skip(
            "the Python package",
            format!("{PYTHON_VARIABLE} is not set"),
        );
    }
    python
}

/// The kinds of the warnings that a command gave, such as `left-out`.
pub fn kinds_of(output: &Finished) -> BTreeSet<&str> {
    let lines = output.stderr.lines().map(|line| line.trim_end_matches(':'));
    let tags = lines.filter_map(|line| line.strip_suffix(']')?.rsplit_once(" ["));
    tags.map(|(_, kind)| kind).collect()
}

impl Trial {
    /// The client whose turn it is.
    pub fn next_client(&mut self) -> Client {
        if self.random.below(self.plan.python_interval) == 0 {
            Client::Python
        } else {
            Client::CommandLine
        }
    }

    /// Runs a `submit`, `retry` or `fetch` with the client whose turn it is.
    pub fn command_by_turns(&mut self, words: &str) -> Finished {
        let client = self.next_client();
        self.command_of(client, words)
    }

    /// Runs a command of a step. Its words are separated by blanks.
    pub fn command_of(&mut self, client: Client, words: &str) -> Finished {
        let finished = self.start_command(client, words).output();
        let line = self.history.last_mut().unwrap();
        *line += &format!("  # exit code {}", finished.code);
        finished
    }

    /// Starts a command of a step.
    pub fn start_command(&mut self, client: Client, words: &str) -> Running {
        let words = Vec::from_iter(words.split_whitespace());
        let mut millgrid = self.grid.command(&words);
        let Some(python) = self.python.as_ref().filter(|_| client == Client::Python) else {
            self.history
                .push(format!("    millgrid {}", words.join(" ")));
            return Running::start(&mut millgrid);
        };

        let mut command = Command::new(python);
        for (name, value) in millgrid.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let program = self.grid.folder().join("client.py");
        if !program.exists() {
            fs::write(&program, PROGRAM).unwrap();
        }

        self.history
            .push(format!("    client.py {}", words.join(" ")));
        command
            .arg(program)
            .args(words)
            .current_dir(self.grid.work());
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Running::start(&mut command)
    }
}
