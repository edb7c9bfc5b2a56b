//! The session's stream: one task carries it, and tells the core loop what comes of it.

use std::sync::Arc;

use proto::{
    ErrorReason,
    v1::{
        WorkerMessage, coordinator_message::Message,
        worker_session_service_client::WorkerSessionServiceClient,
    },
};
use tokio::{sync::mpsc, task::AbortHandle};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic_types::StatusExt;
use worker_core::Input;

use crate::session::connection::{ConnectError, Connection, Coordinators};

/// The response header with the leader's address, if that is another coordinator and has capacity for this worker.
const LEADER: &str = "millgrid-leader";

/// Largest message taken from a coordinator: instructions carry the specs of new jobs.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The newest stream. Dropping it closes it.
#[derive(Debug)]
pub struct Stream {
    /// The stream's number, as the core counts.
    pub number: u64,
    messages: mpsc::UnboundedSender<WorkerMessage>,
    task: AbortHandle,
}

impl Stream {
    /// Begins to open a stream; what comes of it arrives as events.
    pub fn open(
        number: u64,
        elsewhere: bool,
        grid: Arc<Coordinators>,
        events: mpsc::UnboundedSender<impl From<Input> + Send + 'static>,
    ) -> Self {
        // The channel needs no bound: reports wait for acknowledgements, and log data is asked for.
        let (messages, outgoing) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            let ended = carry(number, elsewhere, &grid, outgoing, &events).await;
            let closed = Input::StreamClosed {
                stream: number,
                elsewhere: log_and_choose_next(number, ended),
            };
            let _ = events.send(closed.into());
        });

        Self {
            number,
            messages,
            task: task.abort_handle(),
        }
    }

    /// Sends, or drops the message when the stream has broken: the core will hear of that.
    pub fn send(&self, message: WorkerMessage) {
        let _ = self.messages.send(message);
    }

    /// A sender for asynchronous tasks that answer later.
    pub fn sender(&self) -> mpsc::UnboundedSender<WorkerMessage> {
        self.messages.clone()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The ways in which a stream ends.
enum End {
    NotConnected(ConnectError),
    /// The stream is given up for a direct connection to the leader.
    Moved {
        endpoint: String,
    },
    Closed(tonic::Status),
}

/// Logs why a stream has ended, and returns whether the next one should go to another coordinator.
fn log_and_choose_next(number: u64, ended: Result<(), End>) -> bool {
    match ended {
        Ok(()) => true,
        Err(End::Moved { endpoint }) => {
            tracing::debug!(
                stream = number,
                endpoint,
                "reconnecting directly to the leader"
            );
            false
        }
        Err(End::NotConnected(failure)) => {
            tracing::warn!(stream = number, "{failure}");
            true
        }
        Err(End::Closed(status)) if leader_changed(&status) => {
            tracing::info!(stream = number, "the leader changed");
            false
        }
        Err(End::Closed(status)) => {
            tracing::warn!(stream = number, "the stream to the grid ended: {status}");
            true
        }
    }
}

/// Whether the coordinator is well, and only lost the leader behind it.
fn leader_changed(status: &tonic::Status) -> bool {
    status
        .get_error_details()
        .error_info()
        .is_some_and(|info| info.reason == ErrorReason::LeaderChanged)
}

/// Opens a stream, and passes its messages to the core until it ends. If the coordinator only relays to the leader, the
/// stream is given up once a direct connection is ready.
async fn carry(
    number: u64,
    elsewhere: bool,
    grid: &Coordinators,
    outgoing: mpsc::UnboundedReceiver<WorkerMessage>,
    events: &mpsc::UnboundedSender<impl From<Input>>,
) -> Result<(), End> {
    let Connection {
        channel,
        url: endpoint,
    } = grid
        .session_channel(elsewhere)
        .await
        .map_err(End::NotConnected)?;
    let mut client =
        WorkerSessionServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    tracing::debug!(stream = number, endpoint, "connected");

    // The core must send first: a coordinator may not respond before it has read the first message.
    let _ = events.send(Input::StreamOpened { stream: number }.into());
    let response = client
        .session(UnboundedReceiverStream::new(outgoing))
        .await
        .map_err(End::Closed)?;

    let leader = response
        .metadata()
        .get(LEADER)
        .and_then(|url| url.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    let mut incoming = response.into_inner();

    let mut connecting_to_leader = std::pin::pin!(grid.elsewhere(&leader, &endpoint));
    let mut is_connecting = true;
    let mut to_leader: Option<Connection> = None;
    let mut is_session_open = false;
    loop {
        tokio::select! {
            received = incoming.message() => {
                let Some(message) = received.map_err(End::Closed)? else {
                    return Ok(());
                };
                is_session_open |= matches!(message.message, Some(Message::Opened(_)));

                let input = Input::Received { stream: number, message };
                if events.send(input.into()).is_err() {
                    return Ok(());
                }
            }
            connection = &mut connecting_to_leader, if is_connecting => {
                is_connecting = false;
                to_leader = connection;
            }
        }

        // The session must be open here before it can be resumed at the leader.
        if is_session_open && let Some(connection) = to_leader.take() {
            let endpoint = connection.url.clone();
            grid.keep(connection);
            return Err(End::Moved { endpoint });
        }
    }
}
