//! Closes the addresses at which a cloud hands out the machine's credentials to the users of tasks.
//!
//! The rules are `meta skuid FIRST-LAST ip daddr ADDRESS reject`, in a table of nftables that is owned by a netlink socket:
//! `nft flush ruleset` spares it, and the kernel removes it when the socket is closed, also after a crash. The numbers are
//! those of linux/netfilter/nf_tables.h.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
    os::fd::OwnedFd,
};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

use crate::protocol;

/// The instance's metadata, and the credentials of containers on ECS and EKS.
const ADDRESSES: [IpAddr; 5] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
];
const CHAIN: &str = "tasks";
const TABLE_IS_OWNED: i32 = 2;
/// The rules run before destinations are translated (-100), as proxies of the metadata service do it.
const PRIORITY: i32 = -150;
const REGISTER: i32 = libc::NFT_REG_1;
/// Bytes of `struct nlmsghdr`.
const HEADER_LEN: usize = 16;

/// The rules, for as long as this lives.
#[derive(Debug)]
pub(super) struct Firewall {
    pub users: BlockedUsers,
    pub owner: OwnedFd,
}

/// The users to whom a firewall closes the addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BlockedUsers {
    private: RangeInclusive<u32>,
    /// The user of an account; 0: none. The rules can't tell its task from its logins, so they block both.
    account: u32,
}

impl BlockedUsers {
    pub fn of(sandbox: &protocol::Sandbox) -> Self {
        Self {
            private: sandbox.first_user..=sandbox.last_user,
            account: sandbox.account_user,
        }
    }

    fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u32>> {
        let account = (self.account != 0).then_some(self.account..=self.account);
        std::iter::once(self.private.clone()).chain(account)
    }
}

impl Firewall {
    pub fn install(users: BlockedUsers) -> io::Result<Firewall> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(netlink::NETFILTER),
        )?;
        let table = name(
            1,
            &format!("millgrid-{}", rustix::fs::fstat(&socket)?.st_ino),
        );
        let hook = nested(
            4,
            &[number(1, libc::NF_INET_LOCAL_OUT), number(2, PRIORITY)],
        );
        let mut requests = vec![
            request(
                libc::NFT_MSG_NEWTABLE,
                &[table.clone(), number(2, TABLE_IS_OWNED)],
            ),
            request(
                libc::NFT_MSG_NEWCHAIN,
                &[table.clone(), name(3, CHAIN), hook, name(7, "filter")],
            ),
        ];
        for range in users.ranges() {
            for address in ADDRESSES {
                let rule = [
                    table.clone(),
                    name(2, CHAIN),
                    nested(4, &rule(address, &range)),
                ];
                requests.push(request(libc::NFT_MSG_NEWRULE, &rule));
            }
        }
        let edge = |kind| message(kind, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]);
        let batch = [
            edge(libc::NFNL_MSG_BATCH_BEGIN),
            requests.concat(),
            edge(libc::NFNL_MSG_BATCH_END),
        ];
        send(&socket, &batch.concat(), SendFlags::empty())?;
        // The kernel has answered each request by now, with an error number behind the header.
        for _ in &requests {
            let mut answer = [0; HEADER_LEN + 4];
            recv(&socket, &mut answer[..], RecvFlags::DONTWAIT)?;
            let [.., one, two, three, four] = answer;
            if let errno @ ..0 = i32::from_ne_bytes([one, two, three, four]) {
                return Err(io::Error::from_raw_os_error(-errno));
            }
        }
        Ok(Firewall {
            users,
            owner: socket,
        })
    }
}

fn rule(address: IpAddr, users: &RangeInclusive<u32>) -> Vec<Vec<u8>> {
    let (protocol, offset, octets) = match address {
        IpAddr::V4(address) => (libc::NFPROTO_IPV4, 16, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::NFPROTO_IPV6, 24, address.octets().to_vec()),
    };
    let expression = |kind, fields: &[Vec<u8>]| nested(1, &[name(1, kind), nested(2, fields)]);
    // The attributes of these expressions are numbered from 1.
    let plain = |kind, values: &[i32]| {
        expression(
            kind,
            &(1..)
                .zip(values)
                .map(|(field, value)| number(field, *value))
                .collect::<Vec<_>>(),
        )
    };
    let compare = |operator, value: &[u8]| {
        expression(
            "cmp",
            &[
                number(1, REGISTER),
                number(2, operator),
                nested(3, &[attribute(1, value)]),
            ],
        )
    };
    vec![
        plain("meta", &[REGISTER, libc::NFT_META_NFPROTO]),
        compare(libc::NFT_CMP_EQ, &[protocol as u8]),
        plain(
            "payload",
            &[
                REGISTER,
                libc::NFT_PAYLOAD_NETWORK_HEADER,
                offset,
                octets.len() as i32,
            ],
        ),
        compare(libc::NFT_CMP_EQ, &octets),
        plain("meta", &[REGISTER, libc::NFT_META_SKUID]),
        // Comparisons go byte by byte.
        plain(
            "byteorder",
            &[REGISTER, REGISTER, libc::NFT_BYTEORDER_HTON, 4, 4],
        ),
        compare(libc::NFT_CMP_GTE, &users.start().to_be_bytes()),
        compare(libc::NFT_CMP_LTE, &users.end().to_be_bytes()),
        // Packets are rejected, not dropped: an SDK that looks for credentials goes on at once.
        expression(
            "reject",
            &[
                number(1, libc::NFT_REJECT_ICMPX_UNREACH),
                attribute(2, &[libc::NFT_REJECT_ICMPX_PORT_UNREACH as u8]),
            ],
        ),
    ]
}

fn request(kind: i32, attributes: &[Vec<u8>]) -> Vec<u8> {
    let body = [vec![libc::NFPROTO_INET as u8, 0, 0, 0], attributes.concat()].concat();
    message(
        (libc::NFNL_SUBSYS_NFTABLES << 8) | kind,
        libc::NLM_F_CREATE | libc::NLM_F_ACK,
        &body,
    )
}

fn message(kind: i32, flags: i32, body: &[u8]) -> Vec<u8> {
    let length = (HEADER_LEN + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | flags) as u16;
    [
        &length.to_ne_bytes()[..],
        &(kind as u16).to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
    ]
    .concat()
}

fn attribute(field: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [
        &(4 + value.len() as u16).to_ne_bytes(),
        &field.to_ne_bytes(),
        value,
    ]
    .concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn nested(field: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(field | libc::NLA_F_NESTED as u16, &attributes.concat())
}

fn number(field: u16, value: i32) -> Vec<u8> {
    attribute(field, &value.to_be_bytes())
}

fn name(field: u16, value: &str) -> Vec<u8> {
    attribute(field, &[value.as_bytes(), &[0]].concat())
}
