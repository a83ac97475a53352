//! Starts a server's node without waiting for a visitor.
//!
//! A master is often root, and the node must have the user of its workers. So a worker starts it, as in any request.

use std::ffi::{c_char, c_int, c_void};
use std::io;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{self, Timeout};
use rustix::net::{SendFlags, SocketFlags, SocketType};

use super::fork::with_signals_blocked;
use super::listeners;
use super::sapi::Sapi;

/// Time between two checks of whether php-fpm listens.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long php-fpm may take to listen. It preloads first.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);
/// If the pool's queue stays full for this long, visitors start the node.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

/// A FastCGI request without parameters. php-fpm starts and ends a request for it, and runs no script.
const EMPTY_REQUEST: [[u8; 8]; 4] = [
    [1, 1, 0, 1, 0, 8, 0, 0], // BEGIN_REQUEST with 8 bytes:
    [0, 1, 0, 0, 0, 0, 0, 0], // RESPONDER
    [1, 4, 0, 1, 0, 0, 0, 0], // the end of PARAMS
    [1, 5, 0, 1, 0, 0, 0, 0], // the end of STDIN
];

/// This process need not send php-fpm's request any more.
static IS_DONE: AtomicBool = AtomicBool::new(false);

/// Has `begin_request` run soon, in a process that serves requests. Other servers start their node at the first one.
pub(crate) fn arrange(sapi: &Sapi, begin_request: fn()) {
    match sapi.name.as_str() {
        "fpm-fcgi" => request_from_fpm(),
        "apache2handler" => run_in_apaches_children(begin_request),
        "cli-server" | "frankenphp" => begin_request(),
        _ => {}
    }
}

/// php-fpm has no hook in its workers, and with `pm = ondemand` no workers. So the master sends its first pool a request.
fn request_from_fpm() {
    extern "C" fn in_child() {
        // A child without a socket is the daemon, which has lost the thread. Workers are forked later.
        if !IS_DONE.load(Ordering::Relaxed) && listeners::first().is_none() {
            request_when_listening();
        } else {
            IS_DONE.store(true, Ordering::Relaxed);
        }
    }
    // Over a reload php-fpm keeps its sockets, and lists them as `address=descriptor`.
    let kept = std::env::var("FPM_SOCKETS").unwrap_or_default();
    let kept: Vec<RawFd> = kept.split(',').filter_map(|socket| socket.rsplit('=').next()?.parse().ok()).collect();
    listeners::note_inherited(&kept);
    if !request_if_listening() {
        request_when_listening();
        // SAFETY: the handler is a function of this module, which stays mapped. The only other thread holds no lock.
        unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    }
}

fn request_when_listening() {
    let (builder, begun) = (std::thread::Builder::new().stack_size(64 << 10), Instant::now());
    let look = move || {
        while !request_if_listening() && begun.elapsed() < LISTEN_TIMEOUT {
            std::thread::sleep(LOOK_EVERY);
        }
    };
    // Without the thread, or if the request fails, the first visitor starts the node.
    let _ = with_signals_blocked(|| builder.spawn(look));
}

fn request_if_listening() -> bool {
    let is_listening = listeners::first().map(send_empty_request).is_some();
    IS_DONE.store(is_listening, Ordering::Relaxed);
    is_listening
}

fn send_empty_request(listener: BorrowedFd<'_>) -> io::Result<()> {
    let address = rustix::net::getsockname(listener)?;
    let socket = rustix::net::socket_with(address.address_family(), SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_timeout(&socket, Timeout::Send, Some(SEND_TIMEOUT))?;
    rustix::net::connect(&socket, &address)?;
    rustix::net::send(&socket, EMPTY_REQUEST.as_flattened(), SendFlags::NOSIGNAL)?;
    // The worker reads to the end. Closing is not enough if a fork has just copied the descriptor.
    Ok(rustix::net::shutdown(&socket, rustix::net::Shutdown::Write)?)
}

/// Apache runs the hook `child_init` in each child, after it has changed its user.
fn run_in_apaches_children(begin_request: fn()) {
    type Hook = extern "C" fn(*mut c_void, *mut c_void);
    type Register = unsafe extern "C" fn(Hook, *const *const c_char, *const *const c_char, c_int);
    const LAST: c_int = 30;
    static BEGIN_REQUEST: OnceLock<fn()> = OnceLock::new();
    extern "C" fn child_init(_pool: *mut c_void, _server: *mut c_void) {
        // Under mpm_itk a child is root until it has a request.
        if let Some(begin_request) = BEGIN_REQUEST.get().filter(|_| !rustix::process::geteuid().is_root()) {
            begin_request();
        }
    }
    BEGIN_REQUEST.get_or_init(|| begin_request);
    // SAFETY: Apache exports the function with this signature, and keeps the hook until it starts PHP again.
    unsafe {
        let register = libc::dlsym(libc::RTLD_DEFAULT, c"ap_hook_child_init".as_ptr());
        if let Some(register) = std::mem::transmute::<*mut c_void, Option<Register>>(register) {
            register(child_init, std::ptr::null(), std::ptr::null(), LAST);
        }
    }
}
