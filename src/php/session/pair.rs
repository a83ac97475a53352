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

use ext_php_rs::ffi::ext_php_rs_zend_string_release;
use kv_node::session::Session;
use kv_store::error::SessionRefusal;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    CONTINUES, Data, HAD_DATA, HANDLER, SaveHandler, Seconds, Setting, Text, Write, bytes_of_setting, find, handle,
    lifetime, opened, read_renews,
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
        Some(SaveHandler {
            name,
            open,
            close,
            read,
            write: write::<true>,
            destroy,
            gc,
            validate_sid,
            update_timestamp: Some(write::<false>),
            ..HANDLER
        })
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
    /// Points to a cell of this thread with the handler's own data. That is NULL unless the store is open.
    data: Data,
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
    fn is_open(&self) -> bool {
        // SAFETY: the cell lasts as long as this thread.
        unsafe { !(*self.data).is_null() }
    }

    /// Makes a call about the session `id`, if the store is open.
    fn call(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        if self.is_open() {
            self.run(id, call)
        } else if self.is_primary {
            Outcome::Failed
        } else {
            Outcome::Skipped
        }
    }

    fn run(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        if !self.is_primary {
            return self.run_logged(id, call);
        }
        if call(self.handler, self.data) == SUCCESS { Outcome::Done } else { Outcome::Failed }
    }

    /// Logs a failure, and keeps it from the script.
    fn run_logged(&self, id: &[u8], call: impl FnOnce(&SaveHandler, Data) -> c_int) -> Outcome {
        let why = match catch(|| call(self.handler, self.data)) {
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
            ours: Store { handler: &HANDLER, data: OUR_DATA.with(Cell::as_ptr), is_primary: ours_is_primary },
            old: Store { handler: old, data: OLD_DATA.with(Cell::as_ptr), is_primary: !ours_is_primary },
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
    // A search takes the lock of the dynamic loader, which all threads share.
    static DUMMY: LazyLock<usize> = LazyLock::new(|| find(c"php_session_update_timestamp").addr());
    handler.update_timestamp.filter(|renew| *renew as usize != *DUMMY).unwrap_or(handler.write)
}

/// Whether `ephpm_kv_end_sessions()` has ended the session.
fn has_ended(id: &[u8], ttl: Seconds) -> bool {
    let is_valid = || Session::new(ini::namespace(), id).is_ok();
    handle(|host| Ok(is_valid() && host.renew_session_user(in_namespace(id), lifetime(ttl)))) == SUCCESS
}

/// Tells `ephpm-kv switch` that this host uses a pair. `path` is `session.save_path`, if the old store goes by it.
pub fn note_use(ours_is_primary: bool, path: Option<&[u8]>) {
    // The path may have a password. Options such as timeouts do not decide where a session is.
    let decides = |part: &&[u8]| {
        !part.contains(&b'=') || [&b"prefix="[..], b"database=", b"seed[]="].iter().any(|it| part.starts_with(it))
    };
    let place = path.map_or_else(String::new, |path| {
        let parts = path.split(|byte| b"?&,".contains(byte)).filter(decides);
        format!("{:x}", parts.map(xxh3_64).fold(0, u64::wrapping_add))
    });
    handle(|host| {
        if host.note_session_pair(ini::namespace(), ours_is_primary, place.as_bytes()) {
            log_throttled!(
                "sessions with different values of session.save_path share their ids here; give each application its own ephpm_kv.namespace"
            );
        }
        Ok(true)
    });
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
        super::open_as(ours.data, true);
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
            *old.data = ptr::null_mut();
        }
        super::close(ours.data)
    }
}

/// Locks and reads both stores, and makes the secondary equal to the primary. A request may end without a write.
unsafe extern "C" fn read(_: Data, id: Text, value: *mut Text, ttl: Seconds) -> c_int {
    // SAFETY: see the module. A read that succeeds gives its caller a string, which is released or given to PHP.
    unsafe {
        let Pair { ours, old } = PAIR.get();
        let name = bytes_of(id);
        // Every pair takes the locks in this order, so no two requests wait for each other.
        let mut found = [(ours, None), (old, None)];
        let is_read = found.iter_mut().all(|(store, found)| {
            let mut text = ptr::null_mut();
            let outcome = store.call(name, |store, data| (store.read)(data, id, &mut text, ttl));
            *found = (outcome == Outcome::Done).then_some(text);
            outcome != Outcome::Failed
        });
        // Only our store knows of an operator's logout.
        let was_ended = opened(ours.data).as_ref().is_some_and(|it| it.was_ended);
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
            status = outcome.status();
            // Until the old store is empty, the mark of an ended session must stay for the next request.
            if was_ended && status == SUCCESS {
                status = handle(|host| {
                    host.clear_session_user(in_namespace(name));
                    Ok(true)
                });
            }
            if status == SUCCESS {
                *value = text;
                *source = None;
            }
        }
        for text in found.into_iter().filter_map(|(_, text)| text) {
            ext_php_rs_zend_string_release(text);
        }
        status
    }
}

/// PHP calls it as `write` if the data has changed, and otherwise as `update_timestamp`.
unsafe extern "C" fn write<const HAS_CHANGED: bool>(_: Data, id: Text, value: Text, ttl: Seconds) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let name = bytes_of(id);
        let value = if HAS_CHANGED && has_ended(name, ttl) { ffi::zend_empty_string } else { value };
        PAIR.get().change(name, |store, data| {
            let write = if HAS_CHANGED { store.write } else { renewal(store) };
            write(data, id, value, ttl)
        })
    }
}

unsafe extern "C" fn destroy(_: Data, id: Text) -> c_int {
    // SAFETY: see the module.
    unsafe { PAIR.get().change(bytes_of(id), |store, data| (store.destroy)(data, id)) }
}

/// Only the old store can have garbage.
unsafe extern "C" fn gc(_: Data, ttl: Seconds, deleted: *mut ffi::Long) -> ffi::Long {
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
unsafe extern "C" fn validate_sid(_: Data, id: Text) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let [primary, _] = PAIR.get().by_role();
        primary.call(bytes_of(id), |store, data| (store.validate_sid)(data, id)).status()
    }
}
