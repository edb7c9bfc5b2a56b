//! Attacks with one ordinary client's certificate and one worker's: whatever is sent, the next submit of another user is
//! answered within a second, and her running task lives.

mod clients;
mod parties;
mod streams;
mod workers;

use std::time::Duration;

use e2e::Options;
use tonic::{Code, Response, Status};

use self::parties::{Attacker, Victim};
use crate::start_alone;

/// The timeout for any answer to a request.
const ANSWERED: Duration = Duration::from_secs(10);

/// The kind of a call's answer. Panics if there is no answer.
#[track_caller]
fn answered<T>(
    what: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> impl Future<Output = Code> {
    let what = what.to_owned();
    async move {
        match tokio::time::timeout(ANSWERED, call).await {
            Ok(Ok(_)) => Code::Ok,
            Ok(Err(status)) => status.code(),
            Err(_) => panic!("{what}: not answered within {ANSWERED:?}"),
        }
    }
}

#[test]
fn nobody_is_held_up_by_what_one_certificate_can_send() {
    let (_turn, grid) = start_alone(Options {
        workers: 2,
        cpus: 4,
        ..Options::default()
    });
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let victim = Victim::new(&grid).await;
        let attacker = Attacker::new(&grid, &victim).await;
        clients::attack(&attacker, &victim).await;
        workers::attack(&attacker, &victim).await;
        streams::attack(&attacker, &victim).await;
        victim.ends_well().await;
    });
    runtime.shutdown_background();
}
