//! A grid without `millgrid dev`, set up as `docs/deploy/self-managed.md` shows it: each program by itself, with what a test wants
//! around it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, OpenOptions},
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{self, Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    command_line::{COORDINATORS, CommandLine, ELECTED},
    disk::Disk,
    network::Network,
    output::{Finished, Running, show_end},
    processes::{kill_processes_of, processes_of},
    programs::bare,
    wait::{eventually, until},
};

/// The first worker of every cluster.
const WORKER: &str = "worker-1";

/// Each coordinator's ports, on an address of its own: clients and workers, peers, metrics, load balancers.
const PORTS: [u16; 4] = [23_070, 23_170, 23_270, 23_370];

/// The network that a cluster's processes run on.
pub enum NetworkMode {
    /// Processes run on the loopback interface, each coordinator with an address of its own.
    Loopback,
    /// Processes run on hosts `c1`, `c2`, `c3`, `worker-1` and `client`, and others that have nothing but `millgrid`.
    Network(Network),
}

/// Three coordinators, workers, and the way to call `millgrid`. Whatever becomes of the test, its
/// processes end with it.
pub struct Cluster {
    place: NetworkMode,
    addresses: BTreeMap<String, Ipv4Addr>,
    moved: BTreeSet<String>,
    environments: BTreeMap<String, Vec<(String, String)>>,
    processes: BTreeMap<String, Child>,
    disks: Vec<Disk>,
    folder: TempDir,
}

impl Cluster {
    /// Creates certificates and configuration files; nothing runs yet.
    #[track_caller]
    pub fn prepare(place: NetworkMode) -> Self {
        let folder = tempfile::Builder::new()
            .prefix("cluster-")
            .tempdir()
            .unwrap();
        let addresses = COORDINATORS.iter().map(|name| {
            let address = match &place {
                NetworkMode::Loopback => next_loopback(),
                NetworkMode::Network(network) => network.address(name),
            };
            ((*name).to_owned(), address)
        });
        let addresses = addresses.collect();
        let cluster = Self {
            place,
            addresses,
            moved: BTreeSet::new(),
            environments: BTreeMap::new(),
            processes: BTreeMap::new(),
            disks: Vec::new(),
            folder,
        };
        for name in ["home", "work", "logs"].iter().chain(&COORDINATORS) {
            fs::create_dir(cluster.folder().join(name)).unwrap();
        }
        cluster.issue_certificates();
        COORDINATORS
            .iter()
            .for_each(|name| cluster.configure_coordinator(name));
        cluster.prepare_worker(WORKER);
        cluster
    }

    /// Certificate and configuration of one coordinator more, on the loopback interface; it doesn't run yet.
    #[track_caller]
    pub fn prepare_another(&mut self, name: &str) {
        self.addresses.insert(name.to_owned(), next_loopback());
        self.issue(&self.certificates(), "coordinator", name);
        self.configure_coordinator(name);
    }

    /// Has the authority in a folder issue a certificate, and puts key and certificate in the place of the former ones.
    #[track_caller]
    pub fn issue(&self, authority: &Path, role: &str, name: &str) {
        let out = tempfile::tempdir_in(self.folder()).unwrap();
        let mut command = self.bare_command();
        command.args(["cluster", "issue-cert", "--role", role, "--name", name]);
        if matches!(role, "coordinator" | "renewer") {
            command.arg("--hosts").arg(self.addresses[name].to_string());
        }
        Running::start(
            command
                .arg("--ca")
                .arg(authority)
                .arg("--out")
                .arg(out.path()),
        )
        .output()
        .ok();
        let suffix = if role == "issuer" { "-issuer" } else { "" };
        for file in ["key", "pem"].map(|ending| format!("{name}{suffix}.{ending}")) {
            fs::rename(out.path().join(&file), self.certificates().join(&file)).unwrap();
        }
    }

    /// Sets a variable of one program's environment, from its next start on.
    pub fn set(&mut self, name: &str, variable: &str, value: impl Into<String>) {
        self.environments
            .entry(name.to_owned())
            .or_default()
            .push((variable.to_owned(), value.into()));
    }

    /// Sets a key of the three coordinators, named without `MILLGRID_COORDINATOR_`.
    pub fn set_all(&mut self, key: &str, value: &str) {
        COORDINATORS
            .iter()
            .for_each(|name| self.set(name, &format!("MILLGRID_COORDINATOR_{key}"), value));
    }

    /// Takes such a variable away again.
    pub fn unset(&mut self, name: &str, variable: &str) {
        self.environments
            .entry(name.to_owned())
            .or_default()
            .retain(|(known, _)| known != variable);
    }

    /// Switches a coordinator to other ports from its next start on, as if it had moved. A second call switches back.
    #[track_caller]
    pub fn move_elsewhere(&mut self, name: &str) {
        let host = self.addresses[name];
        if !self.moved.remove(name) {
            self.moved.insert(name.to_owned());
        }
        let [grpc, peer, http, health] = self.ports(name);
        for (key, value) in [
            ("LISTEN", format!("{host}:{grpc}")),
            ("ADDRESS", format!("https://{host}:{grpc}")),
            ("PEER_LISTEN", format!("{host}:{peer}")),
            ("PEER_ADDRESS", format!("{host}:{peer}")),
            ("HTTP_LISTEN", format!("{host}:{http}")),
            ("HEALTH_LISTEN", format!("{host}:{health}")),
        ] {
            self.set(name, &format!("MILLGRID_COORDINATOR_{key}"), value);
        }
    }

    /// Puts a disk of so many mebibytes under a coordinator's data directory; false where that isn't permitted, which
    /// is said and under `CI=true` is a failure.
    #[track_caller]
    pub fn limit_disk(&mut self, name: &str, mib: u64) -> bool {
        let Some(disk) = Disk::mount(self.data(name), mib) else {
            return false;
        };
        self.disks.push(disk);
        true
    }

    /// Starts the coordinators, tells them who they are, and waits for a leader.
    #[track_caller]
    pub fn start(&mut self) {
        COORDINATORS.iter().for_each(|name| self.start_one(name));
        // The bootstrap is safely repeated until all three coordinators listen.
        until("the cluster is bootstrapped", ELECTED, || {
            self.millgrid(["cluster", "bootstrap"]).code == 0
        });
        self.leader();
    }

    /// Like `start`, and also starts a worker of two cpus and waits until it has joined.
    #[track_caller]
    pub fn start_with_worker(&mut self) {
        self.start();
        self.start_one(WORKER);
        until("the worker has joined", ELECTED, || {
            self.millgrid(["worker", "show", WORKER]).code == 0
        });
    }

    /// Starts a coordinator or a worker.
    #[track_caller]
    pub fn start_one(&mut self, name: &str) {
        let program = if self.addresses.contains_key(name) {
            "millgrid-coordinator"
        } else {
            "millgrid-worker"
        };
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_file(name))
            .unwrap();
        let mut command = self.program(program, name, &[]);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let child = self.place.on(name, || command.spawn().unwrap());
        let before = self.processes.insert(name.to_owned(), child);
        assert!(before.is_none(), "`{name}` was not stopped");
    }

    /// Runs a one-off subcommand of `millgrid-coordinator` with a coordinator's configuration.
    #[track_caller]
    pub fn coordinator(&self, name: &str, arguments: &[&str]) -> Finished {
        let mut command = self.program("millgrid-coordinator", name, arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        self.place
            .on(name, || Running::start(&mut command))
            .output()
    }

    fn program(&self, program: &str, name: &str, arguments: &[&str]) -> Command {
        let mut command = bare(program);
        command
            .args(arguments)
            .arg("--config")
            .arg(self.folder().join(format!("{name}.toml")))
            .current_dir(self.folder());
        command
            .env("HOME", self.folder().join("home"))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::null());
        command.envs(self.environments.get(name).into_iter().flatten().cloned());
        command
    }

    /// Tells a process to stop, as a service manager does.
    #[track_caller]
    pub fn terminate(&self, name: &str) {
        self.signal(name, Signal::TERM);
    }

    /// Sends a signal to a process.
    #[track_caller]
    pub fn signal(&self, name: &str, signal: Signal) {
        let child = self
            .processes
            .get(name)
            .unwrap_or_else(|| panic!("`{name}` was not started"));
        kill_process(Pid::from_child(child), signal).unwrap();
    }

    /// The status and text of a coordinator's answer to a health check of `path`; `None` without an answer.
    pub fn health(&self, name: &str, path: &str) -> Option<(u16, String)> {
        let mut stream = self
            .place
            .on(name, || {
                TcpStream::connect((self.addresses[name], self.ports(name)[3]))
            })
            .ok()?;
        stream
            .set_read_timeout(Some(Duration::from_secs(5)))
            .unwrap();
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
        )
        .ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((
            head.split(' ').nth(1)?.parse().ok()?,
            body.trim().to_owned(),
        ))
    }

    /// Kills a process without a word, as a power loss does.
    #[track_caller]
    pub fn kill(&mut self, name: &str) {
        let mut child = self
            .processes
            .remove(name)
            .unwrap_or_else(|| panic!("`{name}` was not started"));
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Kills a worker together with its keeper and tasks.
    #[track_caller]
    pub fn kill_machine(&mut self, name: &str) {
        self.kill(name);
        kill_processes_of(&self.data(name));
    }

    /// The names of the processes that were started and have ended by themselves.
    pub fn exited(&mut self) -> Vec<String> {
        let has_exited = |_: &String, child: &mut Child| child.try_wait().unwrap().is_some();
        self.processes
            .extract_if(.., has_exited)
            .map(|(name, _)| name)
            .collect()
    }

    /// Waits until a process ends by itself: its exit code, as a shell says it.
    #[track_caller]
    pub fn exit_code(&mut self, name: &str, limit: Duration) -> i32 {
        let child = self
            .processes
            .get_mut(name)
            .unwrap_or_else(|| panic!("`{name}` was not started"));
        let status = eventually(&format!("the end of {name}"), limit, || {
            child.try_wait().unwrap()
        });
        self.processes.remove(name);
        status
            .code()
            .or(status.signal().map(|signal| 128 + signal))
            .unwrap()
    }

    /// A process's stdout and stderr since the cluster began.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_file(name)).unwrap_or_default()
    }

    /// A coordinator's data directory, or a worker's state directory.
    pub fn data(&self, name: &str) -> PathBuf {
        self.folder().join(name)
    }

    /// The cluster's network.
    #[track_caller]
    pub fn network(&self) -> &Network {
        match &self.place {
            NetworkMode::Network(network) => network,
            NetworkMode::Loopback => panic!("it is not on a network of its own"),
        }
    }

    /// A coordinator's URL.
    #[track_caller]
    pub fn endpoint(&self, name: &str) -> String {
        format!("https://{}:{}", self.addresses[name], self.ports(name)[0])
    }

    fn ports(&self, name: &str) -> [u16; 4] {
        if self.moved.contains(name) {
            PORTS.map(|port| port + 1_000)
        } else {
            PORTS
        }
    }

    /// Starts `millgrid` on a host, with all coordinators as endpoints.
    pub fn start_millgrid_on<S: AsRef<OsStr>>(
        &self,
        host: &str,
        arguments: impl IntoIterator<Item = S>,
    ) -> Running {
        self.start_client_on(host, self.bare_command().args(arguments))
    }

    /// Starts a client program on a host, with the variables that name the grid.
    pub fn start_client_on(&self, host: &str, command: &mut Command) -> Running {
        let endpoints: Vec<String> = COORDINATORS
            .iter()
            .map(|name| self.endpoint(name))
            .collect();
        command.env("MILLGRID_ENDPOINT", endpoints.join(","));
        for (variable, file) in [("CA", "ca.pem"), ("CERT", "ada.pem"), ("KEY", "ada.key")] {
            command.env(
                format!("MILLGRID_{variable}"),
                self.certificates().join(file),
            );
        }
        self.place.on(host, || Running::start(command))
    }

    /// The coordinators but this one.
    pub fn others(&self, name: &str) -> [&'static str; 2] {
        let others: Vec<&str> = COORDINATORS
            .into_iter()
            .filter(|other| *other != name)
            .collect();
        others
            .try_into()
            .unwrap_or_else(|_| panic!("no coordinator is named `{name}`"))
    }

    fn issue_certificates(&self) {
        let ca = self.certificates();
        Running::start(
            self.bare_command()
                .args(["cluster", "init-ca", "--out"])
                .arg(&ca),
        )
        .output()
        .ok();
        COORDINATORS
            .iter()
            .for_each(|name| self.issue(&ca, "coordinator", name));
        self.issue(&ca, "client", "ada");
    }

    fn configure_coordinator(&self, name: &str) {
        let address = self.addresses[name];
        let [grpc, peer, http, health] = self.ports(name);
        let text = format!(
            r#"
data_dir     = "{name}"
listen       = "{address}:{grpc}"
peer_listen  = "{address}:{peer}"
http_listen  = "{address}:{http}"
health_listen = "{address}:{health}"
address      = "https://{address}:{grpc}"
peer_address = "{address}:{peer}"
election     = "fast"
[[pool]]
name      = "local"
cpu_milli = 2000
"#
        );
        self.configure(name, &text);
    }

    /// Creates the certificate, configuration and state directory of a worker; it doesn't run yet.
    #[track_caller]
    pub fn prepare_worker(&self, name: &str) {
        self.issue(&self.certificates(), "worker", name);
        let endpoints: Vec<String> = COORDINATORS
            .iter()
            .map(|name| self.endpoint(name))
            .collect();
        let state = self.data(name);
        fs::create_dir(&state).unwrap();
        self.configure(
            name,
            &format!(
                "endpoints = {endpoints:?}\nstate_dir = {state:?}\ncpus = 2\ntask_users = 'none'\n"
            ),
        );
    }

    fn configure(&self, name: &str, more: &str) {
        let head = format!(
            "name = \"{name}\"\nca = \"ca/ca.pem\"\ncert = \"ca/{name}.pem\"\nkey = \"ca/{name}.key\"\n"
        );
        fs::write(self.folder().join(format!("{name}.toml")), head + more).unwrap();
    }

    /// The folder of its authority, with all certificates and keys.
    pub fn certificates(&self) -> PathBuf {
        self.folder().join("ca")
    }

    fn log_file(&self, name: &str) -> PathBuf {
        self.folder().join("logs").join(format!("{name}.log"))
    }
}

impl CommandLine for Cluster {
    /// Runs `millgrid` to its end, on the host `client`, with all coordinators as endpoints.
    fn millgrid<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Finished {
        self.start_millgrid_on("client", arguments).output()
    }

    /// `show ID -o json`, with its tasks.
    #[track_caller]
    fn job(&self, id: u64) -> Value {
        self.json(&["show", &id.to_string(), "--tasks"])
    }

    fn folder(&self) -> &Path {
        self.folder.path()
    }
}

impl NetworkMode {
    /// Runs `act` in the network namespace of `host`, if there is one.
    fn on<T: Send>(&self, host: &str, act: impl FnOnce() -> T + Send) -> T {
        match self {
            NetworkMode::Loopback => act(),
            NetworkMode::Network(network) => network.on(host, act),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for name in COORDINATORS.iter().chain([&WORKER]) {
                show_end(&self.log_file(name), 30);
            }
        }
        for child in self.processes.values_mut() {
            // An error means that the process has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
        kill_processes_of(self.folder());
        let left = processes_of(self.folder());
        assert!(
            left.is_empty() || thread::panicking(),
            "processes were left behind: {left:#?}"
        );
    }
}

/// An address that no other coordinator of this run has: of the 2^21 above 127.32.0.0 each process has 128.
fn next_loopback() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let own = NEXT.fetch_add(1, Ordering::Relaxed) % 128;
    Ipv4Addr::from(
        u32::from(Ipv4Addr::new(127, 32, 0, 0)) + ((process::id() % (1 << 14)) << 7 | own),
    )
}
