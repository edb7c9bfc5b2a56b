//! Hints on a worker's stream, and the leases that a leader of 0.4.0 has parked.

use proto::{
    internal::{Command, Entry, GrantRun, GrantTasks, OrdinalRange, command},
    v1::{
        AttemptKey, IndexRange, Input, Instructions, JobSpec, OpenSession, Role, TaskArray,
        open_session::Resume,
    },
};

use crate::{
    harness::Harness,
    sample::{self, FIRST},
};

const SECOND: AttemptKey = AttemptKey {
    ordinal: 1,
    ..FIRST
};

/// A leader whose one slot has the first task of a staged array.
fn sweep() -> Harness {
    let input = Input {
        source: "s3://dev/in/{index}".to_owned(),
        path: "in".to_owned(),
        ..Input::default()
    };
    let array = TaskArray {
        ranges: vec![IndexRange {
            first: 10,
            last: 19,
            step: 1,
        }],
        rows: None,
    };

    let mut harness = Harness::leader().with_worker(1);
    harness.submit(
        2,
        JobSpec {
            inputs: vec![input],
            array: Some(array),
            ..sample::job()
        },
    );
    harness.pass(10);
    harness
}

/// Has the worker resume its session at a new leader, and returns what it is told.
fn resume(harness: &mut Harness, held: Vec<AttemptKey>) -> Vec<Instructions> {
    let call = 3;
    let resume = Resume {
        session: 1,
        connection: 2,
        held,
        ..Resume::default()
    };
    let open = OpenSession {
        resume: Some(resume),
        ..sample::opening()
    };

    harness.change_leader();
    harness.connect(call, sample::caller("worker-1", Role::Worker), open);
    harness.pass(10);
    harness.instructions(call)
}

fn hinted_indexes(instructions: &[Instructions]) -> Vec<u64> {
    let hints = instructions.iter().flat_map(|message| &message.hints);
    hints.map(|hint| hint.task_index).collect()
}

#[test]
fn hints_are_in_no_entry_and_a_new_leader_gives_them_again() {
    let mut harness = sweep();
    assert_eq!(hinted_indexes(&harness.instructions(1)), [11, 12]);

    let tasks = harness.core.state().job(1).unwrap().tasks.unwrap();
    assert_eq!((tasks.leased, tasks.queued), (1, 9));

    let told = resume(&mut harness, vec![FIRST]);
    assert_eq!(hinted_indexes(&told), [11, 12]);
    assert!(told.iter().any(|message| !message.jobs.is_empty()));
}

#[test]
fn a_stored_parked_lease_is_recalled() {
    let mut harness = sweep();
    let parked = GrantRun {
        session: 1,
        job_id: 1,
        tasks: Some(OrdinalRange::run(SECOND.ordinal, 1)),
        ahead: true,
        alternative: 0,
    };
    let grant = command::Command::GrantTasks(GrantTasks { runs: vec![parked] });
    harness.commit(proto::entry::encode(&Entry {
        proposer: u64::MAX,
        time_ms: harness.core.state().time_ms(),
        commands: vec![Command {
            command: Some(grant),
        }],
        ..Entry::default()
    }));

    let told = resume(&mut harness, vec![FIRST, SECOND]);
    let recalls = told.into_iter().flat_map(|message| message.recalls);
    assert_eq!(Vec::from_iter(recalls), [SECOND]);
}
