//! Passes the segment to other processes of the host.
//!
//! A process that connects to the host socket receives the segment's descriptors, or the reason for a refusal. The node
//! uses only the kernel's credentials and reads nothing, so no caller can block it.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use kv_store::segment::descriptors::Descriptors;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    SocketFlags,
};

use super::UnixAddr;
use super::server::HostListener;

/// Prefix of every answer. The last byte is the format version.
const MAGIC: [u8; 8] = *b"EPKVATT\x01";

/// Longest answer in bytes: the magic, and a reason.
const ANSWER_MAX: usize = 512;

/// Pause after a failed accept (out of descriptors, say).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The kernel's credentials of a process that asks for the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// Its user id.
    pub uid: u32,
    /// Its process id in this pid namespace; 0 if it is outside the namespace.
    pub pid: i32,
}

/// The result of [`attach`].
#[derive(Debug)]
pub enum Attached {
    /// The host has a node, and this is its segment.
    Segment(Descriptors),
    /// No node listens at the address.
    NoListener,
    /// The listener will not or cannot share a segment. Holds the reason for the operator.
    Refused(String),
}

/// Answers each connection to `listener` with the result of `hand_out`. `None` closes it, which the caller takes for a
/// missing listener. Runs until it is dropped.
pub async fn serve(listener: HostListener, hand_out: impl Fn(Credentials) -> Option<Result<Descriptors, String>>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(credentials) = stream.peer_cred() else { continue };
        let caller = Credentials { uid: credentials.uid(), pid: credentials.pid().unwrap_or(0) };
        let Some(answer) = hand_out(caller) else { continue };
        if let Err(reason) = &answer {
            tracing::info!(user = caller.uid, pid = caller.pid, "refused to attach a process: {reason}");
        }
        // The answer fits in a new socket's buffer. A caller that has disconnected needs no answer.
        let _ = send(stream.as_fd(), &answer);
    }
}

fn send(socket: std::os::fd::BorrowedFd<'_>, answer: &Result<Descriptors, String>) -> io::Result<()> {
    let (text, descriptors) = match answer {
        Ok(all) => ("", vec![all.memory.as_fd(), all.hangup.as_fd(), all.alive.as_fd()]),
        Err(reason) => (reason.as_str(), Vec::new()),
    };
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
    }
    let text = &text.as_bytes()[..text.len().min(ANSWER_MAX - MAGIC.len())];
    let parts = [IoSlice::new(&MAGIC), IoSlice::new(text)];
    rustix::net::sendmsg(socket, &parts, &mut ancillary, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)?;
    Ok(())
}

/// Asks the node at `address` for its segment. Takes at most twice `timeout`.
pub fn attach(address: &UnixAddr, timeout: Duration) -> Attached {
    ask(address, timeout).unwrap_or_else(|error| match error.kind() {
        // A node's socket file is open to all users, so an inaccessible file is not a node's. The node that tries
        // to listen there reports the problem.
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied => {
            Attached::NoListener
        }
        // The node has ended before it accepted the connection.
        io::ErrorKind::ConnectionReset => Attached::NoListener,
        _ => Attached::Refused(format!("{address}: {error}")),
    })
}

fn ask(address: &UnixAddr, timeout: Duration) -> io::Result<Attached> {
    let socket = super::unix_socket(SocketFlags::empty())?;
    // If the backlog is full, `connect` blocks for up to the send timeout.
    sockopt::set_socket_timeout(&socket, Timeout::Send, Some(timeout))?;
    sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(timeout))?;
    rustix::net::connect(&socket, &address.to_rustix()?)?;
    let mut bytes = [0; ANSWER_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received = loop {
        let parts = &mut [IoSliceMut::new(&mut bytes)];
        match rustix::net::recvmsg(&socket, parts, &mut ancillary, RecvFlags::CMSG_CLOEXEC) {
            Err(rustix::io::Errno::INTR) => {}
            Err(rustix::io::Errno::AGAIN) => return Err(io::Error::new(io::ErrorKind::TimedOut, "no answer in time")),
            result => break result?,
        }
    };
    if received.bytes == 0 {
        return Ok(Attached::NoListener);
    }
    let descriptors: Vec<OwnedFd> = ancillary
        .drain()
        .filter_map(|message| match message {
            RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
            _ => None,
        })
        .flatten()
        .collect();
    let Some(text) = bytes[..received.bytes].strip_prefix(&MAGIC) else {
        return Ok(Attached::Refused(format!("the listener at {address} is not an ephpm_kv node")));
    };
    // Robust mutexes identify their holders by ids that are valid in one pid namespace only.
    if super::peer_pid(socket.as_fd())? == 0 {
        return Ok(Attached::Refused(format!("the node at {address} is in another pid namespace")));
    }
    Ok(match <[OwnedFd; 3]>::try_from(descriptors) {
        Ok([memory, hangup, alive]) => Attached::Segment(Descriptors { memory, hangup, alive }),
        Err(_) => Attached::Refused(format!("the node at {address}: {}", String::from_utf8_lossy(text))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::server::bind_unix;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
    }

    fn ask(address: &UnixAddr) -> Attached {
        attach(address, Duration::from_secs(5))
    }

    #[test]
    fn attach_returns_the_segment_or_a_refusal() {
        let runtime = runtime();
        let address = UnixAddr::Abstract(format!("ephpm_kv/attach-{}", crate::random::number()).into_bytes());
        assert!(matches!(ask(&address), Attached::NoListener));
        let made = Descriptors::create(1 << 16).unwrap();
        let name = made.describe().unwrap();
        let me = Credentials { uid: rustix::process::geteuid().as_raw(), pid: std::process::id() as i32 };
        let refuse = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let refuses = refuse.clone();
        let listener = runtime.block_on(async { bind_unix(&address).unwrap() });
        runtime.spawn(serve(listener, move |caller| {
            assert_eq!(caller, me);
            if refuses.load(std::sync::atomic::Ordering::Relaxed) {
                return Some(Err("not today".to_string()));
            }
            Some(made.duplicate().map_err(|error| error.to_string()))
        }));
        let Attached::Segment(got) = ask(&address) else { panic!("no segment") };
        let inode = |text: &str| text.rsplit(':').next().map(str::to_owned);
        assert_eq!(inode(&got.describe().unwrap()), inode(&name), "the same memory");
        refuse.store(true, std::sync::atomic::Ordering::Relaxed);
        let Attached::Refused(reason) = ask(&address) else { panic!("not refused") };
        assert!(reason.contains("not today"), "{reason}");
    }

    #[test]
    fn a_socket_file_left_behind_is_replaced_and_one_in_use_is_not() {
        let runtime = runtime();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let address = UnixAddr::Path(path.clone());
        assert!(matches!(ask(&address), Attached::NoListener));
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(matches!(ask(&address), Attached::NoListener), "a stale file is nobody");
        let first = runtime.block_on(async { bind_unix(&address) }).unwrap();
        let second = runtime.block_on(async { bind_unix(&address) });
        assert_eq!(second.err().map(|error| error.kind()), Some(io::ErrorKind::AddrInUse));
        drop(first);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "a file of somebody's").unwrap();
        assert!(runtime.block_on(async { bind_unix(&address) }).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "a file of somebody's");
    }

    #[test]
    fn something_else_that_listens_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let other = std::thread::spawn(move || {
            use std::io::Write;
            listener.accept().unwrap().0.write_all(b"HTTP/1.0 200 OK\r\n").unwrap();
        });
        assert!(matches!(ask(&UnixAddr::Path(path)), Attached::Refused(_)));
        other.join().unwrap();
    }
}
