//! Encrypts traffic between hosts with keys derived from the shared secret.
//!
//! To *seal* is to encrypt and authenticate; to *open* is to verify and decrypt. [`channel`] serves the data plane and
//! [`datagram`] serves gossip. Neither does I/O. See `docs/design/encryption.md`.

pub mod channel;
pub mod datagram;

use std::sync::Arc;

use kv_store::config::secret::{Keyring, SecretKey};
use parking_lot::Mutex;

/// The current keys, by purpose. The first key encrypts and any key decrypts, so a secret can be rotated host by host.
/// The keys may change while connections are open.
#[derive(Debug)]
pub struct Seals(Mutex<Arc<DerivedKeys>>);

/// The derived keys: one per secret and purpose.
#[derive(Debug, Default)]
pub struct DerivedKeys {
    /// For connections.
    pub channel: Keyring,
    /// For gossip.
    pub datagram: Keyring,
}

impl Seals {
    /// Derives the keys from `secrets`. Panics if there are none.
    pub fn new(secrets: &[SecretKey]) -> Self {
        assert!(!secrets.is_empty(), "sealing takes a secret");
        let seals = Self(Mutex::default());
        seals.renew(secrets);
        seals
    }

    /// Replaces the keys; open connections keep theirs. If `secrets` is empty, the old keys stay: a node that is
    /// replaced by an unencrypted one needs them for its graceful leave.
    pub fn renew(&self, secrets: &[SecretKey]) {
        if secrets.is_empty() {
            return;
        }
        let derive = |purpose| secrets.iter().map(|secret| secret.for_purpose(purpose)).collect();
        *self.0.lock() = Arc::new(DerivedKeys { channel: derive("data plane"), datagram: derive("gossip") });
    }

    /// The current keys.
    pub fn now(&self) -> Arc<DerivedKeys> {
        self.0.lock().clone()
    }
}

/// Decryption failed: the sender has a different secret, or the data was modified in transit. The data is discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it was sealed with another ephpm_kv.secret, or changed on its way")]
pub struct DecryptError;
