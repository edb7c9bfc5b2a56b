//! What a user needs to fix a task and run it again: its usage, its limits, its last output, and a changed spec.

use proto::v1::{
    Cause, JobSpec, Renewed, Resources, coordinator_message::Message as Down,
    worker_message::Message as Up,
};

use crate::grid::{Grid, TIMEOUT, command, key};

#[tokio::test(flavor = "multi_thread")]
async fn an_end_at_a_limit_gives_the_limit_and_the_use() {
    let mut grid = Grid::start().await;
    let _agent = grid.start_worker("");
    let mut session = grid.session().await;
    let greedy = command(&[
        "python3",
        "-c",
        "import time; print('hello'); x = b'x' * (99 << 20); time.sleep(99)",
    ]);
    let resources = Some(Resources {
        cpu_milli: 1000,
        memory_mib: 64,
        ..Resources::default()
    });
    let buffered = [("PYTHONUNBUFFERED".to_owned(), String::new())].into();
    for (job, env, printed) in [(1, [].into(), 6), (2, buffered, 0)] {
        session.grant(
            job,
            JobSpec {
                resources,
                env,
                ..greedy.clone()
            },
            &[key(job, 0)],
        );
        let (_, ended) = session.ended().await;
        assert_eq!(
            (ended.cause(), ended.stdout_bytes),
            (Cause::OutOfMemory, printed)
        );
        let used_mib = ended.max_memory_kib.div_ceil(1024);
        assert_eq!(
            ended.detail,
            format!("it used {used_mib} MiB and needed more; its limit is 64 MiB")
        );
    }
    let time_limit = Some(prost_types::Duration {
        seconds: 0,
        nanos: 100_000_000,
    });
    session.grant(
        3,
        JobSpec {
            time_limit,
            ..command(&["sleep", "99"])
        },
        &[key(3, 0)],
    );
    let detail = session.ended().await.1.detail;
    assert!(detail.starts_with("it ran for "), "{detail}");
    assert!(detail.ends_with("; its limit is 100ms"), "{detail}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_attempt_runs_the_spec_that_came_before_its_grant() {
    let mut grid = Grid::start().await;
    let _agent = grid.start_worker("");
    let mut session = grid.session().await;
    // Each task needs the whole worker, so later specs arrive while earlier grants wait.
    let resources = Some(Resources {
        cpu_milli: 2000,
        ..Resources::default()
    });
    for ordinal in 1..=4_u32 {
        let env = [("CODE".to_owned(), ordinal.to_string())].into();
        session.grant(
            ordinal.into(),
            JobSpec {
                env,
                resources,
                ..command(&["sh", "-c", "exit $CODE"])
            },
            &[key(1, ordinal)],
        );
    }
    for _ in 1..=4 {
        let (key, ended) = session.ended().await;
        assert_eq!(ended.exit_code.cast_unsigned(), key.ordinal);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_carry_the_usage_of_all_processes_of_a_task() {
    let mut grid = Grid::start().await;
    let _agent = grid.start_worker("");
    let mut session = grid.session().await;
    let script = "python3 -c 'import time\nx = b\"x\" * (50 << 20)\nwhile True: x.count(0); time.sleep(0.2)'; true";
    session.grant(1, command(&["sh", "-c", script]), &[key(1, 0)]);
    let seen = async {
        loop {
            match session
                .up
                .message()
                .await
                .unwrap()
                .unwrap()
                .message
                .unwrap()
            {
                Up::Renew(renew)
                    if renew
                        .usage
                        .iter()
                        .any(|used| used.memory_mib >= 50 && used.cpu_milli > 0) =>
                {
                    return renew.usage;
                }
                Up::Renew(renew) => session.send(Down::Renewed(Renewed { nonce: renew.nonce })),
                Up::Report(report) => session.acknowledge(report.first_sequence),
                _ => {}
            }
        }
    };
    let usage = tokio::time::timeout(3 * TIMEOUT, seen).await.unwrap();
    assert!(usage[0].attempt == Some(key(1, 0)), "{usage:?}");
    assert!(usage[0].memory_mib < 100, "{usage:?}");
    assert!(usage[0].cpu_milli < 1000, "{usage:?}");
}
