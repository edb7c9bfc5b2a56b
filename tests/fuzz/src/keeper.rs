//! Messages on both ends of the keeper's socket.

use prost::Message;
use worker_keeper::{
    frames::{self, Frames},
    protocol::{Forget, FromAgent, FromKeeper, Key, SetSession, Spawn, from_agent},
};

pub(crate) fn run(data: &[u8]) {
    drain::<FromAgent>(data);
    drain::<FromKeeper>(data);
}

fn drain<M: Message + Default>(data: &[u8]) {
    let mut frames = Frames::default();
    // The bytes arrive in two pieces, as they may from a socket.
    let (first, second) = data.split_at(data.len() / 2);
    let mut taken = 0;
    for piece in [first, second] {
        frames.buffer().extend_from_slice(piece);
        while let Ok(Some(message)) = frames.take::<M>() {
            taken += message.encoded_len().max(1);
        }
    }
    // Encoding again may shorten overlong varints, but never makes a message longer.
    assert!(taken <= data.len());
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let key = Some(Key {
        job_id: 7,
        ordinal: 1,
        attempt: 1,
    });
    let spawn = Spawn {
        key,
        argv: vec!["true".into()],
        directory: "/".into(),
        ..Spawn::default()
    };
    let messages = [
        from_agent::Message::SetSession(SetSession {
            session: 3,
            connection: 1,
            deadline_ms: 9,
        }),
        from_agent::Message::Spawn(spawn),
        from_agent::Message::Forget(Forget {
            keys: key.into_iter().collect(),
        }),
    ];
    let mut together = Vec::new();
    let mut seeds = Vec::new();
    for message in messages {
        let mut bytes = Vec::new();
        frames::encode(
            &FromAgent {
                message: Some(message),
            },
            &mut bytes,
        )
        .expect("it is short");
        together.extend_from_slice(&bytes);
        seeds.push(bytes);
    }
    seeds.push(together);
    seeds
}
