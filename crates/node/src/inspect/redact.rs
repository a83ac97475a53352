//! Masks session ids in the names of keys. A session id is a password, so no list or log line may show one.

use std::borrow::Cow;

use kv_store::record::{Key, LIMIT_PREFIX, SESSION_PREFIX, SESSION_USER_END};
use kv_store::store::{Store, Ttl};

/// Takes the place of an id.
pub const MASK: &[u8] = b"***";
/// The lengths of the ids that PHP generates.
const ID_LEN: std::ops::RangeInclusive<usize> = 22..=256;
/// The default lengths of Debian and of PHP.
const USUAL_ID_LENS: [usize; 2] = [26, 32];
/// The length of Laravel's ids, which its cache stores without any mark.
const LARAVEL_ID_LEN: usize = 40;
/// The lengths of MD5, SHA-1, SHA-256 and SHA-512 in hexadecimal. In such a word only the ends are checked.
const HASH_LENS: [usize; 4] = [32, 40, 64, 128];
/// A look-up of an id takes about as long as a walk over so many entries.
pub(super) const LOOKUP_WORK: usize = 6;

fn is_id_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b',' | b'-')
}

/// The name of `key`, with [`MASK`] for each word that is or looks like a session id. `store` knows PHP's sessions.
/// Each look-up there adds to `work`, in the entries of a walk.
pub fn redact<'k>(store: Option<&Store>, key: Key<'k>, work: &mut usize) -> Cow<'k, [u8]> {
    let name = key.name;
    if let Some(rest) = name.strip_prefix(SESSION_PREFIX) {
        return [SESSION_PREFIX, MASK, &rest[memchr::memchr(b'}', rest).unwrap_or(rest.len())..]].concat().into();
    }
    let mut shown = Vec::new();
    let mut copied = 0;
    let mut start = 0;
    while start + ID_LEN.start() <= name.len() {
        let end = start + name[start..].iter().take_while(|byte| is_id_byte(byte)).count();
        if let Some(from) = id_in(store, key, start, end, work) {
            shown.extend([&name[copied..from], MASK].concat());
            copied = end;
        }
        start = end + 1;
    }
    if copied == 0 { name.into() } else { [&shown, &name[copied..]].concat().into() }
}

/// Where an id begins in the word from `start` to `end`.
fn id_in(store: Option<&Store>, key: Key<'_>, start: usize, end: usize, work: &mut usize) -> Option<usize> {
    let name = key.name;
    let word = &name[start..end];
    if word.len() < *ID_LEN.start() {
        return None;
    }
    // Handlers that are written in PHP have prefixes such as `session:`, `sess_` and Symfony's `sf_s`.
    let marks = |(at, part): (usize, &[u8])| {
        (part.eq_ignore_ascii_case(b"sess") || part == b"sf_s")
            && (at == 0 || !name[at - 1].is_ascii_lowercase() || part[0] == b'S')
    };
    if name[..=end - ID_LEN.start()].windows(4).enumerate().any(marks) {
        return Some(start);
    }
    let namespace = key.namespace.strip_prefix(&[LIMIT_PREFIX]).unwrap_or(key.namespace);
    let mut is_id = |id: &[u8]| {
        *work += LOOKUP_WORK;
        // The key of the user outlives a session that was ended.
        let is_session = |store: &Store| {
            [b"}", SESSION_USER_END]
                .iter()
                .any(|end| store.ttl(Key { namespace, name: &[SESSION_PREFIX, id, end].concat() }) != Ok(Ttl::NoKey))
        };
        let is_mixed = || {
            id.iter().all(u8::is_ascii_alphanumeric)
                && id.iter().any(u8::is_ascii_uppercase)
                && id.iter().any(u8::is_ascii_lowercase)
        };
        id.len() == LARAVEL_ID_LEN && is_mixed() || ID_LEN.contains(&id.len()) && store.is_some_and(is_session)
    };
    // Many keys have a hash. One look-up for each of its places would make a walk ten times slower.
    let is_hash = HASH_LENS.contains(&word.len()) && word.iter().all(u8::is_ascii_hexdigit);
    let places =
        |len: usize| word.windows(len).step_by(if is_hash { word.len().saturating_sub(len).max(1) } else { 1 });
    if is_id(word) || USUAL_ID_LENS.into_iter().flat_map(places).any(&mut is_id) {
        return Some(start);
    }
    // A minus may be a part of an id, or separate it from the rest of the name.
    let mut at = start;
    for part in word.split(|byte| *byte == b'-').filter(|part| part.len() < word.len()) {
        if is_id(part) {
            return Some(at);
        }
        at += part.len() + 1;
    }
    None
}
