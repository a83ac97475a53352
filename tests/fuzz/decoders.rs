//! Fuzz targets for each decoder of untrusted bytes and for the segment. `cargo fuzz` searches for failing inputs, and
//! `tests/fuzz/main.rs` runs the same code on the corpus and on mutations of it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kv_net::seal::Seals;
use kv_net::seal::channel::{ANSWER_LEN, Algorithm, Handshake, OPENING_LEN, answer};
use kv_net::seal::datagram::{Exchange, Opened};
use kv_net::wire::hello::{decode_answer, decode_hello, encode_answer, encode_hello};
use kv_net::wire::{Frame, decode_frame, decode_request, decode_response, encode_request, encode_response};
use kv_node::inspect;
use kv_store::clock::Clock;
use kv_store::config::Config;
use kv_store::config::secret::SecretKey;
use kv_store::record::{Key, Term};
use kv_store::segment::Segment;
use kv_store::snapshot;
use kv_store::store::{Store, StoreOptions, WriteRole};

#[path = "damage.rs"]
mod damage;
#[path = "settings.rs"]
mod settings;
pub use damage::segment;
pub use settings::{records, settings};

/// Takes arbitrary bytes. It may reject them but must not panic.
pub type Decoder = fn(&[u8]);

/// Every decoder by the name of its target.
pub const ALL: [(&str, Decoder); 11] = [
    ("frames", frames),
    ("messages", messages),
    ("handshake", handshake),
    ("channel", channel),
    ("datagram", datagram),
    ("gossip", gossip),
    ("segment", segment),
    ("snapshot", snapshot),
    ("queries", queries),
    ("settings", settings),
    ("records", records),
];

/// Bytes that a frame may announce here.
const CAP: usize = 1 << 16;

/// Decodes a connection's bytes. The first byte sets the size of the chunks in which they arrive.
pub fn frames(data: &[u8]) {
    let Some((piece, data)) = data.split_first() else { return };
    let mut buffer = BytesMut::new();
    for piece in data.chunks(usize::from(*piece).max(1)) {
        buffer.extend_from_slice(piece);
        loop {
            match decode_frame(&mut buffer, CAP) {
                Ok(Some(frame)) => assert!(frame.body.len() <= CAP),
                Ok(None) => break,
                Err(_) => return,
            }
        }
        assert!(buffer.len() <= CAP + 4, "more is kept than a frame may have");
    }
}

fn frame(data: &[u8]) -> Option<Frame> {
    let (kind, body) = data.split_first()?;
    Some(Frame { kind: *kind, id: 7, body: Bytes::copy_from_slice(body) })
}

fn again(encode: impl FnOnce(&mut BytesMut)) -> Frame {
    let mut out = BytesMut::new();
    encode(&mut out);
    decode_frame(&mut out, usize::MAX).expect("a frame of ours").expect("a whole one")
}

/// Decodes a message type and body. A decoded message must survive an encode and decode round trip.
pub fn messages(data: &[u8]) {
    let Some(frame) = frame(data) else { return };
    if let Ok((id, request)) = decode_request(frame.clone()) {
        assert_eq!(decode_request(again(|out| encode_request(id, &request, out))), Ok((id, request)));
    }
    if let Ok((id, response)) = decode_response(frame) {
        assert_eq!(decode_response(again(|out| encode_response(id, &response, out))), Ok((id, response)));
    }
}

/// Like [`messages`], for the handshake.
pub fn handshake(data: &[u8]) {
    let Some(frame) = frame(data) else { return };
    if let Ok(hello) = decode_hello(frame.clone()) {
        // Compare decoded values: a newer release may append fields that encoding drops.
        assert_eq!(decode_hello(again(|out| encode_hello(&hello, out))), Ok(hello));
    }
    if let Ok(answer) = decode_answer(frame) {
        assert_eq!(decode_answer(again(|out| encode_answer(&answer, out))), Ok(answer));
    }
}

/// Runs a sealed connection's handshake and records. The first byte selects the steps to corrupt.
pub fn channel(data: &[u8]) {
    let Some((honest, data)) = data.split_first() else { return };
    let keys = [SecretKey::of(b"hush"), SecretKey::of(b"before")];
    let algorithm = if honest & 64 == 0 { Algorithm::ChaCha } else { Algorithm::Aes };
    let (opening, mut sent) = Handshake::new(&keys[usize::from(honest >> 7)], algorithm);
    if honest & 1 == 0 {
        sent.iter_mut().zip(data).for_each(|(sent, byte)| *sent ^= byte);
    }
    let changed = honest & 1 == 0 && data.iter().take(OPENING_LEN).any(|byte| *byte != 0);
    let Ok((mut session, answered)) = answer(&keys, &sent) else { return assert!(changed) };
    assert!(!changed, "an opening that was changed is answered");
    if honest & 2 == 0 {
        let mut wrong = [0; ANSWER_LEN];
        wrong.iter_mut().zip(data).for_each(|(wrong, byte)| *wrong = *byte);
        return assert!(opening.finish(&wrong).is_err());
    }
    let mut caller = opening.finish(&answered).expect("an answer to it");
    let (mut sealed, mut plain) = (BytesMut::new(), BytesMut::new());
    caller.seal_all(data, &mut sealed);
    session.open(&mut sealed, &mut plain).expect("what the caller has sealed");
    assert_eq!(plain, data);
    sealed.extend_from_slice(data);
    assert!(session.open(&mut sealed, &mut plain).is_err() || !sealed.is_empty() || data.is_empty());
    assert_eq!(plain.len(), data.len(), "something was opened that nobody has sealed");
}

/// Fills `bytes` with reproducible pseudo-random data.
fn random(bytes: &mut [u8]) {
    use std::cell::Cell;
    thread_local!(static STATE: Cell<u64> = const { Cell::new(1) });
    for byte in bytes {
        STATE.set(STATE.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
        *byte = (STATE.get() >> 56) as u8;
    }
}

/// Two nodes exchange datagrams while the network drops, repeats, changes and forges them. Each byte is one action. A
/// node must accept only messages that were sent, each at most once.
pub fn datagram(data: &[u8]) {
    let seals = Arc::new(Seals::new(&[SecretKey::of(b"hush")]));
    let mut sides = [0, 1].map(|_| Exchange::new(seals.clone(), random));
    let address = |side: usize| SocketAddr::from(([10, 0, 0, 1], 7_000 + side as u16));
    let (mut wire, mut sent, mut arrived) = (Vec::<(usize, Vec<u8>)>::new(), 0_u32, [Vec::<u32>::new(), Vec::new()]);
    for (at, deed) in data.iter().enumerate() {
        let (side, which) = (usize::from(deed & 1), usize::from(deed >> 3));
        match deed >> 1 & 3 {
            0 => {
                sent += 1;
                let datagram = sides[side].seal(address(1 - side), &sent.to_le_bytes());
                wire.push((1 - side, datagram));
            }
            1 if *deed >= 0xf0 => {
                sides[side] = Exchange::new(seals.clone(), random);
                arrived[side].clear();
            }
            2 if !wire.is_empty() => {
                let index = which % wire.len();
                wire[index].1 = data[at..].to_vec();
            }
            _ if !wire.is_empty() => {
                let (mut to, datagram) = wire[wire.len() - 1 - which % wire.len()].clone();
                if deed & 7 == 7 {
                    // Reflect the datagram to its sender.
                    to = 1 - to;
                }
                match sides[to].open(address(1 - to), &datagram) {
                    Ok(Opened::Message(message)) => {
                        let number = u32::from_le_bytes(message[..].try_into().expect("a message of ours"));
                        assert!((1..=sent).contains(&number), "{number} was never sent");
                        assert!(!arrived[to].contains(&number), "{number} arrives again");
                        arrived[to].push(number);
                    }
                    Ok(Opened::Answer(_, answer)) => wire.push((1 - to, answer)),
                    Ok(Opened::Nothing) | Err(_) => {}
                }
            }
            _ => {}
        }
        if wire.len() > 64 {
            wire.remove(0);
        }
    }
}

/// Decodes the input as an unsealed gossip message, and as a node's gossip state in `name=value` lines.
pub fn gossip(data: &[u8]) {
    kv_net::cluster::is_message(data);
    let Ok(text) = std::str::from_utf8(data) else { return };
    let values = || text.lines().filter_map(|line| line.split_once('='));
    if let Some(peer) =
        kv_net::cluster::parse_peer(&mut Default::default(), "node", ([10, 0, 0, 1], 7).into(), values())
    {
        assert!(peer.numbers.len() <= values().count());
    }
}

/// Loads the bytes as a file, and as header and entries with right checksums. The first byte is the header's length.
pub fn snapshot(data: &[u8]) {
    let Some((header, entries)) = data.split_first().and_then(|(len, rest)| rest.split_at_checked((*len).into()))
    else {
        return;
    };
    let mut file = Vec::new();
    let mut encoder = snapshot::Encoder::new(&mut file).expect("memory");
    [header, entries, &[]].iter().for_each(|block| encoder.block(block).expect("memory"));
    let options = StoreOptions { clustered: data.len().is_multiple_of(2), value_max: 1 << 20 };
    let store = Store::open(Segment::create_as(2 << 20, &[7; 32]).expect("a segment"), Clock::manual(2_000).0, options);
    let load = |bytes: &[u8]| snapshot::load(&store, &Config::default(), std::io::Cursor::new(bytes)).is_ok();
    if load(data) || load(&file) {
        store.verify().expect("a sound store");
        snapshot::write(&store, &Config::default(), true, std::io::sink(), &mut || Ok(())).expect("a snapshot");
    } else {
        assert_eq!(store.stats().bytes_used, 0, "a refused file changes nothing");
    }
}

/// Answers the bytes as a query, in a store that has them as keys too.
pub fn queries(data: &[u8]) {
    let _ = inspect::decode::<inspect::Answer>(data);
    let Some(query) = inspect::decode(data) else { return };
    let store = Store::open(
        Segment::create_as(2 << 20, &[7; 32]).expect("a segment"),
        Clock::manual(1).0,
        StoreOptions { clustered: false, value_max: 1 << 20 },
    );
    for (name, namespace) in data.chunks(100).flat_map(|name| [(name, &b""[..]), (name, b"\0")]) {
        store.incr(Key { namespace, name }, 1, None, WriteRole::Owner { term: Term::NONE }).expect("room");
    }
    let Ok(answer) = inspect::answer(&store, &query) else {
        return assert!(matches!(query, inspect::Query::Version(..)));
    };
    assert_eq!(inspect::decode(&inspect::encode(&answer)), Some(answer));
    if matches!(query, inspect::Query::Import(..)) {
        store.verify().expect("a sound store");
    }
}
