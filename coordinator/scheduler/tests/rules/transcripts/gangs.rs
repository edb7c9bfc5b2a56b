//! Multi-node jobs under random events. [`World`] checks every invariant and a snapshot's round trip after each line.

use super::world::World;

const WORKERS: usize = 4;

/// A grid whose workers hold attempts and report on them at random.
struct Storm {
    world: World,
    seed: u64,
    time_ms: u64,
    jobs: u64,
    sessions: Vec<u64>,
}

impl Storm {
    fn new(seed: u64) -> Self {
        let mut storm = Self {
            world: World::new(true),
            seed,
            time_ms: 0,
            jobs: 0,
            sessions: vec![0; WORKERS],
        };
        (2..=scheduler::NEWEST_RULES)
            .for_each(|version| _ = storm.obey(&format!("raise to={version}")));
        storm.obey("create-queue name=other");
        (0..WORKERS).for_each(|worker| storm.join(worker));
        storm
    }

    fn obey(&mut self, line: &str) -> String {
        self.world.obey(self.time_ms, line)
    }

    fn below(&mut self, end: usize) -> usize {
        self.seed = self
            .seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) as usize % end
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.below(choices.len())]
    }

    /// Opens a new session for a worker, which ends its previous one.
    fn join(&mut self, worker: usize) {
        self.obey(&format!("join worker=w{worker} cpu=2"));
        self.sessions[worker] = self.sessions.iter().max().unwrap() + 1;
    }

    /// The attempts for which a worker has an instruction of this kind.
    fn told(&mut self, worker: usize, kind: &str) -> Vec<String> {
        let instructions = self.obey(&format!("instructions session={}", self.sessions[worker]));
        let attempt = |one: &str| {
            Some(
                one.strip_prefix(kind)?
                    .split_whitespace()
                    .next()?
                    .to_owned(),
            )
        };
        instructions.split("; ").filter_map(attempt).collect()
    }

    fn report(&mut self, worker: usize, attempt: &str, report: &str) {
        self.obey(&format!(
            "{report} session={} task={attempt}",
            self.sessions[worker]
        ));
    }

    fn step(&mut self) {
        self.time_ms += 500;
        let worker = self.below(WORKERS);
        let job = 1 + self.below(self.jobs.max(1) as usize);
        match self.below(20) {
            0 | 1 => {
                let size = self.pick(&[
                    "nodes=1",
                    "nodes=2",
                    "nodes=3 launches-first",
                    "nodes=4",
                    "tasks=3",
                ]);
                let place =
                    self.pick(&["cpu=1", "cpu=2", "cpu=2 queue=other", "priority=1 time=5s"]);
                let terms = self.pick(&[
                    "retries=2",
                    "checkpoint",
                    "at-most-once",
                    "outputs",
                    "total-time=9s",
                ]);
                let ready = if size.starts_with("nodes") {
                    "ready-time=8s"
                } else {
                    ""
                };
                assert!(
                    self.obey(&format!("submit {size} {place} {terms} {ready}"))
                        .starts_with("job")
                );
                self.jobs += 1;
            }
            2 => {
                let verb = self.pick(&["cancel", "retry", "retry failed", "hold", "release"]);
                self.obey(&format!("{verb} job={job}"));
            }
            3 => {
                self.obey(&format!(
                    "drain worker=w{worker} session={}",
                    self.sessions[worker]
                ));
                self.join(worker);
            }
            4 => _ = self.obey("tick"),
            5..=8 => _ = self.obey("plan"),
            9 => {
                let report = self.pick(&["published", "publish-failed"]);
                self.told(worker, "publish")
                    .iter()
                    .for_each(|attempt| self.report(worker, attempt, report));
            }
            _ => {
                for attempt in self.told(worker, "run") {
                    let ends = [
                        "end exit=0",
                        "end exit=0 outputs=a",
                        "end exit=1",
                        "end cause=gang",
                        "return",
                    ];
                    let report = if self.below(2) == 0 {
                        self.pick(&ends)
                    } else {
                        self.pick(&["ready", "start"])
                    };
                    self.report(worker, &attempt, report);
                }
            }
        }
    }

    /// Lets every attempt succeed. Returns whether all jobs have ended.
    fn calm_round(&mut self) -> bool {
        self.time_ms += 1_000;
        self.obey("tick");
        self.obey("plan");
        for worker in 0..WORKERS {
            self.told(worker, "run")
                .iter()
                .for_each(|attempt| self.report(worker, attempt, "end exit=0"));
            self.told(worker, "publish")
                .iter()
                .for_each(|attempt| self.report(worker, attempt, "published"));
        }
        let is_open = |state: &str| state.starts_with("queued") || state.starts_with("running");
        (1..=self.jobs).all(|job| !is_open(&self.obey(&format!("show job={job}"))))
    }
}

#[test]
fn multi_node_jobs_keep_their_invariants_and_never_deadlock() {
    let seeds = std::env::var("MILLGRID_TEST_SEEDS").map_or(10, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let mut storm = Storm::new(seed);
        (0..200).for_each(|_| storm.step());
        (1..=storm.jobs).for_each(|job| _ = storm.obey(&format!("release job={job}")));
        if !(0..400).any(|_| storm.calm_round()) {
            let jobs: Vec<String> = (1..=storm.jobs)
                .map(|job| storm.obey(&format!("explain job={job}")))
                .collect();
            panic!("seed {seed}: a job never ends:\n{}", jobs.join("\n"));
        }
    }
}
