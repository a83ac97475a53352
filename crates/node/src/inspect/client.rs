//! Recognises a client in the keys of limits, however a key spells it.

use std::net::IpAddr;

use ipnet::IpNet;
use kv_request_limits::{client::address, identity_in, identity_of};
use kv_store::record::Key;
use kv_store::store::Store;

use super::redact::{MASK, redact};

/// The longest text of an address or network.
const ADDRESS_LEN_MAX: usize = 49;

/// An address, a name, or a key as a list shows it.
pub(super) struct Client<'a> {
    text: &'a [u8],
    /// The form that the text has in the key of a request.
    identity: Vec<u8>,
    address: Option<IpAddr>,
}

fn separates(byte: &u8) -> bool {
    b":| /{}[]=,".contains(byte)
}

impl<'a> Client<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, identity: identity_of(text), address: str::from_utf8(text).ok().and_then(address) }
    }

    /// Whether the limit with this key is one of the client's.
    pub fn has(&self, store: &Store, key: Key<'_>) -> bool {
        // The rule in the key of a request names no client.
        let part = identity_in(key.name).unwrap_or(key.name);
        match self.address {
            Some(address) => has_address(part, address),
            None => {
                key.name == self.text
                    || has_word(part, self.text)
                    || has_word(part, &self.identity)
                    || self.is_shown_as(store, key)
            }
        }
    }

    fn is_shown_as(&self, store: &Store, key: Key<'_>) -> bool {
        let shown = || redact(Some(store), key, &mut 0);
        match self.text.strip_suffix(b"...") {
            Some(beginning) => !beginning.is_empty() && shown().starts_with(beginning),
            None => self.text.windows(MASK.len()).any(|part| part == MASK) && shown() == self.text,
        }
    }
}

/// Whether `word` is a whole part of `name`. A first part before a colon names the limit, not its client.
fn has_word(name: &[u8], word: &[u8]) -> bool {
    memchr::memmem::find_iter(name, word).any(|at| {
        let before = name[..at].last();
        let after = name.get(at + word.len());
        before.is_none_or(separates) && after.is_none_or(separates) && (before, after) != (None, Some(&b':'))
    })
}

/// Whether `name` has this address, or a network with it, between other words.
fn has_address(name: &[u8], address: IpAddr) -> bool {
    let joins = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'.';
    (0..name.len()).filter(|start| !name[..*start].last().is_some_and(joins)).any(|start| {
        let len = name[start..]
            .iter()
            .take(ADDRESS_LEN_MAX)
            .take_while(|byte| byte.is_ascii_hexdigit() || b":./".contains(byte))
            .count();
        let mut ends = (start + 2..=start + len).rev().filter(|end| !name.get(*end).is_some_and(joins));
        let longest = ends.find_map(|end| {
            let text = str::from_utf8(&name[start..end]).ok()?;
            text.parse::<IpNet>()
                .ok()
                .filter(|net| *net == net.trunc())
                .or_else(|| Some(text.parse::<IpAddr>().ok()?.to_canonical().into()))
        });
        longest.is_some_and(|network| network.contains(&address))
    })
}
