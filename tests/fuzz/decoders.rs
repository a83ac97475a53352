//! What is done with bytes of strangers, for each decoder (and for the host segment): `cargo fuzz` looks for inputs that break it, and `tests/fuzz.rs`
//! runs the same code over the corpus and some thousand changes of it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ephpm_kv::config::secret::SecretKey;
use ephpm_kv::seal::Seals;
use ephpm_kv::seal::channel::{ANSWER_LEN, Handshake, OPENING_LEN, answer};
use ephpm_kv::seal::datagram::{Exchange, Opened};
use ephpm_kv::wire::hello::{decode_answer, decode_hello, encode_answer, encode_hello};
use ephpm_kv::wire::{Frame, decode_frame, decode_request, decode_response, encode_request, encode_response};

#[path = "damage.rs"]
mod damage;
pub use damage::segment;

/// Takes whatever bytes there are. It may refuse them, but not break.
pub type Decoder = fn(&[u8]);

/// Every decoder by the name of its target.
pub const ALL: [(&str, Decoder); 7] = [
    ("frames", frames),
    ("messages", messages),
    ("handshake", handshake),
    ("channel", channel),
    ("datagram", datagram),
    ("gossip", gossip),
    ("segment", segment),
];

/// Bytes that a frame may announce here.
const CAP: usize = 1 << 16;

/// A connection's bytes: the first one says in pieces of which length they arrive.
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

/// A message's type and its body. What decodes means the same when it is sent on.
pub fn messages(data: &[u8]) {
    let Some(frame) = frame(data) else { return };
    if let Ok((id, request)) = decode_request(frame.clone()) {
        assert_eq!(decode_request(again(|out| encode_request(id, &request, out))), Ok((id, request)));
    }
    if let Ok((id, response)) = decode_response(frame) {
        assert_eq!(decode_response(again(|out| encode_response(id, &response, out))), Ok((id, response)));
    }
}

/// The same for what is said first.
pub fn handshake(data: &[u8]) {
    let Some(frame) = frame(data) else { return };
    if let Ok(hello) = decode_hello(frame.clone()) {
        // A newer release may say more of itself, which is not sent on.
        assert_eq!(decode_hello(again(|out| encode_hello(&hello, out))), Ok(hello));
    }
    if let Ok(answer) = decode_answer(frame) {
        assert_eq!(decode_answer(again(|out| encode_answer(&answer, out))), Ok(answer));
    }
}

/// An opening and what follows on a sealed connection; the first byte says how much of it is as it should be.
pub fn channel(data: &[u8]) {
    let Some((honest, data)) = data.split_first() else { return };
    let keys = [SecretKey::of(b"hush"), SecretKey::of(b"before")];
    let (opening, mut sent) = Handshake::new(&keys[usize::from(honest >> 7)]);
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
    let mut rest = data;
    while !rest.is_empty() {
        rest = &rest[caller.seal(rest, &mut sealed)..];
    }
    session.open(&mut sealed, &mut plain).expect("what the caller has sealed");
    assert_eq!(plain, data);
    sealed.extend_from_slice(data);
    assert!(session.open(&mut sealed, &mut plain).is_err() || !sealed.is_empty() || data.is_empty());
    assert_eq!(plain.len(), data.len(), "something was opened that nobody has sealed");
}

/// Random enough for a test that must repeat.
fn random(bytes: &mut [u8]) {
    use std::cell::Cell;
    thread_local!(static STATE: Cell<u64> = const { Cell::new(1) });
    for byte in bytes {
        STATE.set(STATE.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
        *byte = (STATE.get() >> 56) as u8;
    }
}

/// Two nodes and a stranger between them, who drops, repeats, changes and invents: each byte is a deed. No message arrives
/// twice, and none that was not sent.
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
                    // Back to where it came from.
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

/// A gossip message in a datagram that was opened; and what a node says of itself, as lines of `name=value`.
pub fn gossip(data: &[u8]) {
    ephpm_kv::cluster::is_message(data);
    let Ok(text) = std::str::from_utf8(data) else { return };
    let values = || text.lines().filter_map(|line| line.split_once('='));
    if let Some(peer) = ephpm_kv::cluster::parse_peer("node", ([10, 0, 0, 1], 7).into(), true, values()) {
        assert!(peer.numbers.len() <= values().count());
    }
}
