//! Implements `session.save_handler = ephpm_kv` on top of [`kv_node::session`].

pub(super) mod pair;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use ext_php_rs::ffi::{_zend_module_dep as Dependency, ext_php_rs_executor_globals, zend_string};
use ext_php_rs::types::ZendStr;
use ext_php_rs::zend::ExecuteData;
use kv_node::session::{Opening, Session};
use kv_store::error::{Refusal, SessionRefusal};
use xxhash_rust::xxh3::xxh3_128;

use super::args::in_namespace;
use super::ffi::bytes_of;
use super::text::StackText;
use super::{ffi, host, ini, log_throttled, ttl};
use crate::bridge::Host;

/// Points to the handler data that PHP keeps from open to close: a `Box<OpenSession>`, or NULL. Other
/// handlers have their own types.
type Data = *mut *mut c_void;

/// A string of PHP: an id, or the data of a session.
type Text = *mut zend_string;

/// `session.gc_maxlifetime`, as PHP passes it.
type Seconds = ffi::Long;

/// The save path or the session's name, as `open` gets them. Read it with [`bytes_of_setting`].
type Setting = *const c_void;

type Write = unsafe extern "C" fn(Data, Text, Text, Seconds) -> c_int;

/// `ps_module` of ext/session/php_session.h.
#[repr(C)]
struct SaveHandler {
    name: *const c_char,
    open: unsafe extern "C" fn(Data, Setting, Setting) -> c_int,
    close: unsafe extern "C" fn(Data) -> c_int,
    read: unsafe extern "C" fn(Data, Text, *mut Text, Seconds) -> c_int,
    write: Write,
    destroy: unsafe extern "C" fn(Data, Text) -> c_int,
    gc: unsafe extern "C" fn(Data, Seconds, *mut ffi::Long) -> ffi::Long,
    create_sid: unsafe extern "C" fn(Data) -> Text,
    validate_sid: unsafe extern "C" fn(Data, Text) -> c_int,
    /// A handler without it has PHP's dummy, and NULL since PHP 8.6.
    update_timestamp: Option<Write>,
}

const HANDLER: SaveHandler = SaveHandler {
    name: c"ephpm_kv".as_ptr(),
    open,
    close,
    read,
    write: write::<true>,
    destroy,
    gc,
    create_sid,
    validate_sid,
    update_timestamp: Some(write::<false>),
};

/// The save path with which `php/src/SessionPair.php` opens this handler.
const PAIRED: &CStr = c"ephpm_kv:paired";

/// `php_session_create_id`
static CREATE_ID: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

thread_local! {
    /// The hash of the last id that this request has made and not used yet.
    static NEW_ID: Cell<Option<u128>> = const { Cell::new(None) };
    /// Whether the last session that this request read had data.
    static HAD_DATA: Cell<bool> = const { Cell::new(false) };
    /// Whether the open session continues a session with data, under a new id or from another store.
    static CONTINUES: Cell<bool> = const { Cell::new(false) };
    /// The id of the last session that this thread read, and its lifetime in milliseconds while it is open.
    static CURRENT: RefCell<(Vec<u8>, Option<u64>)> = const { RefCell::new((Vec::new(), None)) };
    /// This request has ended sessions since it opened its own. So it may keep its own, by naming the user again.
    pub(super) static HAS_ENDED_SESSIONS: Cell<bool> = const { Cell::new(false) };
}

/// What a request has open.
#[derive(Default)]
struct OpenSession {
    /// The session, once it is read.
    session: Option<Session>,
    /// The lock also covers the writes to another store. So every read takes it, and only the close releases it.
    is_paired: bool,
    /// The last read has found that `ephpm_kv_end_sessions()` has ended the session.
    was_ended: bool,
}

impl OpenSession {
    /// Returns the session with this id, and closes any other open one. A handler that wraps this one may read the
    /// client's id before it creates its own.
    fn of(&mut self, host: &Host, id: &[u8]) -> Result<&mut Session, SessionRefusal> {
        let session = match self.session.take() {
            Some(session) if session.has_id(id) => session,
            other => {
                if let Some(session) = other {
                    host.close_session(session, false);
                }
                Session::new(ini::namespace(), id)?
            }
        };
        Ok(self.session.insert(session))
    }
}

/// Whether PHP is shutting the request down.
fn has_script_ended() -> bool {
    const EG_FLAGS_IN_SHUTDOWN: u8 = 1;
    // SAFETY: the globals of this thread exist while PHP calls us.
    unsafe { (*ext_php_rs_executor_globals()).flags & EG_FLAGS_IN_SHUTDOWN != 0 }
}

/// Has PHP start its session extension and those with other save handlers before this module, if it has them.
pub fn dependencies() -> *const Dependency {
    const OPTIONAL: u8 = 3;
    let end = Dependency { name: ptr::null(), rel: ptr::null(), version: ptr::null(), type_: 0 };
    let optional = |name: &CStr| Dependency { name: name.as_ptr(), type_: OPTIONAL, ..end };
    Box::leak(Box::new([optional(c"session"), optional(c"redis"), optional(c"memcached"), end])).as_ptr()
}

/// A symbol of the session extension, or NULL. The module must also load without that extension.
fn find(name: &CStr) -> *mut c_void {
    // SAFETY: the name is a C string.
    unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) }
}

/// Registers the handlers if PHP has the session extension. Call it at every module startup: the extension
/// forgets its handlers at shutdown.
pub fn register() {
    // SAFETY: these symbols have the types declared in ext/session/php_session.h. The handler is never freed, and PHP
    // does not change it.
    unsafe {
        let register = find(c"php_session_register_module");
        let create_id = find(c"php_session_create_id");
        if register.is_null() || create_id.is_null() {
            return;
        }
        let register: unsafe extern "C" fn(*const SaveHandler) -> c_int = std::mem::transmute(register);
        CREATE_ID.store(create_id, Ordering::Release);
        for handler in [HANDLER].into_iter().chain(pair::handlers()) {
            register(Box::leak(Box::new(handler)));
        }
    }
}

/// Resets the per-request state.
pub fn request_end() {
    HAD_DATA.set(false);
    NEW_ID.set(None);
}

/// Names the user of the open session. `None`: this handler has no session open.
pub fn set_user(user: &[u8]) -> Option<Result<bool, Refusal>> {
    CURRENT.with_borrow(|(id, ttl_ms)| {
        Some(host().set_session_user(in_namespace(id), user, (*ttl_ms)?, HAS_ENDED_SESSIONS.get()))
    })
}

/// The running call of this function. PHP does not tell a handler its caller, so this searches the call stack, past the
/// frames of any wrapping handler.
fn call_of<'a>(name: &[u8]) -> Option<&'a ExecuteData> {
    // SAFETY: PHP is in a call of this thread, so its frames and their functions are live.
    unsafe {
        let first = (*ext_php_rs_executor_globals()).current_execute_data.as_ref();
        std::iter::successors(first, |frame| frame.prev_execute_data.as_ref()).find(|frame| {
            let Some(function) = frame.func.as_ref() else { return false };
            function.common.scope.is_null()
                && function.common.function_name.as_ref().is_some_and(|found| found.as_bytes() == name)
        })
    }
}

/// Whether the running `session_start()` has the option `read_and_close`.
fn reads_and_closes() -> bool {
    // SAFETY: the arguments of a running internal function are live, and follow its frame. Nothing here runs a script.
    unsafe {
        let options = call_of(b"session_start")
            .filter(|frame| frame.This.u2.num_args > 0)
            .and_then(|frame| frame.zend_call_arg(0));
        let option = options.and_then(|options| options.array()?.get("read_and_close"));
        // PHP takes these types, and reads them as an integer.
        option.is_some_and(|it| {
            it.is_true() || it.long().or_else(|| it.str()?.parse().ok()).is_some_and(|number| number != 0)
        })
    }
}

/// Whether the running read keeps the session alive.
fn read_renews() -> bool {
    host().read_renews_session() || !reads_and_closes()
}

/// Whether a script calls this handler, through the methods of `SessionHandler`.
fn is_wrapped() -> bool {
    // SAFETY: the running frame, if there is one, and its function are live.
    unsafe {
        let frame = (*ext_php_rs_executor_globals()).current_execute_data.as_ref();
        frame.and_then(|frame| frame.func.as_ref()).is_some_and(|function| !function.common.scope.is_null())
    }
}

fn is_regenerating() -> bool {
    call_of(b"session_regenerate_id").is_some()
}

/// Runs the body of a callback. A refusal raises a warning with the reason; PHP then reports which step failed.
fn handle(body: impl FnOnce(&Host) -> Result<bool, SessionRefusal>) -> c_int {
    let text = match catch_unwind(AssertUnwindSafe(|| body(host()))) {
        Ok(Ok(done)) => return ffi::status(done),
        Ok(Err(refusal)) => StackText::<256>::new(refusal),
        Err(_) => StackText::new("ephpm_kv: internal error"),
    };
    ffi::raise_warning(text.as_c_str());
    ffi::FAILURE
}

/// Returns the data that `open` has stored. `None`: no session is open.
///
/// # Safety
/// `data` points to NULL or to this handler's pointer, which has no other user during the call: PHP closes a session
/// before it opens another.
unsafe fn opened<'a>(data: Data) -> &'a mut Option<Box<OpenSession>> {
    // SAFETY: as above. An optional box has the layout of a pointer that may be NULL.
    unsafe { &mut *data.cast() }
}

/// `session.gc_maxlifetime` in milliseconds. Like phpredis, it replaces 0 and less with PHP's default.
fn lifetime(seconds: Seconds) -> u64 {
    const DEFAULT: u64 = 1_440;
    if seconds > 0 {
        return seconds.min(ttl::SECONDS_MAX) as u64 * 1_000;
    }
    log_throttled!("session.gc_maxlifetime is {seconds}, so sessions last {DEFAULT} s");
    DEFAULT * 1_000
}

/// # Safety
/// PHP has passed `setting` to the running `open`.
unsafe fn bytes_of_setting<'a>(setting: Setting) -> &'a [u8] {
    // SAFETY: it is NULL or a live string: a `zend_string` since PHP 8.6, and a C string before.
    unsafe {
        if setting.is_null() {
            b""
        } else if ext_php_rs::PHP_86 {
            bytes_of(setting.cast())
        } else {
            CStr::from_ptr(setting.cast()).to_bytes()
        }
    }
}

unsafe extern "C" fn open(data: Data, path: Setting, _name: Setting) -> c_int {
    // SAFETY: the arguments come from PHP.
    unsafe { open_as(data, bytes_of_setting(path) == PAIRED.to_bytes()) }
}

/// # Safety
/// `data` points to NULL or to this handler's pointer. The latter happens in session_reset(), which opens without
/// closing and keeps its lock.
unsafe fn open_as(data: Data, is_paired: bool) -> c_int {
    // SAFETY: as above.
    unsafe { opened(data) }.get_or_insert_with(|| Box::new(OpenSession { is_paired, ..OpenSession::default() }));
    ffi::SUCCESS
}

unsafe extern "C" fn close(data: Data) -> c_int {
    // SAFETY: as in `open`.
    let opened = unsafe { opened(data) }.take();
    CURRENT.with_borrow_mut(|(_, ttl_ms)| *ttl_ms = None);
    handle(|host| {
        if let Some(session) = opened.and_then(|opened| opened.session) {
            host.close_session(session, has_script_ended());
        }
        Ok(true)
    })
}

unsafe extern "C" fn read(data: Data, id: Text, value: *mut Text, ttl: Seconds) -> c_int {
    // SAFETY: the session is open, the id a live string.
    let (opened, id) = unsafe { (opened(data).get_or_insert_default(), bytes_of(id)) };
    let read_only = reads_and_closes() && !opened.is_paired;
    let strict = ini::is_on(c"session.use_strict_mode");
    let status = handle(|host| {
        opened.was_ended = false;
        let session = opened.of(host, id)?;
        let is_new = NEW_ID.take() == Some(xxh3_128(id));
        CONTINUES.set(is_new && HAD_DATA.get());
        let ttl_ms = lifetime(ttl);
        let opening = Opening { ttl_ms, read_only, renews: read_renews(), is_new, strict };
        host.run_session(async |calls| session.open(calls, opening).await)??;
        let (previous, _) = CURRENT.replace((id.to_vec(), Some(ttl_ms)));
        let regenerates = is_regenerating();
        HAS_ENDED_SESSIONS.set(HAS_ENDED_SESSIONS.get() && regenerates);
        if regenerates {
            host.copy_session_user(in_namespace(&previous), in_namespace(id), ttl_ms)?;
        } else if !is_new && host.renew_session_user(in_namespace(id), ttl_ms) {
            host.run_session(async |calls| session.discard(calls).await)??;
            opened.was_ended = true;
            // With the lock, no request from before the end has the session open any more.
            // A pair removes the mark itself, once its other store is empty.
            if !read_only && !opened.is_paired {
                host.clear_session_user(in_namespace(id));
            }
        }
        Ok(true)
    });
    if status == ffi::SUCCESS {
        let text = opened.session.as_ref().map(Session::data).unwrap_or_default();
        HAD_DATA.set(!text.is_empty());
        // SAFETY: PHP passes a valid out pointer and takes ownership of the string.
        unsafe { *value = ZendStr::new(text, false).into_raw() };
    }
    status
}

/// PHP calls it as `write` if the data has changed, and otherwise as `update_timestamp`.
unsafe extern "C" fn write<const HAS_CHANGED: bool>(data: Data, id: Text, value: Text, ttl: Seconds) -> c_int {
    // SAFETY: as in `read`.
    let (opened, id, value) = unsafe { (opened(data).get_or_insert_default(), bytes_of(id), bytes_of(value)) };
    handle(|host| {
        // PHP closes the session next. A handler that wraps this one may do more under the lock.
        let is_last = !is_wrapped() && !opened.is_paired;
        #[cfg(feature = "testing")]
        let is_last = is_last && !kv_node::fault_injection::may_keep_lock();
        let session = opened.of(host, id)?;
        if HAS_CHANGED {
            NEW_ID.set(None);
        }
        let ttl_ms = lifetime(ttl);
        if host.renew_session_user(in_namespace(id), ttl_ms) {
            return Ok(true);
        }
        host.run_session(async |calls| {
            if !HAS_CHANGED {
                return session.renew(calls, value, ttl_ms).await;
            }
            session.write(calls, value, ttl_ms, is_last).await?;
            if CONTINUES.take() {
                // A second access marks the session as in use for eviction, as it was before.
                session.exists(calls, Some(ttl_ms)).await?;
            }
            Ok(())
        })??;
        Ok(true)
    })
}

unsafe extern "C" fn destroy(data: Data, id: Text) -> c_int {
    // SAFETY: as in `read`.
    let (opened, id) = unsafe { (opened(data), bytes_of(id)) };
    handle(|host| {
        let mut other = Session::new(ini::namespace(), id)?;
        let open = opened.as_mut().and_then(|it| it.session.as_mut()).filter(|it| it.has_id(id));
        let session = open.unwrap_or(&mut other);
        host.run_session(async |calls| session.destroy(calls).await)??;
        if !is_regenerating() {
            host.clear_session_user(in_namespace(id));
        }
        Ok(true)
    })
}

/// Does nothing, because sessions expire.
unsafe extern "C" fn gc(_data: Data, _ttl: Seconds, deleted: *mut ffi::Long) -> ffi::Long {
    // SAFETY: PHP passes a valid out pointer.
    unsafe { *deleted = 0 };
    0
}

unsafe extern "C" fn create_sid(data: Data) -> Text {
    // SAFETY: `register` has stored PHP's function, which has this type and gives a string or NULL.
    unsafe {
        let create: unsafe extern "C" fn(Data) -> Text = std::mem::transmute(CREATE_ID.load(Ordering::Acquire));
        let id = create(data);
        NEW_ID.set((!id.is_null()).then(|| xxh3_128(bytes_of(id))));
        id
    }
}

/// Whether a session with this id exists (`session.use_strict_mode`). If the lookup fails or is inconclusive, the
/// visitor keeps the id. PHP also checks a new id for collisions here, and then expects a failure.
unsafe extern "C" fn validate_sid(data: Data, id: Text) -> c_int {
    const LIFETIME: &CStr = c"session.gc_maxlifetime";
    // SAFETY: as in `read`. The session extension is the caller, so its setting exists.
    let (id, ttl) = unsafe { (bytes_of(id), ffi::zend_ini_long(LIFETIME.as_ptr(), LIFETIME.count_bytes(), 0)) };
    handle(|host| {
        let Ok(session) = Session::new(ini::namespace(), id) else { return Ok(false) };
        if NEW_ID.get() == Some(xxh3_128(id)) {
            return Ok(false);
        }
        // SAFETY: `data` points to NULL or to this handler's pointer, which has no other user during the call.
        let opened = unsafe { opened(data) }.as_deref_mut();
        let reads_next = call_of(b"session_start").is_some() && !reads_and_closes();
        let exists = host.run_session(async |calls| match opened {
            Some(OpenSession { session: open @ None, .. }) if reads_next => {
                open.insert(session).check_id(calls, lifetime(ttl)).await
            }
            _ => session.exists(calls, read_renews().then(|| lifetime(ttl))).await,
        });
        Ok(exists != Ok(Ok(Some(false))))
    })
}
