//! Lets a host of a [`Network`] reach a grid that listens on the loopback interface of the test.

use std::{
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use crate::{Grid, Network};

const POLL: Duration = Duration::from_millis(10);

/// Relays from the host's own loopback interface, at the addresses of the coordinators and of S3. They stop listening when
/// this is dropped.
pub struct Uplink {
    _grid_is_held: Arc<AtomicBool>,
    s3_is_held: Arc<AtomicBool>,
}

impl Uplink {
    /// Connects a host to the grid.
    pub fn start(network: &Network, host: &str, grid: &Grid) -> Self {
        Self::to(
            network,
            host,
            &grid.variable("MILLGRID_ENDPOINT"),
            &grid.variable("AWS_ENDPOINT_URL_S3"),
        )
    }

    /// Connects a host to the comma-separated URLs of coordinators, if any, and to that of S3.
    pub fn to(network: &Network, host: &str, coordinators: &str, s3: &str) -> Self {
        let [grid_is_held, s3_is_held] =
            [false; 2].map(|is_held| Arc::new(AtomicBool::new(is_held)));
        for (urls, is_held) in [(coordinators, &grid_is_held), (s3, &s3_is_held)] {
            for url in urls.split_terminator(',') {
                let address: SocketAddr = url.split('/').nth(2).unwrap().parse().unwrap();
                let listener = network.on(host, || TcpListener::bind(address).unwrap());
                let is_held = Arc::downgrade(is_held);
                thread::spawn(move || accept(&listener, address, &is_held));
            }
        }
        Self {
            _grid_is_held: grid_is_held,
            s3_is_held,
        }
    }

    /// Delays the host's traffic with S3, or lets it go on.
    pub fn hold_s3(&self, is_held: bool) {
        self.s3_is_held.store(is_held, Ordering::Relaxed);
    }
}

fn accept(listener: &TcpListener, address: SocketAddr, is_held: &Weak<AtomicBool>) {
    listener.set_nonblocking(true).unwrap();
    while is_held.strong_count() > 0 {
        let Ok((client, _)) = listener.accept() else {
            thread::sleep(POLL);
            continue;
        };
        let Ok(server) = TcpStream::connect(address) else {
            continue;
        };
        for (from, to) in [
            (client.try_clone().unwrap(), server.try_clone().unwrap()),
            (server, client),
        ] {
            let is_held = is_held.clone();
            thread::spawn(move || carry(from, to, &is_held));
        }
    }
}

fn carry(mut from: TcpStream, mut to: TcpStream, is_held: &Weak<AtomicBool>) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        while is_held
            .upgrade()
            .is_some_and(|is_held| is_held.load(Ordering::Relaxed))
        {
            thread::sleep(POLL);
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
