//! Implements save handlers such as `redis+ephpm_kv`, which keep each session in two stores.
//!
//! The first store of the name is the primary: it decides every answer. The secondary gets every change, and its
//! failure is only logged. See `docs/design/sessions.md`. `php/src/SessionPair.php` has the same rules for frameworks.
//!
//! PHP calls each callback with live strings. The unsafe blocks pass them on to a store's own callback,
//! with that store's own data.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::sync::LazyLock;
use std::thread::LocalKey;

use ext_php_rs::ffi::{ext_php_rs_zend_string_release, zend_string};
use kv_node::session::Session;
use kv_store::error::SessionRefusal;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    CONTINUES, Data, HAD_DATA, HANDLER, SaveHandler, Setting, Write, bytes_of_setting, find, handle, lifetime, opened,
    read_renews,
};
use crate::php::args::in_namespace;
use crate::php::caught::catch;
use crate::php::ffi::{self, FAILURE, SUCCESS, bytes_of};
use crate::php::text::StackText;
use crate::php::{host, ini, log_throttled};

/// The handlers that ours pairs with. PHP finds a handler only by a name that was registered at its start.
const OLD: [&CStr; 4] = [c"files", c"redis", c"rediscluster", c"memcached"];

/// Both pairs of each handler in [`OLD`] that this PHP has.
pub(super) fn handlers() -> impl Iterator<Item = SaveHandler> {
    let pairs: [_; OLD.len()] = [pairs_of::<0>(), pairs_of::<1>(), pairs_of::<2>(), pairs_of::<3>()];
    pairs.into_iter().flatten().flatten()
}

/// PHP does not tell a handler its name, so each pair has an `open` of its own.
fn pairs_of<const INDEX: usize>() -> Option<[SaveHandler; 2]> {
    registered(OLD[INDEX])?;
    let pair = |first: &CStr, second: &CStr, open| {
        let name = CString::new([first.to_bytes(), second.to_bytes()].join(&b'+')).ok()?.into_raw();
        let update_timestamp = Some(update_timestamp as Write);
        Some(SaveHandler { name, open, close, read, write, destroy, gc, validate_sid, update_timestamp, ..HANDLER })
    };
    Some([pair(OLD[INDEX], c"ephpm_kv", open::<INDEX, false>)?, pair(c"ephpm_kv", OLD[INDEX], open::<INDEX, true>)?])
}

fn registered(name: &CStr) -> Option<&'static SaveHandler> {
    type Lookup = Option<unsafe extern "C" fn(*const c_char) -> *const SaveHandler>;
    // SAFETY: the symbol has this type in ext/session/php_session.h. A handler lives as long as its module.
    unsafe { std::mem::transmute::<*mut c_void, Lookup>(find(c"_php_find_ps_module"))?(name.as_ptr()).as_ref() }
}

/// One store of a pair.
#[derive(Clone, Copy)]
struct Store {
    handler: &'static SaveHandler,
    /// The handler's own data; NULL: it is not open.
    data: &'static LocalKey<Cell<*mut c_void>>,
    is_primary: bool,
}

/// How a call of a store has ended.
#[derive(PartialEq)]
enum Outcome {
    Done,
    /// It has failed, and the request goes on without it.
    Skipped,
    /// It has failed, and so does the request's step.
    Failed,
}

impl Outcome {
    fn status(self) -> c_int {
        ffi::status(self != Self::Failed)
    }
}

impl Store {
    fn data(&self) -> Data {
        self.data.with(Cell::as_ptr)
    }

    fn is_open(&self) -> bool {
        !self.data.get().is_null()
    }

    /// Makes a call about the session `id`, if the store is open.
    fn call(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        match (self.is_open(), self.is_primary) {
            (true, _) => self.run(id, call),
            (false, true) => Outcome::Failed,
            (false, false) => Outcome::Skipped,
        }
    }

    fn run(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        if !self.is_primary {
            return self.run_logged(id, call);
        }
        if call(self.handler, self.data()) == SUCCESS { Outcome::Done } else { Outcome::Failed }
    }

    /// Logs a failure, and keeps it from the script.
    fn run_logged(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        let why = match catch(|| call(self.handler, self.data())) {
            Ok(SUCCESS) => return Outcome::Done,
            Ok(_) => for_log("it gives no reason".into(), id),
            Err(why) => for_log(why, id),
        };
        let why = why.as_str();
        if why.ends_with(&SessionRefusal::Locked.to_string()) {
            // The store works. Without its lock, two requests could write the stores in different orders.
            handle(|_| Err(SessionRefusal::Locked));
            return Outcome::Failed;
        }
        // SAFETY: the name of a handler is a C string.
        let name = unsafe { CStr::from_ptr(self.handler.name) }.to_str().unwrap_or_default();
        host().count_failed_secondary();
        log_throttled!("the two session stores may differ: {name} has failed: {why}");
        Outcome::Skipped
    }
}

/// One line of ASCII. The warnings of `files` name the file `sess_ID`, and the id must stay out of the log.
fn for_log(why: String, id: &[u8]) -> StackText<256> {
    let why = if id.is_empty() { why } else { why.replace(&format!("_{}", String::from_utf8_lossy(id)), "_ID") };
    StackText::new(why.as_bytes().escape_ascii())
}

#[derive(Clone, Copy)]
struct Pair {
    ours: Store,
    old: Store,
}

// A script's error handler can close the session in the middle of a callback. So a close must free none of these.
thread_local! {
    /// The pair that this thread has opened last.
    static PAIR: Cell<Pair> = Cell::new(Pair::closed(&HANDLER, true));
    static OUR_DATA: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
    static OLD_DATA: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
}

impl Pair {
    fn closed(old: &'static SaveHandler, ours_is_primary: bool) -> Self {
        OUR_DATA.set(ptr::null_mut());
        OLD_DATA.set(ptr::null_mut());
        Self {
            ours: Store { handler: &HANDLER, data: &OUR_DATA, is_primary: ours_is_primary },
            old: Store { handler: old, data: &OLD_DATA, is_primary: !ours_is_primary },
        }
    }

    /// The primary and the secondary.
    fn by_role(self) -> [Store; 2] {
        if self.ours.is_primary { [self.ours, self.old] } else { [self.old, self.ours] }
    }

    /// Changes the primary, and the secondary if that has succeeded.
    fn change(&self, id: &[u8], call: impl Fn(&SaveHandler, Data) -> c_int) -> c_int {
        ffi::status(self.by_role().iter().all(|store| store.call(id, &call) != Outcome::Failed))
    }
}

/// The callback that renews a session's expiry. A handler without one needs a write.
fn renewal(handler: &SaveHandler) -> Write {
    static DUMMY: LazyLock<usize> = LazyLock::new(|| find(c"php_session_update_timestamp").addr());
    handler.update_timestamp.filter(|renew| *renew as usize != *DUMMY).unwrap_or(handler.write)
}

/// Whether `ephpm_kv_end_sessions()` has ended the session.
fn has_ended(id: &[u8], ttl: ffi::Long) -> bool {
    let is_valid = || Session::new(ini::namespace(), id).is_ok();
    handle(|host| Ok(is_valid() && host.renew_session_user(in_namespace(id), lifetime(ttl)))) == SUCCESS
}

/// Tells `ephpm-kv switch` that this host uses a pair. `path` is `session.save_path`, if the old store goes by it.
pub fn note_use(ours_is_primary: bool, path: Option<&[u8]>) {
    // The path may have a password. Options such as timeouts do not decide where a session is.
    let decides = |part: &&[u8]| {
        !part.contains(&b'=') || [&b"prefix="[..], b"database=", b"seed[]="].iter().any(|it| part.starts_with(it))
    };
    let hash = |path: &[u8]| {
        let parts = path.split(|byte| b"?&,".contains(byte)).filter(decides);
        parts.map(xxh3_64).fold(0, u64::wrapping_add)
    };
    let place = path.map(|path| format!("{:x}", hash(path))).unwrap_or_default();
    let mut is_shared = false;
    handle(|host| {
        is_shared = host.note_session_pair(ini::namespace(), ours_is_primary, place.as_bytes());
        Ok(true)
    });
    if is_shared {
        log_throttled!(
            "sessions with different values of session.save_path share their ids here; give each application its own ephpm_kv.namespace"
        );
    }
}

/// Removes the mark of an ended session. Until the old store is empty, the mark must stay for the next request.
fn remove_mark(id: &[u8]) -> c_int {
    handle(|host| {
        host.clear_session_user(in_namespace(id));
        Ok(true)
    })
}

unsafe extern "C" fn open<const INDEX: usize, const OURS_IS_PRIMARY: bool>(
    data: Data,
    path: Setting,
    name: Setting,
) -> c_int {
    let Some(old) = registered(OLD[INDEX]) else { return FAILURE };
    // SAFETY: see the module. `data` points to NULL, except in session_reset(), which keeps its locks.
    unsafe {
        if (*data).is_null() {
            PAIR.set(Pair::closed(old, OURS_IS_PRIMARY));
            // PHP writes and closes only if this is not NULL.
            *data = ptr::dangling_mut();
        }
        note_use(OURS_IS_PRIMARY, Some(bytes_of_setting(path)));
        let Pair { ours, old } = PAIR.get();
        super::open_as(ours.data(), true);
        if old.is_open() { SUCCESS } else { old.run(b"", |old, data| (old.open)(data, path, name)).status() }
    }
}

unsafe extern "C" fn close(data: Data) -> c_int {
    let Pair { ours, old } = PAIR.get();
    // SAFETY: see the module.
    unsafe {
        *data = ptr::null_mut();
        if old.is_open() {
            // An exception at the end of the request would skip the release of our lock.
            old.run_logged(b"", |old, data| (old.close)(data));
            old.data.set(ptr::null_mut());
        }
        super::close(ours.data())
    }
}

/// Locks and reads both stores, and makes the secondary equal to the primary. A request may end without a write.
unsafe extern "C" fn read(_: Data, id: *mut zend_string, value: *mut *mut zend_string, ttl: ffi::Long) -> c_int {
    // SAFETY: see the module. A read that succeeds gives its caller a string, which is released or given to PHP.
    unsafe {
        let (Pair { ours, old }, name) = (PAIR.get(), bytes_of(id));
        // Every pair takes the locks in this order, so no two requests wait for each other.
        let mut found = [(ours, None), (old, None)];
        let is_read = found.iter_mut().all(|(store, found)| {
            let mut text = ptr::null_mut();
            let outcome = store.call(name, |store, data| (store.read)(data, id, &mut text, ttl));
            *found = (outcome == Outcome::Done).then_some(text);
            outcome != Outcome::Failed
        });
        // Only our store knows of an operator's logout.
        let was_ended = ours.is_open() && opened(ours.data()).was_ended;
        if old.is_primary && !was_ended {
            found.reverse();
        }
        let [(_, source), (target, copy)] = &mut found;
        let mut status = FAILURE;
        if is_read && let Some(text) = *source {
            let has_data = !bytes_of(text).is_empty();
            HAD_DATA.set(has_data);
            let outcome = match *copy {
                // A copy or a renewal would outlive the primary's session.
                Some(_) if has_data && !read_renews() => Outcome::Done,
                // An empty text stands for a logout here: a destroy would release the lock of phpredis.
                Some(copy) if bytes_of(copy) != bytes_of(text) => {
                    CONTINUES.set(has_data);
                    target.call(name, |store, data| (store.write)(data, id, text, ttl))
                }
                Some(_) if has_data => target.call(name, |store, data| renewal(store)(data, id, text, ttl)),
                _ => Outcome::Done,
            };
            status = if was_ended && outcome != Outcome::Failed { remove_mark(name) } else { outcome.status() };
            if status == SUCCESS {
                (*value, *source) = (text, None);
            }
        }
        found.into_iter().filter_map(|(_, text)| text).for_each(|text| ext_php_rs_zend_string_release(text));
        status
    }
}

unsafe extern "C" fn write(_: Data, id: *mut zend_string, value: *mut zend_string, ttl: ffi::Long) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let value = if has_ended(bytes_of(id), ttl) { ffi::zend_empty_string } else { value };
        PAIR.get().change(bytes_of(id), |store, data| (store.write)(data, id, value, ttl))
    }
}

unsafe extern "C" fn update_timestamp(_: Data, id: *mut zend_string, value: *mut zend_string, ttl: ffi::Long) -> c_int {
    // SAFETY: see the module.
    unsafe { PAIR.get().change(bytes_of(id), |store, data| renewal(store)(data, id, value, ttl)) }
}

unsafe extern "C" fn destroy(_: Data, id: *mut zend_string) -> c_int {
    // SAFETY: see the module.
    unsafe { PAIR.get().change(bytes_of(id), |store, data| (store.destroy)(data, id)) }
}

/// Only the old store can have garbage.
unsafe extern "C" fn gc(_: Data, ttl: ffi::Long, deleted: *mut ffi::Long) -> ffi::Long {
    // SAFETY: see the module. PHP passes a valid out pointer.
    unsafe {
        *deleted = 0;
        PAIR.get().old.call(b"", |old, data| {
            // Handlers disagree on the result, and PHP ignores it too.
            (old.gc)(data, ttl, deleted);
            SUCCESS
        });
        *deleted
    }
}

/// Asks only the primary. A session that only the secondary has was ended by a host that does not use the secondary.
unsafe extern "C" fn validate_sid(_: Data, id: *mut zend_string) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let [primary, _] = PAIR.get().by_role();
        primary.call(bytes_of(id), |store, data| (store.validate_sid)(data, id)).status()
    }
}
