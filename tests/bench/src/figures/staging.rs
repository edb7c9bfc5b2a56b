//! `staging_...`: inputs and outputs of whole jobs, against public clients on the same server and the same disk.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    process::Command,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use anyhow::{Context, ensure};
use e2e::{CommandLine, Grid, Options, Test, whole};

use crate::{
    figure::{Bar, Figure, median},
    load::{process, s3::Server},
};

/// The bounds of this module's figures.
pub const BARS: [Bar; 6] = [
    Bar::at_least("staging_small_in", "MiB/s", 0.9, 1.0),
    Bar::at_least("staging_small_out", "MiB/s", 0.9, 1.0),
    Bar::at_least("staging_large_in", "MiB/s", 0.9, 1.0),
    Bar::at_least("staging_large_out", "MiB/s", 0.9, 1.0),
    Bar::at_most("staging_shared_fetches", "times", 1.0, 1.0),
    Bar::at_most("staging_memory_mb", "MB", 200.0, 150.0),
];

const SMALL: Load = Load {
    count: 1_000,
    size: 64 << 10,
    rounds: 7,
};
const LARGE: Load = Load {
    count: 1,
    size: 2 << 30,
    rounds: 3,
};
const SHARED_BYTES: u64 = 256 << 20;
/// The fastest of these is the reference: s5cmd as it comes and set for few cores, and rclone with its checks turned off.
const CLIENTS: [&str; 3] = [
    "s5cmd --log error cp",
    "s5cmd --log error --numworkers 16 cp --concurrency 2",
    "rclone copy --transfers 16 --no-check-dest --ignore-checksum --inplace --use-server-modtime --s3-provider Minio \
     --ignore-size --s3-env-auth --s3-no-head --s3-no-check-bucket --s3-disable-checksum --s3-chunk-size 16M",
];

/// Objects of one size.
#[derive(Clone, Copy)]
struct Load {
    count: u64,
    size: u64,
    rounds: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    In,
    Out,
}

struct Bench {
    grid: Test,
    server: Arc<Server>,
    /// The process id of the worker's agent.
    agent: u64,
}

/// The grid and the clients take turns, round by round.
pub fn measure() -> anyhow::Result<Vec<Figure>> {
    for program in ["s5cmd", "rclone"] {
        let missing = || format!("{program} is not on the PATH; conda-forge has s5cmd and rclone");
        Command::new(program)
            .arg("version")
            .output()
            .with_context(missing)?;
    }
    let bench = Bench::start()?;
    bench.server.checksum(SHARED_BYTES);
    let [small_in, small_out, large_in, large_out, shared, memory] = BARS;
    Ok(vec![
        bench.compare(small_in, SMALL, Direction::In)?,
        bench.compare(small_out, SMALL, Direction::Out)?,
        bench.compare(large_in, LARGE, Direction::In)?,
        bench.compare(large_out, LARGE, Direction::Out)?,
        shared.measured(&[bench.shared_fetches()]),
        memory.measured(&[process::peak_bytes(bench.agent)? / 1e6]),
    ])
}

impl Bench {
    /// A grid whose one worker speaks to the bench's server.
    fn start() -> anyhow::Result<Self> {
        let grid = Grid::start(Options {
            workers: 1,
            cpus: 8,
            ..Options::default()
        });
        let server = Server::start()?;
        grid.point_worker_at("worker-1", &server.url);
        grid.millgrid([
            "submit",
            "--wait",
            "--in",
            "s3://dev/in/first/1/1/:in",
            "--",
            "true",
        ])
        .ok();
        let agent = whole(&grid.process("worker-1"), "pid");
        Ok(Self {
            grid,
            server,
            agent,
        })
    }

    fn compare(&self, bar: Bar, load: Load, direction: Direction) -> anyhow::Result<Figure> {
        self.server.checksum(load.size);
        let mut ours = Vec::new();
        let mut theirs = CLIENTS.map(|_| Vec::new());
        let originals = self.grid.file(bar.name);
        if direction == Direction::Out {
            self.fill(&originals, load)?;
        }
        let before = process::cpu_seconds(self.agent)?;
        for round in 0..load.rounds {
            let folder = self.grid.file(&format!("{}-{round}", bar.name));
            let local = format!("{}/", folder.display());
            let input = format!("s3://dev/in/{round}/{}/{}/", load.count, load.size);
            if direction == Direction::Out {
                ensure!(
                    Command::new("cp")
                        .arg("-al")
                        .args([&originals, &folder])
                        .status()?
                        .success(),
                    "cp failed"
                );
            }
            for (way, (words, rates)) in CLIENTS.iter().zip(&mut theirs).enumerate() {
                let mut client = match direction {
                    Direction::In => {
                        self.client(words, &format!("{input}*"), &format!("{local}{way}/"))
                    }
                    Direction::Out => self.client(words, &local, "s3://dev/out/"),
                };
                rates.push(self.rate(load, direction, &mut client)?);
                if direction == Direction::In {
                    Self::free(&folder.join(way.to_string()), load)?;
                }
            }
            let mut submit = self.grid.command(["submit", "--wait"]);
            match direction {
                Direction::In => submit.args(["--in", &format!("{input}:in"), "--", "true"]),
                Direction::Out => {
                    submit.args(["--out", "out/*=s3://dev/out/", "--", "mv", &local, "out"])
                }
            };
            ours.push(self.rate(load, direction, &mut submit)?);
            Self::free(&self.grid.state().join("worker-1/cache/objects"), load)?;
        }
        let cpu_ms = (process::cpu_seconds(self.agent)? - before) * 1e3
            / (load.rounds as f64 * load.count as f64);
        eprintln!(
            "  {}: {ours:.0?} MiB/s, with {cpu_ms:.2} ms of the agent's cpu for an object",
            bar.name
        );
        for (words, rates) in CLIENTS.iter().zip(&theirs) {
            eprintln!("    {rates:.0?} {words:.52}");
        }
        Ok(bar.against(&ours, theirs.map(median).into_iter().fold(0.0, f64::max)))
    }

    /// A client's command; both places are written as s5cmd takes them.
    fn client(&self, words: &str, from: &str, to: &str) -> Command {
        let (program, options) = words.split_once(' ').unwrap_or_default();
        let place = |place: &str| match program {
            "rclone" => place.trim_end_matches('*').replace("s3://", ":s3:"),
            _ => place.to_owned(),
        };
        let mut command = Command::new(program);
        command.args(options.split(' ')).args([from, to].map(place));
        command
            .env("S3_ENDPOINT_URL", &self.server.url)
            .env("RCLONE_S3_ENDPOINT", &self.server.url);
        command.envs([
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_REGION", "us-east-1"),
        ]);
        // Reading certificates would cost the client time that plain HTTP doesn't need.
        command.env_remove("AWS_CA_BUNDLE");
        command
    }

    /// MiB a second, from the start of a command to its end. The server must have seen each byte once.
    fn rate(&self, load: Load, direction: Direction, command: &mut Command) -> anyhow::Result<f64> {
        // Dirty pages of the previous turn must not be written back during this turn.
        rustix::fs::syncfs(File::open(self.grid.folder())?)?;
        let counts =
            || [&self.server.bytes, &self.server.stored].map(|count| count.swap(0, Relaxed));
        counts();
        let start = Instant::now();
        let output = command.output()?;
        let seconds = start.elapsed().as_secs_f64();
        let name = command.get_program().display();
        ensure!(
            output.status.success(),
            "{name} failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let found = counts();
        let bytes = load.count * load.size;
        let expected = [
            bytes,
            if direction == Direction::Out {
                load.count
            } else {
                0
            },
        ];
        ensure!(
            found == expected,
            "{name} moved {found:?} bytes and outputs instead of {expected:?}"
        );
        Ok(bytes as f64 / f64::from(1 << 20) / seconds)
    }

    fn fill(&self, folder: &Path, load: Load) -> anyhow::Result<()> {
        fs::create_dir(folder)?;
        for number in 0..load.count {
            let mut file = File::create(folder.join(number.to_string()))?;
            self.server
                .content(0..load.size)
                .try_for_each(|piece| file.write_all(piece))?;
        }
        Ok(())
    }

    /// Gives back the room of downloaded files. They are emptied and not deleted: ext4 is slow to make files while many were
    /// deleted seconds ago.
    fn free(folder: &Path, load: Load) -> anyhow::Result<()> {
        let empty = |path: &Path| {
            if fs::metadata(path)?.len() == load.size {
                fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
                File::options().write(true).truncate(true).open(path)?;
            }
            io::Result::Ok(())
        };
        for file in fs::read_dir(folder)? {
            match empty(&file?.path()) {
                // The agent renames the objects of its cache when it has synced them.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                emptied => emptied?,
            }
        }
        Ok(())
    }

    /// The number of downloads of an input that 1,000 tasks share.
    fn shared_fetches(&self) -> f64 {
        let input = format!("s3://dev/in/shared/1/{SHARED_BYTES}/0000:shared");
        self.grid
            .millgrid([
                "submit", "--wait", "--array", "1-1000", "--in", &input, "--", "test", "-s",
                "shared",
            ])
            .ok();
        self.server.bytes.swap(0, Relaxed) as f64 / SHARED_BYTES as f64
    }
}
