//! Reuses the buffers of a connection.

use bytes::{Buf, BytesMut};

/// Drops `count` bytes from the front. An empty buffer starts over, so that the next message finds it in the cache.
pub fn consume(buffer: &mut BytesMut, count: usize) {
    if count == buffer.len() { buffer.clear() } else { buffer.advance(count) }
}

/// Frees the memory of those `buffers` that are empty.
pub fn free_empty<const N: usize>(buffers: [&mut BytesMut; N]) {
    buffers.into_iter().filter(|buffer| buffer.is_empty()).for_each(|buffer| *buffer = BytesMut::new());
}
