//! A relay in front of a grid's S3 endpoint that simulates outages and distance.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    num::NonZeroU64,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crate::Grid;

/// The relay has an address of its own, so that no outgoing connection takes its port while it doesn't listen.
const HOST: &str = "127.0.0.77";
const POLL: Duration = Duration::from_millis(5);
const UNAVAILABLE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// The ways in which S3 is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// New connections are refused, and open ones are closed.
    Refused,
    /// A connection that carries a byte falls silent for ever, even after the outage.
    Hanging,
    /// Each request is answered with status 503.
    Unavailable,
}

/// The delay and the bandwidth of the way to S3. The default adds nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Distance {
    /// The time by which each response begins later.
    pub round_trip: Duration,
    /// The most bytes of responses that each connection carries in a second.
    pub bytes_per_second: Option<NonZeroU64>,
}

impl Distance {
    fn transfer_time(self, bytes: usize) -> Duration {
        self.bytes_per_second.map_or(Duration::ZERO, |rate| {
            Duration::from_secs_f64(bytes as f64 / rate.get() as f64)
        })
    }
}

/// The relay; it stops listening when it is dropped.
pub struct S3Relay {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct State {
    listener: Option<TcpListener>,
    outage: Option<Outage>,
    distance: Distance,
}

impl S3Relay {
    /// Starts a relay to the grid's S3; see [`Grid::point_worker_at`].
    pub fn start(grid: &Grid) -> Self {
        let s3 = grid.variable("AWS_ENDPOINT_URL_S3").replace("http://", "");
        let listener = listen(format!("{HOST}:0").parse().unwrap());
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State {
            listener: Some(listener),
            outage: None,
            distance: Distance::default(),
        }));
        let shared = Arc::downgrade(&state);
        thread::spawn(move || {
            while let Some(state) = shared.upgrade() {
                let accepted = state
                    .lock()
                    .unwrap()
                    .listener
                    .as_ref()
                    .and_then(|listener| listener.accept().ok());
                let Some((client, _)) = accepted else {
                    thread::sleep(POLL);
                    continue;
                };
                let Ok(server) = TcpStream::connect(&s3) else {
                    continue;
                };
                let answers = server.try_clone().unwrap();
                let to_client = client.try_clone().unwrap();
                let up = shared.clone();
                let down = shared.clone();
                let asked = Arc::new(AtomicBool::new(false));
                let answered = Arc::clone(&asked);
                thread::spawn(move || carry(client, server, &up, &asked, true));
                thread::spawn(move || carry(answers, to_client, &down, &answered, false));
            }
        });
        Self { address, state }
    }

    /// The endpoint's URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Slows down all further responses.
    pub fn set_distance(&self, distance: Distance) {
        self.state.lock().unwrap().distance = distance;
    }

    /// Begins an outage, or ends it with `None`.
    pub fn set(&self, outage: Option<Outage>) {
        let mut state = self.state.lock().unwrap();
        state.outage = outage;
        let listener = state.listener.take();
        state.listener = (outage != Some(Outage::Refused))
            .then(|| listener.unwrap_or_else(|| listen(self.address)));
    }
}

fn listen(address: SocketAddr) -> TcpListener {
    let listener = TcpListener::bind(address).unwrap();
    listener.set_nonblocking(true).unwrap();
    listener
}

/// Copies one direction of a connection. Both directions share `awaits_response`.
fn carry(
    mut from: TcpStream,
    mut to: TcpStream,
    state: &Weak<Mutex<State>>,
    awaits_response: &AtomicBool,
    carries_requests: bool,
) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    let mut hangs = false;
    loop {
        let length = match from.read(&mut buffer) {
            Ok(length @ 1..) => length,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            _ => break,
        };

        if carries_requests {
            awaits_response.store(true, Ordering::SeqCst);
        } else if let Some(state) = state.upgrade() {
            let distance = state.lock().unwrap().distance;
            if awaits_response.swap(false, Ordering::SeqCst) {
                thread::sleep(distance.round_trip);
            }
            thread::sleep(distance.transfer_time(length));
        }

        let outage = state
            .upgrade()
            .and_then(|state| state.lock().unwrap().outage);
        hangs |= outage == Some(Outage::Hanging);
        match outage {
            _ if hangs => {}
            None if to.write_all(&buffer[..length]).is_ok() => {}
            Some(Outage::Unavailable) if carries_requests => {
                let _ = from.write_all(UNAVAILABLE);
                break;
            }
            _ => break,
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
