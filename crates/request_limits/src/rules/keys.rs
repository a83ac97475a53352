//! How the keys of limits name a client, and how stored records begin.

use sha2::{Digest, Sha256};

/// A longer client identity is hashed. This bounds the key size, since a client can send a new long value each time.
pub const CLIENT_MAX: usize = 64;

/// Precedes a variable's value that looks like an address, to keep it apart from the client with that address.
/// [`escape`] cannot produce it. Other values have no mark, because users have stored counts under those keys.
pub const VALUE_MARK: &[u8] = b"%=";

/// How the values of blocks, changes and the catalog begin. The store takes a value with this start for a lock, also
/// if it arrives without its kind.
pub const HELD: &[u8] = b"held:";

/// The form that a variable's value has in a key, if it identifies the client alone and is no address.
pub fn identity_of(value: &[u8]) -> Vec<u8> {
    shortened(escape(value))
}

/// The client in the key of a request's limit. `None`: it is another key.
pub fn identity_in(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(b"request:")?.splitn(2, |byte| *byte == b':').nth(1)
}

/// The key of a request's limit, with `identity` in the place of its client. Another key only gains `identity`.
pub fn with_identity(key: &[u8], identity: &[u8]) -> Vec<u8> {
    [&key[..key.len() - identity_in(key).unwrap_or_default().len()], identity].concat()
}

/// Hashes an identity of more than [`CLIENT_MAX`] bytes.
pub fn shortened(identity: Vec<u8>) -> Vec<u8> {
    if identity.len() <= CLIENT_MAX { identity } else { sha256_hex(&identity) }
}

pub fn sha256_hex(bytes: &[u8]) -> Vec<u8> {
    let digits = Sha256::digest(bytes).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| b"0123456789abcdef"[usize::from(digit)]).collect()
}

/// Escapes the separator, so that a client's value cannot look like two parts.
pub fn escape(value: &[u8]) -> Vec<u8> {
    let escaped = value.iter().flat_map(|byte| match byte {
        b'|' => b"%7C",
        b'%' => b"%25",
        byte => std::slice::from_ref(byte),
    });
    escaped.copied().collect()
}
