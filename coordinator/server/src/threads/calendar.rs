//! The thread that evaluates cron expressions for the core.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        mpsc::{Sender, channel},
    },
    thread::JoinHandle,
};

use coordinator_core::{
    Input,
    calendar::{self, Question},
};

use crate::threads::inbox::Inbox;

/// A question, and the ticket that its answer carries.
pub type Message = (u64, Question);

/// Starts the thread. It ends when its senders are gone.
pub fn start(core: Arc<Inbox>) -> std::io::Result<(Sender<Message>, JoinHandle<()>)> {
    let (sender, inbox) = channel::<Message>();
    let handle = super::spawn("calendar", move || {
        let mut waiting = VecDeque::new();
        loop {
            // Callers' questions go last, so that they can't delay a slot.
            for message in inbox.try_iter() {
                match message.1 {
                    Question::Window { .. } => waiting.push_front(message),
                    _ => waiting.push_back(message),
                }
            }
            let Some((ticket, question)) = waiting.pop_front().or_else(|| inbox.recv().ok()) else {
                return;
            };
            core.push(Input::Calendar {
                ticket,
                answer: calendar::answer(&question),
            });
        }
    })?;
    Ok((sender, handle))
}
