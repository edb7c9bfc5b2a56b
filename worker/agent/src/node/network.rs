//! A node's address, the interface that has it, and a free port.

use std::{
    ffi::CStr,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    ptr,
};

use tonic::codegen::http::Uri;

/// Linux gives ports from 32768 on to outgoing connections, which could take one before the job binds it.
const PORTS: Range<u16> = 20_000..32_768;
const PORT_TRIES: usize = 100;

/// A node's place in the network.
#[derive(Debug, Clone)]
pub struct Place {
    /// The address at which other nodes reach this one.
    pub address: IpAddr,
    /// The name of the interface with that address.
    pub interface: String,
    /// A free port on node 0; 0 on the others.
    pub port: u16,
}

impl Place {
    /// Finds the place of the node with this rank. Without a `configured` address it has that of the route to the grid.
    pub async fn find(
        configured: Option<IpAddr>,
        endpoints: &[String],
        rank: u32,
    ) -> io::Result<Self> {
        let address = match configured {
            Some(address) => address,
            None => toward(endpoints)
                .await
                .ok_or_else(|| io::Error::other("no route to the grid; set `address`"))?,
        };
        let foreign = || {
            io::Error::other(format!(
                "no network interface has {address}; correct `address`"
            ))
        };
        let interface = interface_of(address)?.ok_or_else(foreign)?;
        Ok(Self {
            address,
            interface,
            port: if rank == 0 { free_port(address)? } else { 0 },
        })
    }
}

/// The local address of the route to the first endpoint that has one. IPv4 is preferred, since some MPI builds lack IPv6.
async fn toward(endpoints: &[String]) -> Option<IpAddr> {
    for endpoint in endpoints {
        let Ok(uri) = endpoint.parse::<Uri>() else {
            continue;
        };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let Ok(found) = tokio::net::lookup_host((host, uri.port_u16().unwrap_or(443))).await else {
            continue;
        };
        if let Some(address) = found.flat_map(source_for).min_by_key(IpAddr::is_ipv6) {
            return Some(address);
        }
    }
    None
}

/// Connecting a UDP socket chooses a route, and sends nothing.
fn source_for(peer: SocketAddr) -> io::Result<IpAddr> {
    let any = if peer.is_ipv4() {
        IpAddr::from(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::from(Ipv6Addr::UNSPECIFIED)
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}

/// The port is random, so that jobs which start together on one machine don't get the same.
fn free_port(address: IpAddr) -> io::Result<u16> {
    let mut refusal = io::ErrorKind::AddrInUse.into();
    for _ in 0..PORT_TRIES {
        let random = getrandom::u32().map_err(|error| io::Error::other(error.to_string()))?;
        let port = PORTS.start + (random % u32::from(PORTS.end - PORTS.start)) as u16;
        match TcpListener::bind((address, port)) {
            Ok(_) => return Ok(port),
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

#[allow(unsafe_code)]
fn interface_of(address: IpAddr) -> io::Result<Option<String>> {
    let mut list = ptr::null_mut();
    let mut name = None;
    // SAFETY: the list is read only between `getifaddrs` and `freeifaddrs`, and each address has the type of its family.
    unsafe {
        if libc::getifaddrs(&mut list) != 0 {
            return Err(io::Error::last_os_error());
        }
        let mut next = list;
        while let Some(entry) = next.as_ref() {
            next = entry.ifa_next;
            let own = match entry.ifa_addr.as_ref().map(|own| i32::from(own.sa_family)) {
                Some(libc::AF_INET) => IpAddr::from(
                    (*entry.ifa_addr.cast::<libc::sockaddr_in>())
                        .sin_addr
                        .s_addr
                        .to_ne_bytes(),
                ),
                Some(libc::AF_INET6) => IpAddr::from(
                    (*entry.ifa_addr.cast::<libc::sockaddr_in6>())
                        .sin6_addr
                        .s6_addr,
                ),
                _ => continue,
            };
            // The loopback interface lists only one of its addresses.
            if own == address || (own.is_loopback() && address.is_loopback()) {
                name = Some(
                    CStr::from_ptr(entry.ifa_name)
                        .to_string_lossy()
                        .into_owned(),
                );
                break;
            }
        }
        libc::freeifaddrs(list);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_has_the_address_of_its_route_or_a_configured_one_of_its_machine()
    -> io::Result<()> {
        let place = Place::find(None, &["https://127.0.0.1:7070".to_owned()], 0).await?;
        assert_eq!(
            (place.address, place.interface.as_str()),
            (Ipv4Addr::LOCALHOST.into(), "lo")
        );
        assert!(PORTS.contains(&place.port));
        let foreign = Place::find(Some([203, 0, 113, 7].into()), &[], 1).await;
        assert!(foreign.is_err_and(|error| {
            error
                .to_string()
                .contains("no network interface has 203.0.113.7")
        }));
        Ok(())
    }
}
