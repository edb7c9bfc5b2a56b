#![allow(clippy::unwrap_used)]

use std::{
    sync::{
        RwLock,
        mpsc::{channel, sync_channel},
    },
    time::Instant,
};

use bytes::Bytes;
use coordinator_core::{Core, Input as CoreInput, Settings};
use proto::{
    internal::{Caller, Refusal, call_request::Request},
    v1::{ListTasksRequest, Role},
};
use scheduler::State;

use super::*;
use crate::{
    api::calls::{AnswerReceiver, Call, CoreHandle, Delivery, Sink},
    threads::{core, history::History, inbox::Inbox},
};

/// A core that leads, with its watchdog, and the other ends of all that they talk to.
struct WatchedLeader {
    core: CoreHandle,
    duty: Arc<CoreActivity>,
    inbox: Arc<Inbox>,
    replica: queue::Receiver<replica::Message>,
    threads: [JoinHandle<()>; 2],
}

impl WatchedLeader {
    fn start() -> WatchedLeader {
        let inbox = Arc::<Inbox>::default();
        let duty = Arc::<CoreActivity>::default();
        let (to_replica, replica) = replica::channel();
        let (lives, core_lives) = channel();
        let leadership = watch::Sender::new(Leadership {
            term: 1,
            leader: Some(1),
            leading: true,
        });
        let watchdog = Parts {
            look: Duration::from_millis(50),
            duty: Arc::clone(&duty),
            replica: to_replica.clone(),
            leadership: leadership.subscribe(),
            ending: Ending::default(),
        };
        let core = Core::new(Settings::new("test".to_owned(), 7), 0, State::new());
        let parts = core::Parts {
            lease: Arc::new(crate::cluster::active_lease::ActiveLease::unlimited()),
            inbox: Arc::clone(&inbox),
            duty: Arc::clone(&duty),
            lives,
            replica: to_replica,
            snapshots: channel().0,
            digests: channel().0,
            calendar: channel().0,
            insights: crate::insights::Insights::nowhere(),
            audit: sync_channel(1).0,
            fleet: tokio::sync::mpsc::unbounded_channel().0,
            history: History::nowhere(),
            reports: watch::Sender::default(),
            ending: Ending::default(),
            published: Arc::new(core::Published {
                figures: RwLock::new(core.figures()),
                applied: watch::Sender::new(0),
                revoked: Arc::default(),
            }),
            metrics: Arc::default(),
            core,
        };
        inbox.push(CoreInput::Role {
            term: 1,
            leading: true,
        });
        inbox.push(CoreInput::Committed {
            index: 1,
            term: 1,
            data: Bytes::new(),
        });
        let threads = [
            start(watchdog, core_lives).unwrap(),
            core::start(parts).unwrap(),
        ];
        let core = CoreHandle::new(Arc::clone(&inbox), Arc::clone(&duty));
        WatchedLeader {
            core,
            duty,
            inbox,
            replica,
            threads,
        }
    }

    fn ask(&self, name: &str) -> Result<AnswerReceiver, Refusal> {
        let (sender, answers) = Call::channel(&Arc::default());
        let caller = Caller {
            name: name.to_owned(),
            role: Role::Client.into(),
            ..Caller::default()
        };
        let request = Request::ListTasks(ListTasksRequest {
            job_id: 5,
            ..ListTasksRequest::default()
        });
        self.core
            .open(caller, request, Sink::Caller(sender))
            .map(|_| answers)
    }

    /// Whether leadership is to be handed on.
    fn is_handed_on(&self) -> bool {
        let transfers = |message| {
            matches!(
                message,
                replica::Message::Step(Input::TransferLeader { to: None })
            )
        };
        std::iter::from_fn(|| self.replica.try_recv()).any(transfers)
    }
}

fn reason(answers: &mut AnswerReceiver) -> String {
    match answers.wait() {
        Some(Delivery::End(Some(refused))) => refused.reason,
        other => panic!("{other:?}"),
    }
}

fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "not within a minute: {what}"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_call_that_holds_the_core_up_is_refused_from_then_on_and_another_member_is_to_lead() {
    let led = WatchedLeader::start();
    // The core gets stuck on the first call.
    led.duty.board.stuck.store(1, Ordering::Relaxed);
    let mut guilty = led.ask("eve").unwrap();
    eventually("the core is at it", || {
        led.duty.board.work() == Work::Call(CallId(1))
    });
    let mut innocent = led.ask("ann").unwrap();

    assert_eq!(reason(&mut guilty), "HELD_UP");
    eventually("leadership is handed on", || led.is_handed_on());
    assert_eq!(reason(&mut innocent), "LEADER_CHANGED");
    assert!(led.core.is_held_up());
    assert_eq!(led.ask("eve").err().unwrap().reason, "HELD_UP");
    assert_eq!(led.duty.culprits.told().len(), 1);
    assert_eq!(
        (
            &*led.duty.culprits.told()[0].caller,
            &*led.duty.culprits.told()[0].method
        ),
        ("eve", "ListTasks")
    );

    led.duty.board.stuck.store(0, Ordering::Relaxed);
    eventually("the core goes on", || !led.core.is_held_up());
    led.inbox.close();
    led.threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
}

#[test]
fn a_core_that_sleeps_or_is_done_soon_is_left_alone() {
    let led = WatchedLeader::start();
    let _answers = led.ask("ann").unwrap();
    eventually("it was looked at", || {
        led.duty.board.round.load(Ordering::Relaxed) > 40
    });
    assert!(!led.core.is_held_up());
    assert!(!led.is_handed_on());
    assert!(led.duty.culprits.told().is_empty());
    led.inbox.close();
    led.threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
}
