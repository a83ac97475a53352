//! The handshake: identifies both sides and checks that they are compatible.
//!
//! The caller sends a [`Hello`]. The other side answers with its own, or with a refusal and a reason for the operator.
//! The layout up to the version fields never changes, so that any two releases can report a version mismatch.

use std::net::SocketAddr;

use bytes::BytesMut;
use kv_store::config::testing_number;

use super::WireError;
use super::body::{Decoded, Field, Reader};
use super::frame::{Frame, encode_frame};

/// The protocol this release speaks.
pub const PROTOCOL: u16 = 4;

/// The oldest protocol that this release speaks, so that a cluster stays whole during a rolling upgrade.
pub const PROTOCOL_OLDEST: u16 = 3;

/// The release that has brought [`PROTOCOL_OLDEST`].
const RELEASE_OLDEST: &str = "0.4.0";

/// [`PROTOCOL`], unless a test overrides it to imitate another release.
pub fn protocol() -> u16 {
    static ANNOUNCED: std::sync::OnceLock<u16> = std::sync::OnceLock::new();
    let announced = || testing_number("EPHPM_KV_TEST_PROTOCOL").map_or(PROTOCOL, |number| number as u16);
    *ANNOUNCED.get_or_init(announced)
}

/// The oldest version that this node speaks besides [`protocol`].
fn protocol_oldest() -> u16 {
    if protocol() == PROTOCOL { PROTOCOL_OLDEST } else { protocol() - 1 }
}

/// Whether this node and one that announces protocol `theirs` understand each other. A later release speaks its own
/// protocol and the one before.
pub fn is_compatible(theirs: u16) -> bool {
    (protocol_oldest()..=protocol() + 1).contains(&theirs)
}

/// What an operator does about a host whose protocol `theirs` is not [compatible](is_compatible).
pub fn way_up(theirs: u16) -> String {
    if theirs < PROTOCOL_OLDEST {
        format!("upgrade all hosts to {RELEASE_OLDEST} first")
    } else {
        "upgrade all hosts by one protocol at a time".to_owned()
    }
}

/// Largest `len` of a handshake frame. It limits the memory that an unknown peer can make a node allocate.
pub const HELLO_LEN_MAX: usize = 4_096;

const MAGIC: [u8; 4] = *b"EPKV";

const HELLO: u8 = 0x40;
const HELLO_OK: u8 = 0x41;
const HELLO_REFUSED: u8 = 0x42;

/// Settings that must agree in a cluster, because each node computes with them on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `ephpm_kv.replicas`
    pub replicas: u32,
    /// `ephpm_kv.copy_all_max`
    pub copy_all_max: u32,
    /// Number of placement slots.
    pub slots: u32,
}

/// This side's identity and settings, for every handshake. It has no `Debug`, which would show the token.
#[derive(Clone)]
pub struct LocalHello {
    /// `ephpm_kv.cluster_id`
    pub cluster_id: String,
    /// This node's id; that of its host's node when a PHP process calls it.
    pub node_id: String,
    /// Boot time in nanoseconds; 0 for a PHP process.
    pub generation: u64,
    /// The id of its segment.
    pub origin: u64,
    /// Where peers dial this node; `None` for one that is not to be dialled.
    pub address: Option<SocketAddr>,
    /// Owns no slots.
    pub client: bool,
    /// Must agree with the peer's.
    pub settings: Settings,
    /// Proves on the host's own Unix socket that both sides map the same segment. Never sent over TCP.
    pub token: [u8; 16],
}

impl LocalHello {
    /// Builds the hello that opens or answers a connection with the id `stream`. Includes the token only if
    /// `on_unix_socket`.
    pub fn hello(&self, stream: u64, on_unix_socket: bool) -> Hello {
        Hello {
            version: protocol(),
            version_oldest: protocol_oldest(),
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id.clone(),
            generation: self.generation,
            origin: self.origin,
            stream,
            address: self.address,
            client: self.client,
            settings: self.settings,
            token: on_unix_socket.then_some(self.token),
        }
    }

    /// Checks a hello that arrived over TCP. The error is the refusal.
    pub fn judge(&self, peer: &Hello) -> Result<(), HelloRefused> {
        check_version(peer)?;
        if peer.cluster_id != self.cluster_id {
            let reason =
                format!("cluster id \"{}\" here, \"{}\" at {}", self.cluster_id, peer.cluster_id, peer.node_id);
            return Err(HelloRefused { code: RefusalCode::ClusterId, reason });
        }
        if peer.node_id == self.node_id {
            let address = self.address.map_or_else(String::new, |address| format!(" at {address}"));
            let reason = format!("node id \"{}\" is already in use{address}: node ids must differ", self.node_id);
            return Err(HelloRefused { code: RefusalCode::NodeId, reason });
        }
        let mine = self.settings;
        let theirs = peer.settings;
        for (name, mine, theirs) in [
            ("ephpm_kv.replicas", mine.replicas, theirs.replicas),
            ("ephpm_kv.copy_all_max", mine.copy_all_max, theirs.copy_all_max),
            ("the number of slots", mine.slots, theirs.slots),
        ] {
            if mine != theirs {
                let reason = format!("{name} must agree: {mine} at {}, {theirs} at {}", self.node_id, peer.node_id);
                return Err(HelloRefused { code: RefusalCode::Settings, reason });
            }
        }
        Ok(())
    }

    /// Checks the answer of the node that this side has dialled at `address`. `expected`: the node id that it must
    /// have; `None`: any. The error is the refusal.
    pub fn judge_answer(
        &self,
        answer: &Hello,
        address: SocketAddr,
        expected: Option<&str>,
    ) -> Result<(), HelloRefused> {
        if expected.is_some_and(|expected| expected != answer.node_id) {
            let reason = format!("{} is at {address}", answer.node_id);
            return Err(HelloRefused { code: RefusalCode::OtherNode, reason });
        }
        self.judge(answer)
    }

    /// Checks the hello of a local process on the Unix socket. The process must know the segment's token.
    pub fn judge_local(&self, peer: &Hello) -> Result<(), HelloRefused> {
        check_version(peer)?;
        let same = peer.token.is_some_and(|token| {
            // Compare in constant time, so that timing reveals nothing about the token.
            token.iter().zip(&self.token).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
        });
        if !same {
            let reason = "the caller's token is not this host segment's".to_owned();
            return Err(HelloRefused { code: RefusalCode::Token, reason });
        }
        Ok(())
    }
}

/// Refuses a peer that speaks none of this node's versions.
fn check_version(peer: &Hello) -> Result<(), HelloRefused> {
    let oldest = protocol_oldest();
    let newest = protocol();
    if peer.version_oldest.max(oldest) <= peer.version.min(newest) {
        return Ok(());
    }
    let reason = format!(
        "protocol versions {oldest} to {newest} here, {} to {} at {}: {}",
        peer.version_oldest,
        peer.version,
        peer.node_id,
        way_up(peer.version)
    );
    Err(HelloRefused { code: RefusalCode::Version, reason })
}

/// The first message of each side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Newest protocol version it speaks.
    pub version: u16,
    /// Oldest protocol version it speaks.
    pub version_oldest: u16,
    /// Its cluster.
    pub cluster_id: String,
    /// Its node id.
    pub node_id: String,
    /// Its boot time in nanoseconds; 0 for a PHP process.
    pub generation: u64,
    /// The id of its segment.
    pub origin: u64,
    /// Scopes the request ids of this connection. The caller chooses it at random, and the answer repeats it.
    pub stream: u64,
    /// Where peers dial it.
    pub address: Option<SocketAddr>,
    /// It owns no slots.
    pub client: bool,
    /// Must agree with the receiver's.
    pub settings: Settings,
    /// On the host's Unix socket: the segment's token.
    pub token: Option<[u8; 16]>,
}

/// Why a handshake was refused, as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RefusalCode {
    /// Another cluster.
    ClusterId = 1,
    /// No protocol version in common.
    Version = 2,
    /// A setting that must agree does not.
    Settings = 3,
    /// Both sides have the same node id.
    NodeId = 4,
    /// Not a process of this host segment.
    Token = 5,
    /// The node rejects this peer, for example because a newer generation of it is connected.
    NotAdmitted = 6,
    /// The caller reached another node than it intended. The caller detects this itself; the code is never sent.
    OtherNode = 7,
    /// One side seals its traffic with a secret that the other does not have.
    Secret = 8,
}

impl RefusalCode {
    /// The refusal for a wire number. An unknown number becomes [`RefusalCode::NotAdmitted`].
    fn from_code(code: u8) -> Self {
        use RefusalCode::*;
        [ClusterId, Version, Settings, NodeId, Token, NotAdmitted, OtherNode, Secret]
            .into_iter()
            .find(|refusal| *refusal as u8 == code)
            .unwrap_or(NotAdmitted)
    }
}

/// A refused handshake. The connection is closed; nothing was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("refused: {reason}")]
pub struct HelloRefused {
    /// The kind of refusal.
    pub code: RefusalCode,
    /// The explanation for the operator.
    pub reason: String,
}

/// The answer to a [`Hello`].
pub type HelloAnswer = Result<Hello, HelloRefused>;

/// Appends a hello as a frame.
pub fn encode_hello(hello: &Hello, out: &mut BytesMut) {
    encode_frame(HELLO, 0, out, |out| write_hello(hello, out));
}

/// Appends an answer as a frame.
pub fn encode_answer(answer: &HelloAnswer, out: &mut BytesMut) {
    match answer {
        Ok(hello) => encode_frame(HELLO_OK, 0, out, |out| write_hello(hello, out)),
        Err(refused) => encode_frame(HELLO_REFUSED, 0, out, |out| refused.write(out)),
    }
}

/// The hello in `frame`. Errors: as [`super::decode_request`], and [`WireError::Invalid`] for a wrong magic.
pub fn decode_hello(frame: Frame) -> Result<Hello, WireError> {
    match frame.kind {
        HELLO => read_hello(frame),
        kind => Err(WireError::UnknownType(kind)),
    }
}

/// The answer in `frame`. Errors: as [`decode_hello`].
pub fn decode_answer(frame: Frame) -> Result<HelloAnswer, WireError> {
    match frame.kind {
        HELLO_OK => read_hello(frame).map(Ok),
        HELLO_REFUSED => {
            let mut r = Reader::new(frame);
            let refused = r.read()?;
            r.end()?;
            Ok(Err(refused))
        }
        kind => Err(WireError::UnknownType(kind)),
    }
}

conversions! {
    SocketAddr as String: |address| address.to_string(), |text| text.parse().map_err(|_| "address");
    RefusalCode as u8: |code| *code as u8, |code| Ok(RefusalCode::from_code(code));
}

structs! {
    Hello { version, version_oldest, cluster_id, node_id, generation, origin, stream, address, client, settings, token }
    Settings { replicas, copy_all_max, slots }
    HelloRefused { code, reason }
}

fn write_hello(hello: &Hello, out: &mut BytesMut) {
    MAGIC.write(out);
    hello.write(out);
}

fn read_hello(frame: Frame) -> Decoded<Hello> {
    let mut r = Reader::new(frame);
    r.read_if(|magic: [u8; 4]| magic == MAGIC, "magic")?;
    let hello: Hello = r.read()?;
    // A newer release may append fields.
    if hello.version <= protocol() {
        r.end()?;
    }
    Ok(hello)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::frame::decode_frame;
    use super::*;

    fn local(node_id: &str) -> LocalHello {
        LocalHello {
            cluster_id: "shop".into(),
            node_id: node_id.into(),
            generation: 7,
            origin: 8,
            address: Some("[::1]:7946".parse().unwrap()),
            client: false,
            settings: Settings { replicas: 2, copy_all_max: 16, slots: 16_384 },
            token: [9; 16],
        }
    }

    fn frame(encode: impl FnOnce(&mut BytesMut)) -> Frame {
        let mut out = BytesMut::new();
        encode(&mut out);
        decode_frame(&mut out, HELLO_LEN_MAX).unwrap().unwrap()
    }

    #[test]
    fn hellos_and_answers_round_trip() {
        for unix in [false, true] {
            let hello = local("a").hello(99, unix);
            assert_eq!(hello.token.is_some(), unix);
            let sent = frame(|out| encode_hello(&hello, out));
            for len in 0..sent.body.len() {
                assert!(decode_hello(Frame { body: sent.body.slice(..len), ..sent.clone() }).is_err());
            }
            assert_eq!(decode_hello(sent), Ok(hello.clone()));
            assert_eq!(decode_answer(frame(|out| encode_answer(&Ok(hello.clone()), out))), Ok(Ok(hello)));
        }
        let refused = HelloRefused { code: RefusalCode::Settings, reason: "é".into() };
        let sent = frame(|out| encode_answer(&Err(refused.clone()), out));
        assert_eq!(decode_answer(sent), Ok(Err(refused)));
    }

    /// The layout up to the version fields is the same in all releases.
    #[test]
    fn golden_bytes() {
        let mut out = BytesMut::new();
        encode_hello(&local("a").hello(0x0102, true), &mut out);
        let hex: String = out.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            concat!(
                "5d000000", // 93 bytes follow
                "40",
                "0000000000000000",
                "45504b56", // EPKV
                "0400",     // version
                "0300",     // oldest
                "040073686f70",
                "010061",
                "0700000000000000", // generation
                "0800000000000000", // origin
                "0201000000000000", // stream
                "010a005b3a3a315d3a37393436",
                "00", // no client
                "02000000",
                "10000000",
                "00400000",
                "0109090909090909090909090909090909",
            )
        );
    }

    #[test]
    fn a_hello_of_full_length_fits_the_cap() {
        let mut local = local(&"n".repeat(64));
        local.cluster_id = "c".repeat(255);
        let sent = frame(|out| encode_hello(&local.hello(1, true), out));
        assert!(sent.body.len() < HELLO_LEN_MAX / 2);
    }

    #[test]
    fn other_protocols_and_later_releases() {
        let mut out = BytesMut::new();
        encode_hello(&local("a").hello(1, false), &mut out);
        out[13] = b'X';
        let wrong_magic = decode_frame(&mut out, HELLO_LEN_MAX).unwrap().unwrap();
        assert_eq!(decode_hello(wrong_magic), Err(WireError::Invalid { kind: HELLO, what: "magic" }));
        assert_eq!(decode_hello(Frame { kind: 1, id: 0, body: Bytes::new() }), Err(WireError::UnknownType(1)));

        let newer = Hello { version: PROTOCOL + 1, version_oldest: PROTOCOL, ..local("a").hello(1, false) };
        let mut sent = frame(|out| encode_hello(&newer, out));
        sent.body = [&sent.body[..], b"more"].concat().into();
        assert_eq!(decode_hello(sent), Ok(newer.clone()));
        assert_eq!(local("b").judge(&newer), Ok(()));
        let older = Hello { version: 2, version_oldest: 1, ..newer.clone() };
        let reason = "protocol versions 3 to 4 here, 1 to 2 at a: upgrade all hosts to 0.4.0 first".to_owned();
        assert_eq!(local("b").judge(&older), Err(HelloRefused { code: RefusalCode::Version, reason }));
        let far = Hello { version: PROTOCOL + 2, version_oldest: PROTOCOL + 1, ..newer };
        let refused = local("b").judge(&far).unwrap_err();
        assert_eq!(refused.code, RefusalCode::Version);
        assert_eq!(
            refused.reason,
            "protocol versions 3 to 4 here, 5 to 6 at a: upgrade all hosts by one protocol at a time"
        );
        let mut sent = frame(|out| encode_hello(&local("a").hello(1, false), out));
        sent.body = [&sent.body[..], b"more"].concat().into();
        assert_eq!(decode_hello(sent), Err(WireError::Trailing { kind: HELLO, left: 4 }));
    }

    #[test]
    fn refusals_name_what_differs() {
        let refusal = |change: fn(&mut Hello)| {
            let mut hello = local("b").hello(1, false);
            change(&mut hello);
            local("a").judge(&hello).unwrap_err()
        };
        let refused = refusal(|hello| hello.cluster_id = "bank".into());
        assert_eq!(refused.code, RefusalCode::ClusterId);
        assert_eq!(refused.reason, "cluster id \"shop\" here, \"bank\" at b");
        let refused = refusal(|hello| hello.node_id = "a".into());
        assert_eq!(refused.code, RefusalCode::NodeId);
        assert_eq!(refused.reason, "node id \"a\" is already in use at [::1]:7946: node ids must differ");
        let refused = refusal(|hello| hello.settings.replicas = 3);
        assert_eq!(refused.code, RefusalCode::Settings);
        assert_eq!(refused.reason, "ephpm_kv.replicas must agree: 2 at a, 3 at b");
        assert!(refusal(|hello| hello.settings.copy_all_max = 3).reason.starts_with("ephpm_kv.copy_all_max must"));
        assert!(refusal(|hello| hello.settings.slots = 3).reason.starts_with("the number of slots must"));
        assert_eq!(local("a").judge(&local("b").hello(1, false)), Ok(()));
    }

    #[test]
    fn the_unix_socket_asks_for_the_token_only() {
        let node = local("a");
        assert_eq!(node.judge_local(&node.hello(1, true)), Ok(()));
        assert_eq!(node.judge_local(&node.hello(1, false)).unwrap_err().code, RefusalCode::Token);
        let mut hello = node.hello(1, true);
        hello.token.as_mut().unwrap()[15] = 0;
        assert_eq!(node.judge_local(&hello).unwrap_err().code, RefusalCode::Token);
    }

    #[test]
    fn unknown_refusals_are_not_admitted() {
        for code in 0..=u8::MAX {
            let known = RefusalCode::from_code(code);
            assert_eq!(known as u8, if (1..=8).contains(&code) { code } else { RefusalCode::NotAdmitted as u8 });
        }
    }
}
