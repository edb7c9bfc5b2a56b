//! Messages of a worker: words about tasks that it never had, numbers and sizes that no agent sends.

use std::time::Duration;

use client::Channel;
use proto::v1::{
    AttemptKey, Capacity, Cause, Ended, ExecAnswer, FetchBlobRequest, LogData, OpenSession,
    Published, Renew, Report, ReportItem, Returned, SpotNotice, Started, WantInput, WorkerMessage,
    coordinator_message, open_session::Resume, report_item::Item, worker_message::Message,
    worker_session_service_client::WorkerSessionServiceClient,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Streaming};

use super::{
    ANSWERED, answered,
    parties::{Attacker, Victim},
};

/// One stream of a worker.
struct Stream {
    messages: mpsc::UnboundedSender<WorkerMessage>,
    answers: Streaming<proto::v1::CoordinatorMessage>,
}

impl Stream {
    async fn open(worker: &Channel, first: Message) -> Self {
        let mut client =
            WorkerSessionServiceClient::new(worker.clone()).max_decoding_message_size(64 << 20);
        let until = Instant::now() + ANSWERED;
        loop {
            let (messages, outgoing) = mpsc::unbounded_channel();
            messages
                .send(WorkerMessage {
                    message: Some(first.clone()),
                })
                .unwrap();
            match timeout_at(
                until,
                client.session(UnboundedReceiverStream::new(outgoing)),
            )
            .await
            {
                Ok(Ok(opened)) => {
                    return Self {
                        messages,
                        answers: opened.into_inner(),
                    };
                }
                // The attacker's own flood is still in flight.
                Ok(Err(status)) if status.code() == Code::ResourceExhausted => {
                    sleep(Duration::from_millis(50)).await
                }
                refused => panic!("a worker may open a stream: {refused:?}"),
            }
        }
    }

    fn say(&self, message: Message) {
        // A send fails if the stream was already refused.
        let _ = self.messages.send(WorkerMessage {
            message: Some(message),
        });
    }

    /// The next answer that `pick` takes; none when the stream ends or says nothing more.
    async fn hear<T>(
        &mut self,
        pick: impl Fn(coordinator_message::Message) -> Option<T>,
    ) -> Option<T> {
        loop {
            let answer = timeout(Duration::from_secs(2), self.answers.message())
                .await
                .ok()?
                .ok()??;
            if let Some(found) = answer.message.and_then(&pick) {
                return Some(found);
            }
        }
    }
}

/// A worker that can't be given anything, since it has less than any task asks for.
fn open(labels: usize) -> OpenSession {
    OpenSession {
        pool: "local".to_owned(),
        capacity: Some(Capacity {
            cpu_milli: 1,
            ..Capacity::default()
        }),
        labels: (0..labels)
            .map(|number| (format!("label-{number}"), "x".repeat(100)))
            .collect(),
        ..OpenSession::default()
    }
}

pub async fn attack(attacker: &Attacker, victim: &Victim) {
    let theirs = AttemptKey {
        job_id: attacker.target,
        ordinal: 0,
        attempt: 1,
    };
    let mut stream = Stream::open(&attacker.worker, Message::Open(open(0))).await;
    let opened = stream.hear(|message| match message {
        coordinator_message::Message::Opened(opened) => Some(opened),
        _ => None,
    });
    let session = opened.await.expect("a worker may join").session;

    // Ends and beginnings of somebody else's task.
    let ended = Ended {
        cause: Cause::ExitCode.into(),
        answer: Some("forged".into()),
        ..Ended::default()
    };
    let items = [
        Item::Started(Started {
            start_time_ms: i64::MIN,
            ..Default::default()
        }),
        Item::Ended(ended.clone()),
        Item::Returned(Returned::default()),
        Item::Published(Published {
            etags: vec![String::new(); 1_000],
        }),
    ];
    let items = items.map(|item| ReportItem {
        attempt: Some(theirs),
        item: Some(item),
    });
    stream.say(Message::Report(Report {
        first_sequence: 1,
        items: items.into(),
    }));
    let verdicts = stream.hear(|message| match message {
        coordinator_message::Message::Acknowledged(acknowledged) => Some(acknowledged.verdicts),
        _ => None,
    });
    assert!(
        !verdicts.await.unwrap_or_default().is_empty(),
        "what it says of others is not simply accepted"
    );
    victim.check("reports about somebody else's task").await;

    // Answers to questions that others were asked.
    for request in 0..2_000 {
        let data = LogData {
            request,
            data: "forged".into(),
            end: true,
            ..LogData::default()
        };
        stream.say(Message::LogData(data));
        stream.say(Message::Exec(ExecAnswer {
            call: request,
            result: None,
        }));
        stream.say(Message::WantInput(WantInput {
            attempt: Some(theirs),
            offset: request,
        }));
    }
    victim.check("pieces of somebody else's log").await;

    // Numbers at the ends of their types, and far too many of everything.
    let item = ReportItem {
        attempt: Some(theirs),
        item: Some(Item::Ended(ended)),
    };
    stream.say(Message::Report(Report {
        first_sequence: u64::MAX,
        items: vec![item.clone()],
    }));
    stream.say(Message::Report(Report {
        first_sequence: 0,
        items: vec![item; 20_000],
    }));
    for nonce in 0..20_000 {
        stream.say(Message::Renew(Renew {
            nonce,
            instructions_index: u64::MAX,
            free_memory_mib: u64::MAX,
            ..Renew::default()
        }));
        stream.say(Message::SpotNotice(SpotNotice {}));
    }
    victim.check("floods of a worker's messages").await;

    // Other workers' sessions, and malformed requests to open one.
    let held = vec![theirs; 100_000];
    for session in [0, session, session.saturating_sub(1), session + 1, u64::MAX] {
        let resume = Resume {
            session,
            connection: u64::MAX,
            held: held.clone(),
            ..Resume::default()
        };
        let again = OpenSession {
            resume: Some(resume),
            ..open(0)
        };
        Stream::open(&attacker.worker, Message::Open(again)).await;
    }
    Stream::open(&attacker.worker, Message::Open(open(10_000))).await;
    Stream::open(&attacker.worker, Message::Renew(Renew::default())).await;
    let vast = Capacity {
        cpu_milli: u64::MAX,
        memory_mib: u64::MAX,
        gpus: u32::MAX,
        scratch_gib: u64::MAX,
    };
    Stream::open(
        &attacker.worker,
        Message::Open(OpenSession {
            capacity: Some(vast),
            ..open(0)
        }),
    )
    .await;
    victim.check("sessions that are none").await;

    let mut client = WorkerSessionServiceClient::new(attacker.worker.clone());
    for length in [0, 31, 32, 1 << 20] {
        let hash = vec![0; length].into();
        assert_ne!(
            answered("a blob", client.fetch_blob(FetchBlobRequest { hash })).await,
            Code::Ok
        );
    }
    victim.check("blobs that are none").await;
}
