//! The true address of a caller behind a load balancer.

use std::{io, net::SocketAddr, time::Duration};

use coordinator_auth::proxy::{FIXED_BYTES, Header, SIGNATURE, Subnet};
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};

/// A connection whose header isn't complete by then is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Takes the header of the PROXY protocol off a new connection from one of `balancers`, and returns the caller that it
/// names. Without a header the caller is `peer`. From elsewhere nothing is read, so that a forged header fails as garbage
/// in the protocol that follows.
pub async fn caller(
    stream: &mut TcpStream,
    peer: SocketAddr,
    balancers: &[Subnet],
) -> io::Result<SocketAddr> {
    if !balancers.iter().any(|subnet| subnet.contains(peer.ip())) {
        return Ok(peer);
    }
    Ok(timeout(HEADER_TIMEOUT, read_header(stream))
        .await??
        .unwrap_or(peer))
}

async fn read_header(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut fixed = [0; FIXED_BYTES];
    if stream.peek(&mut fixed[..1]).await? == 0 || fixed[0] != SIGNATURE[0] {
        return Ok(None);
    }
    stream.read_exact(&mut fixed).await?;
    let header = Header::read(&fixed).map_err(io::Error::other)?;
    let mut rest = vec![0; header.rest_bytes];
    stream.read_exact(&mut rest).await?;
    header.caller(&rest).map_err(io::Error::other)
}
