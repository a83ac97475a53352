//! The keys of *blocks*: bans by hand, of an address, a network or a value of `ephpm_ratelimit.key`.

use std::net::IpAddr;

use ipnet::IpNet;

use super::client::{Client, Peer, address_in};
use crate::parse::address::{address, unmapped};
use crate::parse::settings::{Part, RequestLimitSettings};
use crate::rules::catalog::Clients;
pub use crate::rules::keys::HELD;
use crate::rules::keys::{VALUE_MARK, identity_in, identity_of, shortened};
use crate::variables::Variables;

/// How the keys of all bans begin. In that of a block, a colon and the client follow.
pub const BANNED: &[u8] = b"request:banned";

/// The key of the [`Index`]. It exists while any block may.
pub const INDEX_KEY: &[u8] = b"request:blocks:";

/// The clients of a block or a change.
#[derive(Clone)]
pub enum Target {
    /// All addresses of a network.
    Network(IpNet),
    /// A client as the keys of its limits name it.
    Identity(Vec<u8>),
}

impl Target {
    /// Reads a client, or the key of one of its limits. `None`: a network with an invalid prefix length.
    pub fn parse(client: &[u8], ipv6_prefix: u8) -> Option<Self> {
        let in_key = identity_in(client);
        let text = str::from_utf8(in_key.unwrap_or(client)).unwrap_or_default().trim();
        // An identity of several parts may begin with a network.
        let network = match address(text.split('/').next()?).filter(|_| !text.contains('|')) {
            Some(_) if text.contains('/') => unmapped(text.parse().ok()?),
            Some(address) => IpNet::new(address, if address.is_ipv6() { ipv6_prefix } else { 32 }).ok()?,
            None => return Some(Self::Identity(in_key.map_or_else(|| identity_of(client), |it| shortened(it.into())))),
        };
        Some(Self::Network(network.trunc()))
    }

    /// Like [`Self::parse`], for the `clients` of a rule. The text may also be the end of a key: `192.0.2.7|anne`,
    /// `%=192.0.2.7`.
    pub fn parse_among(text: &[u8], clients: Clients) -> Option<Self> {
        let is_identity = text.starts_with(VALUE_MARK) || clients.has_parts && text.contains(&b'|');
        let key = [b"request::", text].concat();
        Self::parse(if is_identity && identity_in(text).is_none() { &key } else { text }, clients.ipv6_prefix)
    }

    /// The key of its block.
    pub fn key(&self) -> Vec<u8> {
        [BANNED, b":", &self.written()].concat()
    }

    /// Its text in that key, and in the keys of changes.
    pub fn written(&self) -> Vec<u8> {
        match self {
            Self::Network(IpNet::V4(one)) if one.prefix_len() == 32 => one.addr().to_string().into(),
            Self::Network(network) => network.to_string().into(),
            Self::Identity(identity) => identity.clone(),
        }
    }

    /// Reads the result of [`Self::written`].
    pub fn of_written(text: Vec<u8>) -> Self {
        Self::parse(&text, 128).filter(|it| it.written() == text).unwrap_or(Self::Identity(text))
    }

    /// Its text in the keys of counts.
    pub fn identity(&self) -> Vec<u8> {
        match self {
            Self::Network(one) if one.prefix_len() == one.max_prefix_len() => one.addr().to_string().into(),
            _ => self.written(),
        }
    }
}

/// The prefix lengths that blocks or changes have, so that a request looks up only those.
///
/// It has a bit for each, and then a version. With [`HELD`] it fits the least `ephpm_kv.small_value_max`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Index {
    bits: [u8; 21],
    version: u32,
}

const IDENTITY_BIT: usize = 33 + 129;

fn network_bit(address: IpAddr, prefix_len: u8) -> usize {
    usize::from(prefix_len) + if address.is_ipv6() { 33 } else { 0 }
}

impl Index {
    /// Reads the result of [`Self::encode`].
    pub fn decode(value: &[u8]) -> Option<Self> {
        let (bits, version) = value.strip_prefix(HELD)?.split_first_chunk()?;
        Some(Self { bits: *bits, version: u32::from_le_bytes(version.try_into().ok()?) })
    }

    /// The value of the next version. So a `cas` notices another writer that has changed only the TTL.
    pub fn encode(&self) -> Vec<u8> {
        [HELD, &self.bits, &self.version.wrapping_add(1).to_le_bytes()].concat()
    }

    /// The index of the same version that finds nothing.
    pub fn emptied(self) -> Self {
        Self { version: self.version, ..Self::default() }
    }

    /// The index that also finds `target`.
    pub fn with(mut self, target: &Target) -> Self {
        let bit = match target {
            Target::Network(network) => network_bit(network.addr(), network.prefix_len()),
            Target::Identity(_) => IDENTITY_BIT,
        };
        self.bits[bit / 8] |= 1 << (bit % 8);
        self
    }

    fn has(&self, bit: usize) -> bool {
        self.bits[bit / 8] & 1 << (bit % 8) != 0
    }

    /// The targets that a request may belong to, the widest first.
    pub fn targets(&self, settings: &RequestLimitSettings, client: &Client, given: Variables) -> Vec<Target> {
        let mut addresses = if let Peer::Address(address) = client.peer { vec![address] } else { Vec::new() };
        let mut identities = Vec::new();
        for part in &settings.key {
            if let Part::Variable(name) = part
                && let Some(value) = given(name)
            {
                addresses.extend(address_in(name, &value));
                identities.extend(self.has(IDENTITY_BIT).then(|| identity_of(&value)));
            }
        }
        identities.extend(self.has(IDENTITY_BIT).then(|| settings.identity(client, given)));
        identities.dedup();
        let networks = addresses.into_iter().flat_map(|it| self.networks(it.into()));
        networks.chain(identities.into_iter().map(Target::Identity)).collect()
    }

    /// The same for a client as the keys of its counts name it.
    pub fn targets_of(&self, identity: &[u8]) -> Vec<Target> {
        let parts = identity.split(|byte| *byte == b'|');
        let networks =
            parts.clone().filter_map(|part| match Target::parse(part.strip_prefix(VALUE_MARK).unwrap_or(part), 128)? {
                Target::Network(network) => Some(self.networks(network)),
                Target::Identity(_) => None,
            });
        networks.flatten().chain(parts.chain([identity]).map(|it| Target::Identity(it.into()))).collect()
    }

    fn networks(&self, within: IpNet) -> impl Iterator<Item = Target> {
        let lengths = (0..=within.prefix_len()).filter(move |len| self.has(network_bit(within.addr(), *len)));
        lengths.map(move |len| Target::Network(IpNet::new_assert(within.addr(), len).trunc()))
    }
}
