//! A grid on an object store other than that of `millgrid dev`.
//!
//! The store takes over the address and the bucket of `dev-s3`, so every configuration file of the grid stays as it is. Server
//! and grid share a network namespace that has only a loopback interface.

use std::{
    env,
    fs::{self, File},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use tempfile::TempDir;
use test_needs::Need;

use crate::{
    bucket::Bucket,
    command_line::{COORDINATORS, CommandLine, ELECTED},
    grid::{Grid, Options},
    network::Network,
    output::{Running, show_end},
    wait::until,
};

/// The key pair, in the only format that Garage imports.
const ACCESS_KEY: &str = "GK0123456789abcdef01234567";
const SECRET_KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// The timeout for a server to store its first object.
const START_TIMEOUT: Duration = Duration::from_secs(90);

const LOG: &str = "server.log";

const MINIO: &str = r#"export MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY
export MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off
exec minio server --address 127.0.0.1:$PORT data"#;

/// SeaweedFS puts sockets into `/tmp` under names that two servers would share, so its own directory becomes its `/tmp`.
/// The program is opened first, since that mount may hide it.
const SEAWEEDFS: &str = r#"exec 3< "$(command -v weed)"
exec unshare --mount sh -ec 'mount --bind . /tmp; cd /tmp; exec /proc/self/fd/3 "$@"' sh \
    server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=256 \
    -volume.max=32 -volume.minFreeSpace=0 -filer -s3 -s3.port=$PORT -s3.port.iceberg=0"#;

const GARAGE: &str = r#"cat > garage.toml << END
metadata_dir = "meta"
data_dir = "data"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:3901"
rpc_public_addr = "127.0.0.1:3901"
rpc_secret = "$AWS_SECRET_ACCESS_KEY"
[s3_api]
s3_region = "$AWS_REGION"
api_bind_addr = "127.0.0.1:$PORT"
END
exec garage --config garage.toml server"#;

/// Garage stores nothing until it has a layout, and takes its keys only from its own command line.
const GARAGE_SETUP: &str = r#"export GARAGE_CONFIG_FILE=garage.toml
garage layout assign --zone test --capacity 1G "$(garage node id --quiet | cut -d@ -f1)"
garage layout apply --version 1
garage key import --yes -n test $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY
garage key allow --create-bucket test"#;

const RCLONE: &str = r#"exec rclone serve s3 --config /dev/null --addr 127.0.0.1:$PORT \
    --auth-key $AWS_ACCESS_KEY_ID,$AWS_SECRET_ACCESS_KEY data"#;

/// An implementation of S3. The programs of the real servers are looked up on the PATH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// The endpoint of `millgrid dev`.
    DevS3,
    /// `minio`.
    Minio,
    /// `weed`.
    SeaweedFs,
    /// `garage`.
    Garage,
    /// `rclone serve s3`.
    Rclone,
}

impl Store {
    /// Runs `test` with a new grid whose bucket `dev` is on this store. Without the server or the privilege, it reports a
    /// skip instead. Look into the bucket with [`Bucket`], because [`Grid::object`] knows only the files of `dev-s3`.
    pub fn with_grid(self, options: Options, test: impl FnOnce(&Grid) + Send) {
        if !Need::Program("curl").is_met() {
            return;
        }

        let (program, script) = match self {
            Self::DevS3 => return test(&Grid::start(options)),
            Self::Minio => ("minio", MINIO),
            Self::SeaweedFs => ("weed", SEAWEEDFS),
            Self::Garage => ("garage", GARAGE),
            Self::Rclone => ("rclone", RCLONE),
        };
        if !Need::Program(program).is_met() {
            return;
        }

        Network::isolated(|| {
            let workers: Vec<String> = (1..=options.workers)
                .map(|number| format!("worker-{number}"))
                .collect();
            let grid = Grid::start(options);
            let rules_version = grid.json(&["cluster", "history"])["rules_version"].clone();
            erase(&grid, &workers);

            let server = Server::start(script, &grid);
            if self == Self::Garage {
                server.set_up_garage(&grid);
            }
            until("the store keeps an object", START_TIMEOUT, || {
                Bucket::of(&grid).create()
            });

            bootstrap(&grid, &workers);
            until("the grid follows the newest rules", ELECTED, || {
                grid.json(&["cluster", "history"])["rules_version"] == rules_version
            });

            test(&grid);

            // The grid needs its store until it has stopped.
            drop(grid);
        });
    }
}

/// Ends `dev-s3` and deletes all disks, so that the next cluster has never seen another store.
fn erase(grid: &Grid, workers: &[String]) {
    for name in workers.iter().map(String::as_str).chain(COORDINATORS) {
        grid.dev("lose", &[name]).ok();
    }
    grid.dev("kill", &["s3"]).ok();
    grid.use_s3_key(ACCESS_KEY, SECRET_KEY);
}

/// Creates a cluster from the erased coordinators, and waits until the workers have joined it.
fn bootstrap(grid: &Grid, workers: &[String]) {
    for name in COORDINATORS {
        grid.dev("restart", &[name]).ok();
    }
    grid.millgrid(["cluster", "bootstrap"]).ok();
    grid.leader();

    for name in workers {
        grid.dev("restart", &[name.as_str()]).ok();
    }
    for name in workers {
        until("the worker has joined", ELECTED, || {
            grid.millgrid(["worker", "show", name.as_str()]).code == 0
        });
    }
}

/// A running server. Dropping it kills the server and deletes its data.
struct Server {
    child: Child,
    folder: TempDir,
}

impl Server {
    fn start(script: &str, grid: &Grid) -> Self {
        let folder = tempfile::Builder::new().prefix("store-").tempdir().unwrap();
        fs::create_dir(folder.path().join("data")).unwrap();

        let log = File::create(folder.path().join(LOG)).unwrap();
        let child = shell(script, folder.path(), grid)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();

        Self { child, folder }
    }

    fn set_up_garage(&self, grid: &Grid) {
        let run = |script: &str| {
            let mut command = shell(script, self.folder.path(), grid);
            Running::start(command.stdout(Stdio::piped()).stderr(Stdio::piped())).output()
        };

        until("Garage answers", START_TIMEOUT, || {
            run("garage --config garage.toml status").code == 0
        });
        run(GARAGE_SETUP).ok();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if thread::panicking() {
            show_end(&self.folder.path().join(LOG), 40);
        }

        // An error means that the process has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A script in the server's directory. It gets the grid's key, region and S3 port, and no proxy or setting of the caller.
fn shell(script: &str, folder: &Path, grid: &Grid) -> Command {
    let endpoint = grid.variable("AWS_ENDPOINT_URL_S3");
    let (_, port) = endpoint.rsplit_once(':').unwrap();
    let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION"];

    let mut command = Command::new("/bin/sh");
    command
        .args(["-ec", script])
        .current_dir(folder)
        .stdin(Stdio::null())
        .env_clear()
        .env("PATH", env::var_os("PATH").unwrap())
        .env("HOME", folder)
        .env("PORT", port)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(names.map(|name| (name, grid.variable(name))));
    command
}
