//! Gives both clients the same random input, and compares the specs, archives, records and kinds of warning.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

use e2e::{CommandLine, Finished};
use serde_json::Value;

use super::{
    clients::{Client, kinds_of},
    fetch_checks::Fetch,
    journal::{Files, files_below},
    random::Random,
    record::PARTIAL,
    trial::Trial,
};

/// A tar header has room for 100 bytes of it, which end within a character.
const LONG_NAME: &str = "a/directory-whose-name-is-long-enough/for-a-file-whose-path-needs-an-entry-of-its-own-in-a-tar-éééééé";

/// The files that a random directory may have. Those with `->` are links.
const FILES: [(&str, &str); 19] = [
    ("a b/é.txt", "text"),
    ("a-b", ""),
    (LONG_NAME, "text"),
    ("a/deep/er/data.log", "log"),
    ("a/keep.log", "log"),
    ("run.sh", "true"),
    (".env", "KEY=1"),
    (".env.example", "KEY="),
    (".netrc", "machine a"),
    ("id", "-----BEGIN OPENSSH PRIVATE KEY-----\n"),
    ("uv.lock", "version = 1"),
    ("__pycache__/a.pyc", "code"),
    ("venv/pyvenv.cfg", "home = /"),
    ("fetched/.millgrid-fetch.json", "{}"),
    (".gitignore", "*.log\n!keep.log\nuv.lock\n"),
    (".millgridignore", "{a-b,id}\n!.env\n"),
    ("inward", "-> run.sh"),
    ("outward", "-> ../small"),
    ("dangling", "-> ../nowhere"),
];

/// The options that a random submit may have. `DIR` is a directory with `project/`, `data/` and `small`.
const SUBMIT_OPTIONS: [&str; 11] = [
    "--in DIR/data:data",
    "--in DIR/small:small",
    "--in s3://dev/model:model",
    "--in ~/row-{a}:own",
    "--out res/",
    "--out *.pt",
    "--checkpoint ckpt",
    "--env RATE={a}",
    "--sweep unused=1",
    "--mem 64M --mem-growth 2",
    "--time 1h30m",
];
const SWEEPS: [&str; 4] = ["1,2", "1..2", "001..002", "0.5,1e-3"];
/// The values of all those sweeps.
const VALUES: [&str; 6] = ["1", "2", "001", "002", "0.5", "1e-3"];
const RETRY_OPTIONS: [&str; 4] = [
    "--failed",
    "--ship DIR/project",
    "--env RATE=7",
    "--discard-checkpoint",
];

impl Trial {
    /// Submits one random job with each client, edits its files, and retries each job with the other client.
    pub fn compare_submits(&mut self) -> Option<bool> {
        if self.python.is_none() {
            return Some(true);
        }
        let directory = format!("twins/{}", self.history.len());
        self.write_sources(&directory);

        let sweep = self.random.pick(&SWEEPS)?;
        let options = some_of(&SUBMIT_OPTIONS, &mut self.random);
        let submit =
            format!("submit --wait --ship DIR/project --sweep a={sweep} {options} -- false {{a}}");
        let submit = submit.replace("DIR", &directory);
        let by_command_line = self.command_of(Client::CommandLine, &submit).exits(1);
        let by_python = self.command_of(Client::Python, &submit).exits(1);
        let ids = [by_command_line.id(), by_python.id()];
        check_same_kinds(&by_command_line, &by_python);
        self.check_same_specs(ids);

        for name in ["project/main.py", "data/rows", "small"] {
            if self.random.flip() {
                fs::write(self.grid.file(&directory).join(name), "edited").unwrap();
            }
        }

        let options = some_of(&RETRY_OPTIONS, &mut self.random).replace("DIR", &directory);
        let retry = |id: u64| format!("retry {id} {options}");
        let by_python = self.command_of(Client::Python, &retry(ids[0])).ok();
        let by_command_line = self.command(&retry(ids[1])).ok();
        check_same_kinds(&by_command_line, &by_python);
        self.check_same_specs(ids);

        self.command(&format!("wait --any-outcome {} {}", ids[0], ids[1]))
            .ok();
        Some(true)
    }

    /// Runs a fetch with one client, and with the other in a copy of its directory. Both must have the same effect.
    pub fn fetch_with_both(&mut self, fetch: &Fetch, client: Client) -> Finished {
        let copy = Fetch {
            directory: "copy".to_owned(),
            ..*fetch
        };
        let original = &fetch.directory;
        let script = format!("set -e; rm -rf copy; mkdir -p {original}; cp -a {original} copy");
        self.grid.shell(&script).ok();

        let output = self.command_of(client, &fetch.command());
        let other_output = self.command_of(client.other(), &copy.command());

        check_same_kinds(&output, &other_output.exits(output.code));
        assert_eq!(self.finished_files(original), self.finished_files("copy"));
        output
    }

    fn write_sources(&mut self, directory: &str) {
        let root = self.grid.file(directory);
        write_random_files(&root.join("project"), &mut self.random);
        write_random_files(&root.join("data"), &mut self.random);
        for name in ["project/main.py", "data/rows", "small"] {
            fs::write(root.join(name), format!("{directory}/{name}")).unwrap();
        }

        for value in VALUES {
            let path = self.grid.folder().join(format!("home/row-{value}"));
            fs::write(path, value).unwrap();
        }
    }

    /// The specs name their archives, files and rows by hashes, so these are compared too.
    fn check_same_specs(&mut self, [one, other]: [u64; 2]) {
        let printed = self.command_of(Client::Python, &format!("spec {one} {other}"));
        let mut specs = printed.ok().json();

        for spec in specs.as_array_mut().unwrap() {
            forget_places(spec);
            let names = spec["array"]["rows"]["placeholders"].as_array_mut();
            names.unwrap().sort_by_key(Value::to_string);
        }
        assert!(specs[0] == specs[1], "the specs differ: {specs:#}");
    }

    /// A fetched directory's files, including the record, but not the unfinished downloads.
    fn finished_files(&self, directory: &str) -> Files {
        let mut files = files_below(&self.grid.file(directory));
        files.retain(|path, _| !path.starts_with(PARTIAL));
        files
    }
}

#[track_caller]
fn check_same_kinds(one: &Finished, other: &Finished) {
    assert_eq!(
        kinds_of(one),
        kinds_of(other),
        "\n--- one client\n{}--- the other\n{}",
        one.stderr,
        other.stderr
    );
}

/// Removes the prefixes that the grid has chosen for a job's outputs.
fn forget_places(spec: &mut Value) {
    let outputs = spec.get_mut("outputs").and_then(Value::as_array_mut);
    for output in outputs.into_iter().flatten() {
        output["prefix"] = Value::Null;
    }
}

/// About two thirds of the options.
fn some_of(options: &[&str], random: &mut Random) -> String {
    let mut chosen = options.to_vec();
    chosen.retain(|_| random.below(3) > 0);
    chosen.join(" ")
}

fn write_random_files(root: &Path, random: &mut Random) {
    fs::create_dir_all(root).unwrap();

    for (name, content) in FILES {
        if random.below(3) == 0 {
            continue;
        }
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();

        if let Some(target) = content.strip_prefix("-> ") {
            symlink(target, path).unwrap();
        } else {
            let mode = random.pick(&[0o644, 0o600, 0o755]).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
    }
}
