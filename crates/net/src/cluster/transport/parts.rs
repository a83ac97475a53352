//! Splits a gossip message into datagrams that need no IP fragments, and joins them again.
//!
//! A part is `MAGIC | number of the message u32 | index u8 | count u8 | bytes`. Each part is encrypted by itself.
//! A lost part loses its message, and the next round replaces that.

use std::collections::VecDeque;
use std::net::SocketAddr;

use crate::seal::datagram::OVERHEAD;

/// Longest message or part in bytes. Encrypted, it has 1,200 bytes, and fits a packet of 1,280 with IPv6's headers.
pub(super) const PART_MAX: usize = 1_200 - OVERHEAD;

/// Longest message in parts, in bytes. chitchat makes up to 64 KiB, and [`digests`](super::digests) adds entries.
pub(super) const MESSAGE_MAX: usize = 128 << 10;

/// No message of chitchat begins like this.
const MAGIC: [u8; 4] = *b"part";
const HEAD_LEN: usize = MAGIC.len() + 4 + 2;
const BYTES_MAX: usize = PART_MAX - HEAD_LEN;

/// Most messages that wait for parts. Another one replaces the oldest.
const INCOMPLETE_MAX: usize = 64;

/// Splits a message of at most [`MESSAGE_MAX`] bytes. The sender's recent messages must differ in `number`.
pub(super) fn split(number: u32, message: &[u8]) -> Vec<Vec<u8>> {
    let count = u8::try_from(message.len().div_ceil(BYTES_MAX)).expect("a message within MESSAGE_MAX");
    let part = |(bytes, index)| [&MAGIC[..], &number.to_le_bytes(), &[index, count], bytes].concat();
    message.chunks(BYTES_MAX).zip(0..count).map(part).collect()
}

/// One part of a message.
pub(super) struct Part<'a> {
    number: u32,
    index: usize,
    count: usize,
    bytes: &'a [u8],
}

impl<'a> Part<'a> {
    /// `None`: the datagram is no valid part.
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let (number, rest) = datagram.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (place, bytes) = rest.split_first_chunk::<2>()?;
        let [index, count] = place.map(usize::from);
        let is_valid = index < count && count <= MESSAGE_MAX.div_ceil(BYTES_MAX) && bytes.len() <= BYTES_MAX;
        is_valid.then_some(Self { number: u32::from_le_bytes(*number), index, count, bytes })
    }
}

struct Incomplete {
    from: SocketAddr,
    number: u32,
    parts: Vec<Option<Vec<u8>>>,
}

/// The messages that wait for parts, the oldest first.
#[derive(Default)]
pub(super) struct Joiner(VecDeque<Incomplete>);

impl Joiner {
    /// Returns the message if this was its last missing part.
    pub fn add(&mut self, from: SocketAddr, part: &Part<'_>) -> Option<Vec<u8>> {
        let is_its = |it: &Incomplete| (it.from, it.number, it.parts.len()) == (from, part.number, part.count);
        let at = self.0.iter().rposition(is_its).unwrap_or_else(|| {
            if self.0.len() == INCOMPLETE_MAX {
                self.0.pop_front();
            }
            self.0.push_back(Incomplete { from, number: part.number, parts: vec![None; part.count] });
            self.0.len() - 1
        });
        self.0[at].parts[part.index] = Some(part.bytes.to_vec());
        if self.0[at].parts.contains(&None) {
            return None;
        }
        Some(self.0.remove(at)?.parts.into_iter().flatten().collect::<Vec<_>>().concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(joiner: &mut Joiner, port: u16, datagram: &[u8]) -> Option<Vec<u8>> {
        joiner.add(([127, 0, 0, 1], port).into(), &Part::parse(datagram).unwrap())
    }

    fn message(len: usize, step: usize) -> Vec<u8> {
        (0..len).map(|at| (at * step % 251) as u8).collect()
    }

    #[test]
    fn parts_of_several_messages_may_arrive_in_any_order_and_twice() {
        for len in [PART_MAX + 1, 2 * BYTES_MAX, 2 * BYTES_MAX + 1, MESSAGE_MAX] {
            let sent = [(1, 7, message(len, 1)), (2, 7, message(len, 2)), (1, 8, message(len, 3))];
            let mut joiner = Joiner::default();
            for (port, number, message) in &sent {
                let parts = split(*number, message);
                for part in parts[1..].iter().rev().chain(&parts[1..]) {
                    assert!(part.len() <= PART_MAX && add(&mut joiner, *port, part).is_none());
                }
            }
            for (port, number, message) in sent {
                assert_eq!(add(&mut joiner, port, &split(number, &message)[0]), Some(message));
            }
            assert!(joiner.0.is_empty());
        }
    }

    #[test]
    fn messages_with_a_lost_part_make_room() {
        let (mut joiner, message) = (Joiner::default(), message(2_000, 1));
        for number in 0..1_000 {
            assert_eq!(add(&mut joiner, 1, &split(number, &message)[0]), None);
        }
        assert_eq!(joiner.0.len(), INCOMPLETE_MAX);
        assert_eq!(add(&mut joiner, 1, &split(999, &message)[1]), Some(message));
    }

    #[test]
    fn invalid_parts_are_refused() {
        let part = |index, count, len| [&MAGIC[..], &[0, 0, 0, 0, index, count], &vec![0; len]].concat();
        assert!(Part::parse(&part(1, 2, BYTES_MAX)).is_some());
        for bad in [part(2, 2, 1), part(0, 0, 1), part(0, 255, 1), part(0, 2, BYTES_MAX + 1), MAGIC.into()] {
            assert!(Part::parse(&bad).is_none(), "{bad:?}");
        }
    }
}
