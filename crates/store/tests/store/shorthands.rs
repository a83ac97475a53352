//! Operations as methods, for tests that need no [`Op`].

use kv_store::error::Refusal;
use kv_store::record::Key;
use kv_store::store::{Op, Store, WriteRole};

pub trait Shorthands {
    /// Sets the time to live in milliseconds, or removes it. Returns whether the key existed.
    fn expire(&self, key: Key<'_>, ttl_ms: Option<u64>, role: WriteRole) -> Result<bool, Refusal>;

    /// Appends bytes, and returns the new length.
    fn append(&self, key: Key<'_>, more: &[u8], role: WriteRole) -> Result<usize, Refusal>;

    /// Replaces `expected` (`None`: absent) with `new` (`None`: deletes it). Returns whether it matched.
    fn cas(
        &self,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal>;
}

impl Shorthands for Store {
    fn expire(&self, key: Key<'_>, ttl_ms: Option<u64>, role: WriteRole) -> Result<bool, Refusal> {
        self.execute(key, &Op::Expire { ttl_ms }, role).into_bool()
    }

    fn append(&self, key: Key<'_>, more: &[u8], role: WriteRole) -> Result<usize, Refusal> {
        let append = Op::Append { value: more.to_vec().into(), kind: None };
        self.execute(key, &append, role).into_int().map(|len| len as usize)
    }

    fn cas(
        &self,
        key: Key<'_>,
        expected: Option<&[u8]>,
        new: Option<&[u8]>,
        ttl_ms: Option<u64>,
        role: WriteRole,
    ) -> Result<bool, Refusal> {
        let [expected, new] = [expected, new].map(|value| value.map(|bytes| bytes.to_vec().into()));
        self.execute(key, &Op::Cas { expected, new, ttl_ms, kind: None }, role).into_bool()
    }
}
