//! Durable writes and linearizable reads: submits and `GetJob` beside etcd's puts and gets, from one load generator.

use std::{iter::repeat_n, time::Duration};

use e2e::COORDINATORS;
use proto::v1::GetJobRequest;
use tonic::Status;

use super::{
    RatesByMode,
    etcd::{Client, Etcd},
    print_version,
};
use crate::{
    figure::{Bar, Figure},
    figures::{shrunk, submits},
    load::{
        Jobs, Loaded, check,
        clients::{self, Callers},
    },
};

const SUBMITS: Bar = Bar::at_least("peers_submits_etcd", "1/s", 2.5, 5.0);
const READS: Bar = Bar::at_least("peers_reads_etcd", "1/s", 2.0, 4.0);

pub const BARS: [Bar; 2] = [SUBMITS, READS];

const CLIENTS: usize = 64;
const ROUNDS: u64 = 5;
const WARM_UP: Duration = Duration::from_millis(500);
const WINDOW: Duration = Duration::from_secs(2);
/// The number of jobs, or keys, that are read in turn.
const READ: u64 = 500;

/// Each write is a new job or key. A key's value is the job's encoded spec.
pub async fn measure(grid: &Loaded) -> anyhow::Result<Vec<Figure>> {
    print_version("etcd", "--version")?;
    let etcd = Etcd::start(grid)?;
    let (leader, _) = grid.leader()?;
    let leader = COORDINATORS
        .iter()
        .position(|name| *name == leader)
        .unwrap_or_default();
    let ways = [
        (
            "all members",
            clients::connect(grid, CLIENTS).await?,
            Etcd::connect(grid, 0..CLIENTS).await?,
        ),
        (
            "leader only",
            clients::connect_to(grid, repeat_n(leader, CLIENTS)).await?,
            Etcd::connect(grid, repeat_n(etcd.leader, CLIENTS)).await?,
        ),
    ];
    let [mut submits, mut puts, mut reads, mut gets] =
        std::array::from_fn(|_| RatesByMode::default());
    let mut acknowledged = Vec::new();
    for (turn, (way, ours, theirs)) in ways
        .iter()
        .cycle()
        .take(shrunk(ROUNDS) as usize * ways.len())
        .enumerate()
    {
        let submit = move |client, number| async move {
            submits::submit(client, name(turn, number))
                .await
                .map_err(|error| Status::unknown(format!("{error:#}")))
        };
        acknowledged.extend(window(&mut submits, way, Callers::start(ours, submit)).await?);
        let put = move |client: Client, number| {
            client.put(
                name(turn, number),
                clients::job(name(turn, number)).encode_to_vec(),
            )
        };
        window(&mut puts, way, Callers::start(theirs, put)).await?;
        let read = |mut client: Jobs, number| async move {
            client
                .get_job(GetJobRequest {
                    job_id: 1 + number % READ,
                    last: false,
                })
                .await
                .map(drop)
        };
        window(&mut reads, way, Callers::start(ours, read)).await?;
        let get = |client: Client, number| client.get(name(0, number % READ));
        window(&mut gets, way, Callers::start(theirs, get)).await?;
    }
    check::submits(grid, ways[0].1[0].clone(), &acknowledged).await?;
    Ok(vec![
        SUBMITS.beside(&submits.fastest("submits"), &puts.fastest("etcd's puts")),
        READS.beside(&reads.fastest("reads"), &gets.fastest("etcd's gets")),
    ])
}

async fn window<T: Send + 'static>(
    rates: &mut RatesByMode,
    way: &str,
    callers: Callers<T>,
) -> anyhow::Result<Vec<T>> {
    callers.rate(WARM_UP).await;
    rates.add(way, callers.rate(WINDOW).await);
    callers.stop().await
}

fn name(turn: usize, number: u64) -> String {
    format!("job-{turn}-{number}")
}
