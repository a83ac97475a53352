//! Finds ports that are free on both TCP and UDP.

use std::collections::BTreeSet;
use std::net::{TcpListener, UdpSocket};
use std::sync::Mutex;

/// The kernel may propose a port again before its first user has bound it.
static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns a port of 127.0.0.1 that is currently free on both protocols.
///
/// The kernel picks it from the ephemeral range, which outgoing connections also use. So tests that start processes run
/// one at a time or in separate networks (see `.config/nextest.toml`).
pub fn free_port() -> u16 {
    for _ in 0..100 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a TCP port");
        let port = listener.local_addr().expect("its address").port();
        if UdpSocket::bind(("127.0.0.1", port)).is_ok() && GIVEN.lock().expect("the ports").insert(port) {
            return port;
        }
    }
    panic!("no port is free on both TCP and UDP");
}

/// `count` different ports.
pub fn free_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| free_port()).collect()
}
