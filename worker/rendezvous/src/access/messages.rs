//! The messages between a store and a verifier. Each has a fixed size, and integers are big-endian.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::Key;

/// The first byte of a [`Hello`]. No version of torch has an operation with this number.
pub(super) const HELLO_MARKER: u8 = 0xff;

/// The first message of a verifier.
pub(super) struct Hello {
    pub(super) key: Key,
    pub(super) rank: u32,
}

/// Asks whether a connection to the store is the replica's. The addresses are as the store sees
/// them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Question {
    pub(super) id: u64,
    pub(super) client: SocketAddr,
    pub(super) store: SocketAddr,
    /// Whether the verifier's own connection comes from the client's IP address.
    pub(super) is_same_source: bool,
}

pub(super) struct Answer {
    pub(super) id: u64,
    pub(super) finding: Finding,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Foreign = 0,
    Own = 1,
    Failed = 2,
}

impl Hello {
    pub(super) const BYTES: usize = 37;

    pub(super) fn encode(&self) -> Vec<u8> {
        [&[HELLO_MARKER][..], &self.key, &self.rank.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        Self { key: field(bytes, 1), rank: u32::from_be_bytes(field(bytes, 33)) }
    }
}

impl Question {
    pub(super) const BYTES: usize = 45;

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.id.to_be_bytes().to_vec();
        for address in [self.client, self.store] {
            let ip = match address.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            bytes.extend(ip.octets());
            bytes.extend(address.port().to_be_bytes());
        }
        bytes.push(self.is_same_source.into());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let address = |offset| {
            let ip = Ipv6Addr::from(field::<16>(bytes, offset)).to_canonical();
            SocketAddr::new(ip, u16::from_be_bytes(field(bytes, offset + 16)))
        };
        Self {
            id: u64::from_be_bytes(field(bytes, 0)),
            client: address(8),
            store: address(26),
            is_same_source: bytes[44] != 0,
        }
    }
}

impl Answer {
    pub(super) const BYTES: usize = 9;

    pub(super) fn encode(&self) -> Vec<u8> {
        [&self.id.to_be_bytes()[..], &[self.finding as u8]].concat()
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let finding = match bytes[8] {
            0 => Finding::Foreign,
            1 => Finding::Own,
            _ => Finding::Failed,
        };
        Self { id: u64::from_be_bytes(field(bytes, 0)), finding }
    }
}

fn field<const N: usize>(message: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| message[offset + index])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_keeps_addresses_of_both_families() {
        let question = Question {
            id: u64::MAX - 1,
            client: "10.0.0.2:40000".parse().unwrap(),
            store: "[fd00::1]:29500".parse().unwrap(),
            is_same_source: true,
        };
        assert_eq!(Question::decode(&question.encode().try_into().unwrap()), question);
    }
}
