//! Makes voter ids, and tells from two of them whether a voter has ended. See `docs/design/membership.md`.
//!
//! An id has a hash of the address at which its voter began. The voters agree on their ids, so every host knows that
//! address, also one that has never met the voter. Release 0.4.0 passes such an id on like any other.
//!
//! | bits | field |
//! |---|---|
//! | 16 | the [`Zone`] |
//! | 10 | [`MARK`] |
//! | 16 | the hash of the address |
//! | 22 | the generation, modulo [`STARTS`] |

use std::net::{IpAddr, SocketAddr};

use kv_store::zone::Zone;

use super::vote::Voter;

/// Release 0.4.0 has only the generation below the zone. One of its ids in 1,024 has this mark by chance, and its
/// restart then counts as one at another address.
const MARK: u64 = 0x2b5;
const MARK_BITS: u32 = 10;
const START_BITS: u32 = 22;
const MARK_AT: u32 = u16::BITS + START_BITS;

/// A prime, so that the starts of a coarse clock give all values too.
const STARTS: u64 = (1 << START_BITS) - 3;

/// The id of a voter that begins at `address` in this `generation`.
pub fn new_voter_id(zone: Zone, address: SocketAddr, generation: u64) -> u64 {
    zone.voter_id((MARK << MARK_AT) | (u64::from(hash_of(address)) << START_BITS) | (generation % STARTS))
}

/// Addresses that differ only in the port, or only in the last 16 bits of the IP address, never have one hash. All
/// releases must compute the same.
fn hash_of(address: SocketAddr) -> u16 {
    let ip = match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    ip.segments().into_iter().fold(address.port(), |hash, part| hash.wrapping_mul(0x9e37).wrapping_add(part))
}

fn address_in(voter_id: u64) -> Option<u16> {
    ((voter_id >> MARK_AT) % (1 << MARK_BITS) == MARK).then_some((voter_id >> START_BITS) as u16)
}

impl Voter {
    /// Whether a node with this voter's name and with `voter_id` proves this voter's end. Only one node can bind an
    /// address. Beside a namesake at another address, this voter may just be cut off.
    ///
    /// The ids of release 0.4.0 have no address. There the name must do, or a reboot would need an operator.
    pub(super) fn is_replaced_by(&self, voter_id: u64) -> bool {
        self.id != voter_id && address_in(self.id).zip(address_in(voter_id)).is_none_or(|(old, new)| old == new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_NS: u64 = 1_800_000_000_000_000_000;

    fn id(address: &str, generation: u64) -> u64 {
        new_voter_id(Zone(7), address.parse().unwrap(), generation)
    }

    fn replaces(old: u64, new: u64) -> bool {
        Voter { node_id: "web1".into(), id: old }.is_replaced_by(new)
    }

    #[test]
    fn only_a_later_start_at_the_same_address_replaces_a_voter() {
        let old = id("10.0.0.1:7400", NOW_NS);
        assert_eq!((old, Zone::of_voter(old)), (0x7_ad65_461f_9c0b, Zone(7)), "other releases compare with this");
        assert!(!replaces(old, old));
        assert!((1..100_000).all(|ms| replaces(old, id("10.0.0.1:7400", NOW_NS + ms * 1_000_000))));
        let subnet = (2..=u16::MAX).map(|host| format!("10.0.{}.{}:7400", host >> 8, host & 255));
        let ports = (1..=u16::MAX).filter(|port| *port != 7400).map(|port| format!("10.0.0.1:{port}"));
        for address in subnet.chain(ports).chain(["10.1.0.1:7400".into(), "[fd00::1]:7400".into()]) {
            assert!(!replaces(old, id(&address, NOW_NS + 1)), "{address}");
        }
    }

    #[test]
    fn with_an_id_of_release_0_4_0_the_name_decides() {
        let (released, today) = (Zone(7).voter_id(NOW_NS), id("10.0.0.1:7400", NOW_NS));
        assert!(replaces(released, released + 1) && replaces(released, today) && replaces(today, released));
    }
}
