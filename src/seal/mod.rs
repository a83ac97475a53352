//! Seals (encrypts and authenticates) the traffic between hosts, with keys that only hosts with the same secret can
//! make: [`channel`] for the connections of the data plane, [`datagram`] for the gossip. Neither does any I/O.

pub mod channel;
pub mod datagram;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::config::secret::{Keyring, SecretKey};

/// The keys in use, by purpose. The first of each seals, all of them open; so a secret can be changed host by host. They
/// may change while connections stand.
#[derive(Debug)]
pub struct Seals(Mutex<Arc<Purposes>>);

/// One key of each secret.
#[derive(Debug, Default)]
pub struct Purposes {
    /// For connections.
    pub channel: Keyring,
    /// For gossip.
    pub datagram: Keyring,
}

impl Seals {
    /// Of these secrets. Panics without any.
    pub fn new(secrets: &[SecretKey]) -> Self {
        assert!(!secrets.is_empty(), "sealing takes a secret");
        let seals = Self(Mutex::default());
        seals.renew(secrets);
        seals
    }

    /// Replaces the secrets. Open connections keep their keys. An empty list changes nothing, because the node still
    /// has to leave its cluster.
    pub fn renew(&self, secrets: &[SecretKey]) {
        if secrets.is_empty() {
            return;
        }
        let derive = |purpose| secrets.iter().map(|secret| secret.for_purpose(purpose)).collect();
        *self.0.lock() = Arc::new(Purposes { channel: derive("data plane"), datagram: derive("gossip") });
    }

    /// The keys of this moment.
    pub fn now(&self) -> Arc<Purposes> {
        self.0.lock().clone()
    }
}

/// The data cannot be decrypted: it was sealed with another secret, or changed in transit. It had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it was sealed with another ephpm_kv.secret, or changed on its way")]
pub struct Unopened;
