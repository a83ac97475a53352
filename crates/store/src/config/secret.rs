//! Derives one key from each secret in php.ini or in the secret file. The layers above see only the keys.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::{Zeroize, Zeroizing};

/// Most secrets at a time. A rotation needs only two.
pub const SECRETS_MAX: usize = 4;

/// Most bytes that are read from the secret file.
const FILE_LEN_MAX: u64 = 16 << 10;

/// Some editors begin a file with this mark.
const BOM: &str = "\u{feff}";
/// Length of a key in bytes.
pub const KEY_LEN: usize = 32;

/// A key derived from a secret. It is wiped on drop and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretKey(pub [u8; KEY_LEN]);

impl SecretKey {
    /// The key of a secret (HKDF-SHA-256, the first step of RFC 5869).
    pub fn of(secret: &[u8]) -> Self {
        let (extracted, _) = Hkdf::<Sha256>::extract(Some(b"ephpm_kv"), secret);
        let mut extracted: [u8; KEY_LEN] = extracted.into();
        let key = Self(extracted);
        extracted.zeroize();
        key
    }

    /// Derives the key for one purpose (HKDF-Expand). It reveals neither this key nor that of another purpose.
    pub fn for_purpose(&self, purpose: &str) -> Self {
        let mut derived = Self([0; KEY_LEN]);
        let keyed = Hkdf::<Sha256>::from_prk(&self.0).expect("a key is as long as the hash");
        keyed.expand(purpose.as_bytes(), &mut derived.0).expect("a key is not longer than 255 hashes");
        derived
    }
}

impl Drop for SecretKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretKey(hidden)")
    }
}

/// The keys of all secrets; the first one encrypts. Empty if no secret is set.
pub type Keyring = Vec<SecretKey>;

/// Derives keys from comma-separated secrets, ignoring surrounding blanks. Returns `None` if a secret is empty, there
/// are more than [`SECRETS_MAX`], or the text was not UTF-8 (it contains a replacement character).
pub fn keys(text: &str) -> Option<Keyring> {
    if text.is_empty() {
        return Some(Keyring::new());
    }
    let secrets: Vec<&str> = text.split(',').map(str::trim).collect();
    let fits = secrets.len() <= SECRETS_MAX && !text.contains('\u{fffd}');
    (fits && secrets.iter().all(|secret| !bare(secret).is_empty())).then(|| keys_of(&secrets))
}

/// Release 0.1.0 takes a byte order mark or quotes as part of a secret, and must still understand this host. So each
/// secret keeps the key of its spelling, and the keys of its other spellings fill the keyring.
fn keys_of(secrets: &[&str]) -> Keyring {
    const SPELLINGS: [[&str; 2]; 4] = [["", ""], [BOM, ""], ["\"", "\""], ["'", "'"]];
    let spell = |secret: &str, [before, after]: [&str; 2]| Zeroizing::new([before, bare(secret), after].concat());
    let written = secrets.iter().map(|secret| {
        SPELLINGS
            .into_iter()
            .map(|it| spell(secret, it))
            .find(|it| **it == **secret)
            .unwrap_or_else(|| spell(secret, SPELLINGS[0]))
    });
    let others = SPELLINGS.into_iter().flat_map(|spelling| secrets.iter().map(move |secret| spell(secret, spelling)));
    let mut keys = Keyring::with_capacity(SECRETS_MAX);
    for key in written.chain(others).map(|secret| SecretKey::of(secret.as_bytes())) {
        if keys.len() < SECRETS_MAX && !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

/// A secret without a byte order mark and without a pair of quotes.
fn bare(secret: &str) -> &str {
    let secret = secret.trim_start_matches(BOM).trim();
    ['"', '\''].into_iter().find_map(|quote| secret.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(secret)
}

/// Derives keys from a file of secrets separated by commas or newlines. Errors, for the operator: the file is
/// unreadable, it grants access beyond its owner and group, or [`keys`] rejects its content.
pub fn keys_in(path: &Path) -> Result<Keyring, String> {
    let fail = |why: &dyn std::fmt::Display| format!("ephpm_kv.secret_file {}: {why}", path.display());
    let file = std::fs::File::open(path).map_err(|error| fail(&error))?;
    let about = file.metadata().map_err(|error| fail(&error))?;
    if !about.is_file() {
        return Err(fail(&"not a file"));
    }
    if about.mode() & 0o007 != 0 {
        return Err(fail(&"every user of this host may use it; chmod o-rwx"));
    }
    let mut text = Zeroizing::new(String::with_capacity(FILE_LEN_MAX as usize));
    file.take(FILE_LEN_MAX).read_to_string(&mut text).map_err(|error| fail(&error))?;
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start_matches(BOM).trim().is_empty()).collect();
    let found = keys(&Zeroizing::new(lines.join(","))).filter(|keys| !keys.is_empty());
    found.ok_or_else(|| fail(&format!("holds no secrets, 1 to {SECRETS_MAX} of them, separated by commas")))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn every_secret_has_its_key_in_order() {
        assert_eq!(keys("").unwrap(), []);
        assert_eq!(keys("new, old").unwrap()[..2], [SecretKey::of(b"new"), SecretKey::of(b"old")]);
        for text in ["a,,b", ",", " ", "a,b,c,d,e", "caf\u{fffd}"] {
            assert!(keys(text).is_none(), "{text:?}");
        }
    }

    /// Hosts of different releases must derive the same keys.
    #[test]
    fn keys_stay_the_same() {
        let hex = |key: &SecretKey| key.0.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let key = SecretKey::of(b"hush");
        assert_eq!(hex(&key), "021e4051a04ee408b70e7ec05a9dbd0868ec255562d92ca8875577a81a0de5fa");
        assert_eq!(hex(&key.for_purpose("gossip")), "781ffafcee12a1468a852412fff744e1195ce3de2a67d11fafbde09ac358d913");
        assert_ne!(key.for_purpose("gossip"), key.for_purpose("data plane"));
        assert_eq!(format!("{key:?}"), "SecretKey(hidden)");
    }

    #[test]
    fn a_file_must_be_closed_to_others() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "new\nold,\n").unwrap();
        let mode = |mode| std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
        mode(0o644);
        assert!(keys_in(file.path()).unwrap_err().contains("chmod o-rwx"));
        mode(0o640);
        assert!(keys_in(file.path()).unwrap_err().contains("holds no secrets"), "an empty one after the comma");
        std::fs::write(file.path(), "new\n\nold\n").unwrap();
        assert_eq!(keys_in(file.path()).unwrap(), keys("new,old").unwrap());
        assert!(keys_in(Path::new("/nowhere/hush")).unwrap_err().contains("/nowhere/hush: No such file"));
        assert!(keys_in(Path::new("/tmp")).unwrap_err().contains("not a file"));
    }
}
