//! The listening sockets that this process has opened since the start of the module.

use std::os::fd::{BorrowedFd, RawFd};
use std::sync::OnceLock;

/// A server opens its sockets early, so their numbers are low.
const DESCRIPTORS: std::ops::Range<RawFd> = 3..1_024;

static INHERITED: OnceLock<Vec<RawFd>> = OnceLock::new();

/// Notes the sockets that listen already, except `own`. A program that starts PHP may leave its own sockets open.
pub(crate) fn note_inherited(own: &[RawFd]) {
    INHERITED.get_or_init(|| all().filter(|number| !own.contains(number)).collect());
}

/// The first socket of this process's own that listens. It opens nothing, so another thread may fork meanwhile.
pub(crate) fn first() -> Option<BorrowedFd<'static>> {
    own().next()
}

/// All sockets of this process's own that listen.
pub(crate) fn own() -> impl Iterator<Item = BorrowedFd<'static>> {
    all().filter(|number| INHERITED.get().is_some_and(|inherited| !inherited.contains(number))).map(borrow)
}

fn all() -> impl Iterator<Item = RawFd> {
    DESCRIPTORS.filter(|number| rustix::net::sockopt::socket_acceptconn(borrow(*number)) == Ok(true))
}

fn borrow(number: RawFd) -> BorrowedFd<'static> {
    // SAFETY: the callers only ask the kernel about the socket, which fails if nothing is open there.
    unsafe { BorrowedFd::borrow_raw(number) }
}
