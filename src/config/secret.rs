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
    (fits && secrets.iter().all(|secret| !secret.is_empty()))
        .then(|| secrets.iter().map(|secret| SecretKey::of(secret.as_bytes())).collect())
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
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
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
        assert_eq!(keys("new, old").unwrap(), [SecretKey::of(b"new"), SecretKey::of(b"old")]);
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
