//! Edits the digests between chitchat and the network, so that departed nodes do not pile up in them.
//!
//! A *digest* lists each node that the sender knows, with its heartbeat and the version of its state. chitchat adopts
//! every node that a digest lists, sends the whole state of every node that it does not list, and panics if its own
//! digest outgrows a datagram. `docs/design/membership.md` has the rules that follow from this.

use std::collections::HashMap;
use std::mem::take;
use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use tokio::time::Instant;

use super::canonical;
use super::parts::{MESSAGE_MAX, PART_MAX};

/// chitchat's own digest grows to this many bytes: 410 nodes with ids of 64 bytes and IPv6 addresses. chitchat can
/// panic if the digest leaves less than 16 KiB of a datagram.
const DIGEST_MAX: usize = 48_000;

/// As a heartbeat: the sender has not seen this node alive. chitchat takes it for "no heartbeat yet".
const UNCONFIRMED: u64 = 0;
/// As a version: the sender wants no state of this node.
const DECLINED: u64 = u64::MAX;
/// As the version of the last deleted key: this is the sender. Release 0.4.0 sends parts only to a node that has this
/// mark. No node deletes keys, so chitchat ignores the field.
const TAKES_PARTS: u64 = u64::MAX;

/// After this many unanswered requests, a peer may have died, or be of a release that joins no parts.
const UNANSWERED_MAX: u32 = 3;
/// A node or peer is forgotten after one to two such periods without a mention.
const MEMORY: Duration = Duration::from_secs(5 * 60);
/// Most nodes and most peers that are remembered. On overflow they are learned again.
const NODES_MAX: usize = 16_384;
const PEERS_MAX: usize = 1_024;

/// One node in a digest.
#[derive(Debug, PartialEq)]
struct Entry {
    id: ChitchatId,
    heartbeat: u64,
    last_gc_version: u64,
    version: u64,
}

impl Entry {
    fn len(&self) -> usize {
        self.id.serialized_len() + 3 * size_of::<u64>()
    }
}

/// Reads chitchat's digest through its bytes, because its fields are private.
fn entries(digest: &impl Serializable) -> anyhow::Result<Vec<Entry>> {
    let bytes = &mut &digest.serialize_to_vec()[..];
    let count = u16::deserialize(bytes)?;
    let mut entry = || {
        Ok(Entry {
            id: ChitchatId::deserialize(bytes)?,
            heartbeat: u64::deserialize(bytes)?,
            last_gc_version: u64::deserialize(bytes)?,
            version: u64::deserialize(bytes)?,
        })
    };
    (0..count).map(|_| entry()).collect()
}

fn digest_of<D: Deserializable>(entries: &[Entry]) -> anyhow::Result<D> {
    let mut bytes = u16::try_from(entries.len())?.serialize_to_vec();
    for entry in entries {
        entry.id.serialize(&mut bytes);
        [entry.heartbeat, entry.last_gc_version, entry.version].iter().for_each(|word| word.serialize(&mut bytes));
    }
    D::deserialize(&mut &bytes[..])
}

/// What digests have said about a node.
#[derive(Default)]
struct Node {
    /// The highest heartbeat.
    heartbeat: u64,
    /// Its heartbeat has risen since the first one.
    was_alive: bool,
    /// The value of [`Digests::edition`] when chitchat last listed or adopted it.
    edition: u64,
    /// A digest has mentioned it in this period of [`MEMORY`].
    is_recent: bool,
}

/// What the last digest from an address has shown.
#[derive(Clone)]
struct Peer {
    /// The nodes that it lists and this node does not want.
    declined: Vec<ChitchatId>,
    unanswered: u32,
    /// The digest has come in this period of [`MEMORY`].
    is_recent: bool,
}

/// The state of the editing, for one run of chitchat.
pub(super) struct Digests {
    me: ChitchatId,
    nodes: HashMap<ChitchatId, Node>,
    peers: HashMap<SocketAddr, Peer>,
    /// Counts chitchat's own digests, from 1.
    edition: u64,
    /// The bytes of the last one, and of the nodes that chitchat has adopted since.
    own_len: usize,
    period_began: Instant,
}

impl Digests {
    pub fn new(me: ChitchatId) -> Self {
        Self { me, nodes: HashMap::new(), peers: HashMap::new(), edition: 1, own_len: 0, period_began: Instant::now() }
    }

    /// Removes the nodes that chitchat must not adopt. Error: chitchat has changed its format.
    pub fn edit_received(&mut self, from: SocketAddr, message: &mut ChitchatMessage) -> anyhow::Result<()> {
        let (ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. }) = message else {
            return Ok(());
        };
        self.forget_old();
        let mut entries = entries(digest)?;
        let sender = entries.iter().find(|it| it.last_gc_version == TAKES_PARTS).map(|it| it.id.gossip_advertise_addr);
        let mut peer = Peer { declined: Vec::new(), unanswered: 0, is_recent: true };
        entries.retain(|entry| {
            let passes = self.passes(entry);
            // Two nodes must not decline each other's refusals for ever.
            if !passes && entry.version != DECLINED {
                peer.declined.push(entry.id.clone());
            }
            passes
        });
        // A host with several addresses may send from another one than it advertises.
        for address in sender.into_iter().chain([from]) {
            self.peers.insert(canonical(address), peer.clone());
        }
        *digest = digest_of(&entries)?;
        Ok(())
    }

    /// Whether chitchat lists this node already, or may adopt it.
    fn passes(&mut self, entry: &Entry) -> bool {
        let node = self.nodes.entry(entry.id.clone()).or_default();
        let is_news = entry.heartbeat > node.heartbeat;
        node.was_alive |= is_news && node.heartbeat != UNCONFIRMED;
        node.heartbeat = node.heartbeat.max(entry.heartbeat);
        node.is_recent = true;
        // Departed nodes must leave room for the live ones.
        let limit = if node.was_alive { DIGEST_MAX } else { DIGEST_MAX / 2 };
        if node.edition != self.edition && is_news && self.own_len + entry.len() <= limit {
            node.edition = self.edition;
            self.own_len += entry.len();
        }
        node.edition == self.edition || entry.id == self.me
    }

    /// Prepares a message of chitchat for `to`. Error: chitchat has changed its format.
    pub fn edit_to_send(&mut self, to: SocketAddr, message: &mut ChitchatMessage) -> anyhow::Result<()> {
        let len = message.serialized_len();
        let is_request = matches!(message, ChitchatMessage::Syn { .. });
        let (ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. }) = message else {
            return Ok(());
        };
        let mut entries = entries(digest)?;
        self.edition += 1;
        self.own_len = digest.serialized_len();
        for entry in &mut entries {
            let node = self.nodes.entry(entry.id.clone()).or_default();
            node.edition = self.edition;
            node.is_recent = true;
            if entry.id == self.me {
                entry.last_gc_version = TAKES_PARTS;
            } else if !node.was_alive {
                entry.heartbeat = UNCONFIRMED;
            }
        }
        match self.peers.get_mut(&canonical(to)).filter(|peer| peer.unanswered < UNANSWERED_MAX) {
            Some(peer) => {
                peer.unanswered += u32::from(is_request);
                let mut room = MESSAGE_MAX.saturating_sub(len);
                let is_listed = |id: &ChitchatId| self.nodes.get(id).is_some_and(|node| node.edition == self.edition);
                for id in peer.declined.iter().filter(|id| !is_listed(id)) {
                    let entry = Entry { id: id.clone(), heartbeat: UNCONFIRMED, last_gc_version: 0, version: DECLINED };
                    let Some(rest) = room.checked_sub(entry.len()) else { break };
                    room = rest;
                    entries.push(entry);
                }
            }
            // One datagram is enough to find a peer, also one that must be refused.
            None if is_request && len > PART_MAX => entries.retain(|entry| entry.id == self.me),
            None => {}
        }
        *digest = digest_of(&entries)?;
        Ok(())
    }

    fn forget_old(&mut self) {
        if self.period_began.elapsed() >= MEMORY {
            self.nodes.retain(|_, node| take(&mut node.is_recent));
            self.peers.retain(|_, peer| take(&mut peer.is_recent));
            self.period_began = Instant::now();
        }
        if self.nodes.len() > NODES_MAX {
            self.nodes.retain(|_, node| node.edition == self.edition);
        }
        if self.peers.len() > PEERS_MAX {
            self.peers.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> SocketAddr {
        ([10, 0, 0, 1], port).into()
    }

    fn entry(port: u16, heartbeat: u64) -> Entry {
        Entry { id: ChitchatId::new(format!("{port:064}"), 1, at(port)), heartbeat, last_gc_version: 0, version: 9 }
    }

    fn many(ports: std::ops::Range<u16>, heartbeat: u64) -> Vec<Entry> {
        ports.map(|port| entry(port, heartbeat)).collect()
    }

    fn edited(listed: &[Entry], edit: impl FnOnce(&mut ChitchatMessage) -> anyhow::Result<()>) -> Vec<Entry> {
        let mut message = ChitchatMessage::Syn { cluster_id: "c".into(), digest: digest_of(listed).unwrap() };
        edit(&mut message).unwrap();
        let ChitchatMessage::Syn { digest, .. } = message else { unreachable!() };
        entries(&digest).unwrap()
    }

    impl Digests {
        fn of(port: u16) -> Self {
            Self::new(entry(port, 1).id)
        }

        fn receive(&mut self, from: u16, listed: &[Entry]) -> Vec<Entry> {
            edited(listed, |message| self.edit_received(at(from), message))
        }

        fn send(&mut self, to: u16, listed: &[Entry]) -> Vec<Entry> {
            edited(listed, |message| self.edit_to_send(at(to), message))
        }
    }

    #[test]
    fn a_node_is_passed_on_only_after_its_heartbeat_has_risen() {
        let (mut one, mut two) = (Digests::of(1), Digests::of(2));
        for (heartbeat, adopted) in [(5, 1), (5, 1), (6, 2)] {
            assert_eq!(one.receive(3, &[entry(3, heartbeat)]), [entry(3, heartbeat)]);
            assert_eq!(two.receive(1, &one.send(2, &[entry(1, 1), entry(3, heartbeat)])).len(), adopted);
        }
    }

    #[test]
    fn a_node_that_chitchat_has_dropped_is_declined_until_it_is_alive() {
        let (mut one, mut two) = (Digests::of(1), Digests::of(2));
        one.receive(2, &[entry(3, 5)]);
        one.send(2, &[entry(1, 1)]);
        assert_eq!(one.receive(2, &[entry(3, 5)]), []);
        let sent = one.send(2, &[entry(1, 2)]);
        assert_eq!(sent[1], Entry { heartbeat: UNCONFIRMED, version: DECLINED, ..entry(3, 5) });
        assert_eq!(two.receive(1, &sent).len(), 1);
        assert_eq!(two.send(1, &[entry(2, 1)]).len(), 1, "a refusal is not declined");
        assert_eq!(one.receive(2, &[entry(3, 6)]), [entry(3, 6)]);
    }

    #[test]
    fn no_burst_outgrows_the_digest_and_departed_nodes_leave_room() {
        let (mut digests, len) = (Digests::of(1), entry(1, 1).len());
        let mut own = digests.receive(2, &many(10..610, 5));
        assert_eq!(own.len(), DIGEST_MAX / 2 / len);
        assert_eq!(digests.receive(3, &many(1_000..1_600, 5)), []);
        own.extend(digests.receive(3, &many(1_000..1_600, 6)));
        assert_eq!(own.len(), DIGEST_MAX / len);
        let sent = digests.send(2, &own);
        assert!(sent.len() > own.len() && sent.len() * len < MESSAGE_MAX, "{}", sent.len());
    }

    #[test]
    fn only_a_peer_that_answers_gets_a_long_request() {
        let (mut digests, own) = (Digests::of(1), many(1..30, 5));
        assert_eq!(digests.send(2, &own).len(), 1);
        // The reply comes from another address of that host.
        digests.receive(99, &Digests::of(2).send(1, &[entry(2, 5)]));
        assert_eq!([(); 4].map(|()| digests.send(2, &own).len()), [29, 29, 29, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_no_digest_mentions_is_forgotten() {
        let mut digests = Digests::of(1);
        digests.receive(2, &many(10..20, 5));
        for _ in 0..2 {
            tokio::time::advance(MEMORY).await;
            digests.receive(3, &[entry(3, 5)]);
        }
        assert_eq!((digests.nodes.len(), digests.peers.len()), (1, 1));
        for round in 0..2 * PEERS_MAX as u16 {
            digests.receive(round, &many(round * 20..(round + 1) * 20, 5));
            assert!(digests.nodes.len() <= NODES_MAX + 20 && digests.peers.len() <= PEERS_MAX + 1);
        }
    }
}
