//! Version 2 of the PROXY protocol, by which a load balancer names the caller before it passes a connection on
//! (haproxy.org/download/3.0/doc/proxy-protocol.txt, section 2.2).

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

/// The beginning of every header. No TLS handshake begins with its first byte.
pub const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Bytes of the fixed part: signature, command, family, and the length of the rest.
pub const FIXED_BYTES: usize = 16;
/// Bytes of the rest, at most: two addresses, and extensions, which are skipped.
pub const MAX_BYTES: usize = 1_024;

const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const UNSPECIFIED: u8 = 0x00;
const TCP_4: u8 = 0x11;
const TCP_6: u8 = 0x21;

/// The error for a malformed header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the header of the PROXY protocol has a wrong {0}")]
pub struct ProxyHeaderError(&'static str);

/// The fixed part of a header.
#[derive(Debug)]
pub struct Header {
    family: u8,
    /// Bytes that follow the fixed part; at most [`MAX_BYTES`].
    pub rest_bytes: usize,
}

impl Header {
    /// Reads the fixed part.
    pub fn read(fixed: &[u8; FIXED_BYTES]) -> Result<Self, ProxyHeaderError> {
        let [signature @ .., command, family, high, low] = *fixed;
        let rest_bytes = usize::from(u16::from_be_bytes([high, low]));
        match command {
            _ if signature != SIGNATURE => Err(ProxyHeaderError("signature")),
            _ if rest_bytes > MAX_BYTES => Err(ProxyHeaderError("length")),
            LOCAL => Ok(Self {
                family: UNSPECIFIED,
                rest_bytes,
            }),
            PROXY => Ok(Self { family, rest_bytes }),
            _ => Err(ProxyHeaderError("version or command")),
        }
    }

    /// The caller that the rest names; none if the connection is the balancer's own, as a health check is.
    pub fn caller(&self, rest: &[u8]) -> Result<Option<SocketAddr>, ProxyHeaderError> {
        let caller = match self.family {
            UNSPECIFIED => return Ok(None),
            TCP_4 => source::<4>(rest),
            TCP_6 => source::<16>(rest),
            _ => return Err(ProxyHeaderError("family")),
        };
        caller.map(Some).ok_or(ProxyHeaderError("length"))
    }
}

/// The first of two addresses, with the first of the two ports behind them.
fn source<const BYTES: usize>(rest: &[u8]) -> Option<SocketAddr>
where
    IpAddr: From<[u8; BYTES]>,
{
    let [high, low, _, _] = *rest.get(2 * BYTES..)?.first_chunk()?;
    let address = IpAddr::from(*rest.first_chunk::<BYTES>()?);
    Some(SocketAddr::new(
        address.to_canonical(),
        u16::from_be_bytes([high, low]),
    ))
}

/// A block of addresses in which load balancers are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnet(IpNet);

impl Subnet {
    /// Reads `10.0.0.0/24` or `fd00::/64`. None for `/0`, which would let every caller choose an address, and for an
    /// address that isn't the first of its block, which is likely a mistake in the length.
    pub fn read(text: &str) -> Option<Self> {
        let (first, length) = text.split_once('/')?;
        let block = IpNet::new(first.parse().ok()?, length.parse().ok()?).ok()?;
        (block.prefix_len() > 0 && block.addr() == block.network()).then_some(Self(block))
    }

    /// Whether the address is in this block.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[track_caller]
    fn check(command: u8, family: u8, rest: &[u8], expected: Result<Option<&str>, &'static str>) {
        let fixed = [
            &SIGNATURE[..],
            &[command, family],
            &(rest.len() as u16).to_be_bytes(),
        ]
        .concat();
        let caller =
            Header::read(&fixed.try_into().unwrap()).and_then(|header| header.caller(rest));
        assert_eq!(
            caller,
            expected
                .map(|text| text.map(|text| text.parse().unwrap()))
                .map_err(ProxyHeaderError)
        );
    }

    #[test]
    fn a_header_names_the_caller_or_is_refused() {
        let four = [192, 0, 2, 7, 10, 0, 0, 1, 1, 2, 27, 158, 4, 0, 0];
        check(PROXY, TCP_4, &four, Ok(Some("192.0.2.7:258")));
        check(
            PROXY,
            TCP_6,
            &[&[0xfd][..], &[0; 32], &[9, 0, 1]].concat(),
            Ok(Some("[fd00::]:9")),
        );
        check(LOCAL, TCP_4, &four, Ok(None));
        check(PROXY, TCP_4, &four[..11], Err("length"));
        check(PROXY, TCP_4, &[0; MAX_BYTES + 1], Err("length"));
        check(PROXY, 0x12, &four, Err("family"));
        check(0x11, TCP_4, &four, Err("version or command"));
        assert_eq!(
            Header::read(b"PROXY TCP4 1.2.3").unwrap_err(),
            ProxyHeaderError("signature")
        );
    }

    #[test]
    fn a_subnet_contains_its_addresses_and_no_others() {
        for (subnet, address, expected) in [
            ("10.0.2.0/23", "10.0.3.255", Some(true)),
            ("10.0.2.0/23", "::ffff:10.0.2.1", Some(true)),
            ("10.0.2.0/23", "10.0.4.0", Some(false)),
            ("10.0.2.0/23", "::10.0.2.1", Some(false)),
            ("fd00::/64", "fd00::9", Some(true)),
            ("10.0.2.1/3", "10.0.2.1", None),
            ("10.0.2.1/33", "10.0.2.1", None),
            ("::/0", "::1", None),
        ] {
            let contains =
                Subnet::read(subnet).map(|subnet| subnet.contains(address.parse().unwrap()));
            assert_eq!(contains, expected, "{subnet} {address}");
        }
    }
}
