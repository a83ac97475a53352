//! Makes the default node id from the host name and the port.

use xxhash_rust::xxh3::xxh3_64;

/// Longest node id in bytes.
pub const NODE_ID_LEN_MAX: usize = 64;

/// A longer name is cut to this many characters, and a hash of the whole name follows.
const NAME_MAX: usize = 48;
/// Stands between a name that was cut and its hash.
const CUT: char = '~';
/// Digits of the hash, in base 36. With a port they fill a node id. A client's id keeps the first seven.
const HASH_LEN: u32 = 9;

/// The node id of a host with this name, of at most 64 bytes.
pub fn of(name: &[u8], port: u16) -> String {
    let whole = str::from_utf8(name).ok().filter(|name| name.chars().count() <= NAME_MAX);
    if let Some(id) = whole.map(|name| format!("{name}:{port}")).filter(|id| id.len() <= NODE_ID_LEN_MAX) {
        return id;
    }
    let ascii = name.iter().take(NAME_MAX).map(|byte| if byte.is_ascii() { char::from(*byte) } else { '_' });
    let hash = xxh3_64(name);
    let digits = (0..HASH_LEN).filter_map(|place| char::from_digit((hash / 36_u64.pow(place) % 36) as u32, 36));
    format!("{}:{port}", ascii.chain([CUT]).chain(digits).collect::<String>())
}

/// Whether the host with the id `now` had the id `before`. Release 0.2.0 cut a long name and added no hash.
pub fn was(now: &str, before: &str) -> bool {
    let without_hash = || {
        let (name, rest) = now.split_at_checked(NAME_MAX)?;
        let port = rest.strip_prefix(CUT)?.get(HASH_LEN as usize..)?;
        Some(before.strip_prefix(name)? == port)
    };
    now == before || without_hash() == Some(true)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_of_up_to_48_characters_keeps_its_released_id() {
        for name in ["web1".to_owned(), "w".repeat(48), format!("b\u{fc}ro{}", "w".repeat(44))] {
            assert_eq!(of(name.as_bytes(), 7400), format!("{name}:7400"));
        }
    }

    #[test]
    fn names_that_differ_anywhere_give_different_ids_also_for_clients() {
        let mut names: BTreeSet<Vec<u8>> = (1..=64).map(|len| vec![b'w'; len]).collect();
        for (len, other) in [49, 63, 64].into_iter().flat_map(|len| [b'a', b'b', 0xfe, 0xff].map(|it| (len, it))) {
            names.extend((0..len).map(|at| [vec![b'w'; at], vec![other], vec![b'w'; len - at - 1]].concat()));
        }
        names.extend(["\u{fc}".repeat(32).into(), "\u{f6}".repeat(32).into(), vec![0xfe], vec![0xff]]);
        let ids: Vec<String> = names.iter().map(|name| of(name, u16::MAX)).collect();
        assert!(ids.iter().all(|id| id.len() <= NODE_ID_LEN_MAX));
        let of_clients: BTreeSet<&str> =
            ids.iter().map(|id| &id[..id.len().min(NODE_ID_LEN_MAX - "#4194304".len())]).collect();
        assert_eq!(of_clients.len(), names.len());
    }

    #[test]
    fn the_released_id_of_a_long_name_is_recognised() {
        let name = "storefront-checkout-production-php-web-7d9f8b6c54-x2k9p";
        let (now, cut) = (of(name.as_bytes(), 7400), &name[..48]);
        assert_eq!(now, format!("{cut}~g8jafrvqh:7400"), "snapshots have this id");
        assert!(was(&now, &format!("{cut}:7400")) && was(&now, &now) && was("web1:7400", "web1:7400"));
        for other in [format!("{cut}:7401"), of(&name.as_bytes()[..54], 7400), "web1:7400".to_owned()] {
            assert!(!was(&now, &other) && !was(&other, &now), "{other}");
        }
    }
}
