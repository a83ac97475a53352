//! Starts a server's node without waiting for a visitor.
//!
//! A master is often root, and the node must have the user of its workers. So a worker starts it, as in any request.

use std::ffi::{c_char, c_int, c_void};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::RawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_node::LogSink;
use kv_store::signals::with_signals_blocked;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{SendFlags, SocketAddrAny, SocketFlags, SocketType};

use super::family::has_had_request;
use super::sapi::Sapi;
use super::{listeners, wait_until};

/// Time between two checks of whether php-fpm listens.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How long php-fpm may take to listen. It preloads first.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(60);
/// If the pool's queue stays full for this long, visitors start the node.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a pool has to begin the request, before the next address is tried.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A FastCGI request without parameters. php-fpm starts and ends a request for it, and runs no script.
const EMPTY_REQUEST: [[u8; 8]; 4] = [
    [1, 1, 0, 1, 0, 8, 0, 0], // BEGIN_REQUEST with 8 bytes:
    [0, 1, 0, 0, 0, 0, 0, 0], // RESPONDER
    [1, 4, 0, 1, 0, 0, 0, 0], // the end of PARAMS
    [1, 5, 0, 1, 0, 0, 0, 0], // the end of STDIN
];

/// This process need not send php-fpm's request any more.
static IS_DONE: AtomicBool = AtomicBool::new(false);

static LOG: OnceLock<LogSink> = OnceLock::new();

/// Has `begin_request` run soon, in a process that serves requests. Other servers start their node at the first one.
pub(crate) fn arrange(sapi: &Sapi, log: &LogSink, begin_request: fn()) {
    LOG.get_or_init(|| log.clone());
    match sapi.name.as_str() {
        "fpm-fcgi" => request_from_fpm(),
        "apache2handler" => run_in_apaches_children(begin_request),
        "cli-server" | "frankenphp" => begin_request(),
        _ => {}
    }
}

/// php-fpm has no hook in its workers, and with `pm = ondemand` no workers. So the master sends a pool a request.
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
    if listeners::first().is_some() {
        // The reloaded master may fork itself into the background, and lose the thread.
        let tried = addresses().position(|address| send_empty_request(&address).is_ok());
        return in_background(move || {
            if tried.is_none() || !wait_until(BEGIN_TIMEOUT, LOOK_EVERY, has_had_request) {
                try_addresses();
            }
        });
    }
    request_when_listening();
    // SAFETY: the handler is a function of this module, which stays mapped. The only other thread holds no lock.
    unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
}

fn request_when_listening() {
    in_background(|| {
        IS_DONE.store(wait_until(LISTEN_TIMEOUT, LOOK_EVERY, || listeners::first().is_some()), Ordering::Relaxed);
        try_addresses();
    });
}

fn in_background(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = with_signals_blocked(|| std::thread::Builder::new().stack_size(64 << 10).spawn(work)) {
        report(&format!("no thread: {error}"));
    }
}

/// Sends the request to one address after the other, until a worker begins a request.
fn try_addresses() {
    let mut why = "php-fpm has opened no socket".to_owned();
    for address in addresses() {
        why = match send_empty_request(&address) {
            Ok(()) if wait_until(BEGIN_TIMEOUT, LOOK_EVERY, has_had_request) => return,
            Ok(()) => format!("no worker has taken a request to {address:?} (listen.allowed_clients)"),
            Err(error) => format!("cannot connect to {address:?}: {error}"),
        };
    }
    if !has_had_request() {
        report(&why);
    }
}

fn report(why: &str) {
    if let Some(log) = LOG.get() {
        log.warn(&format!("the node starts only with the first visitor: {why}"));
    }
}

/// The addresses of all pools. `listen = 9000` binds `[::]` even where IPv6 is switched off, and takes IPv4 too.
fn addresses() -> impl Iterator<Item = SocketAddrAny> {
    listeners::own().flat_map(rustix::net::getsockname).flat_map(|address| {
        let dual = SocketAddr::try_from(address.clone()).ok().filter(|it| it.is_ipv6() && it.ip().is_unspecified());
        let by_ipv4 = dual.map(|it| SocketAddr::from((Ipv4Addr::LOCALHOST, it.port())).into());
        by_ipv4.into_iter().chain([address])
    })
}

fn send_empty_request(address: &SocketAddrAny) -> io::Result<()> {
    let socket = rustix::net::socket_with(address.address_family(), SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_timeout(&socket, Timeout::Send, Some(SEND_TIMEOUT))?;
    rustix::net::connect(&socket, address)?;
    // A pool that refuses this client may have closed already. The caller then sees that no request begins.
    _ = rustix::net::send(&socket, EMPTY_REQUEST.as_flattened(), SendFlags::NOSIGNAL);
    // The worker reads to the end. Closing is not enough if a fork has just copied the descriptor.
    _ = rustix::net::shutdown(&socket, rustix::net::Shutdown::Write);
    Ok(())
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
