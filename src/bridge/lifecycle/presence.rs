//! Shows that a host has processes, while its node does not listen yet or has been killed. A new process must not take
//! such a host for stopped, and begin a second store.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use kv_net::dataplane::UnixAddr;
use kv_store::segment::stdio;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// Only one process can bind a name. With several, one is still bound when the first process has ended.
const NAMES: u32 = 4;

static BOUND: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

fn names(host: &UnixAddr) -> impl Iterator<Item = SocketAddr> {
    let hash = xxh3_64(host.to_string().as_bytes());
    (0..NAMES).flat_map(move |number| SocketAddr::from_abstract_name(format!("ephpm_kv-runs/{hash:016x}.{number}")))
}

/// Shows this process as one of the host whose node listens at these addresses, unless it is shown already.
pub(crate) fn show(addresses: &[UnixAddr]) {
    let mut bound = BOUND.lock();
    if bound.is_empty() {
        let _stdio = stdio::reserve();
        let bind = |address| names(address).find_map(|name| UnixDatagram::bind_addr(&name).ok());
        bound.extend(addresses.iter().filter_map(bind));
        bound.iter().for_each(|socket| _ = socket.shutdown(std::net::Shutdown::Read));
    }
}

/// Ends [`show`] for this process.
pub(crate) fn hide() {
    BOUND.lock().clear();
}

/// Whether a process lives that has called [`show`] with this address.
pub(crate) fn is_shown(address: &UnixAddr) -> bool {
    names(address).any(|name| UnixDatagram::unbound().is_ok_and(|socket| socket.connect_addr(&name).is_ok()))
}
