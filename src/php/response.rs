//! Finds the response that the client of PHP's own request got. A script can set another status after PHP has sent one.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::OnceLock;

use ext_php_rs::ffi::{ext_php_rs_sapi_globals, ext_php_rs_sapi_module, sapi_header_struct, sapi_headers_struct};
use kv_request_limits::statuses::Response;

type Sender = unsafe extern "C" fn(*mut sapi_headers_struct) -> c_int;

/// Tells PHP to send the headers one by one, as it does for a SAPI without a [`Sender`].
const SAPI_HEADER_DO_SEND: c_int = 2;

/// The SAPI's own function.
static SENDER: OnceLock<Option<Sender>> = OnceLock::new();

thread_local! {
    static SENT: Cell<Option<Response>> = const { Cell::new(None) };
}

/// Call it at the start of a request whose response matters.
pub fn watch() {
    SENT.set(None);
    // SAFETY: the SAPI's module lives as long as the process. The field is one pointer, so a concurrent thread reads
    // either value, and the old one is saved before the new one can be called. A SAPI that restarts resets it.
    unsafe {
        let sapi = ext_php_rs_sapi_module();
        SENDER.get_or_init(|| (*sapi).send_headers);
        (*sapi).send_headers = Some(send_headers);
    }
}

/// The response that PHP has sent, or else the one that it is about to send.
pub fn sent() -> Response {
    SENT.take().unwrap_or_else(current)
}

unsafe extern "C" fn send_headers(headers: *mut sapi_headers_struct) -> c_int {
    SENT.set(Some(current()));
    // SAFETY: the argument comes from PHP.
    SENDER.get().copied().flatten().map_or(SAPI_HEADER_DO_SEND, |send| unsafe { send(headers) })
}

fn current() -> Response {
    // SAFETY: PHP's globals of this thread exist while PHP calls us. It frees the headers after the modules' shutdown.
    let globals = unsafe { &*ext_php_rs_sapi_globals() };
    let response = &globals.sapi_headers;
    let values = |name: &'static [u8]| {
        response.headers.iter::<sapi_header_struct>().filter_map(move |field| {
            // SAFETY: a listed header has a line of this length.
            let line = unsafe { std::slice::from_raw_parts(field.header.cast::<u8>(), field.header_len) };
            Some(line.split_at_checked(name.len()).filter(|(head, _)| head.eq_ignore_ascii_case(name))?.1)
        })
    };
    let number = |text: &[u8]| str::from_utf8(text.trim_ascii().get(..3)?).ok()?.parse().ok();
    let code = u16::try_from(response.http_response_code).ok().filter(|code| *code != 0).unwrap_or(200);
    // SAFETY: it is NULL or a C string.
    let line = unsafe { super::ffi::c_bytes(response.http_status_line) };
    let of_line = line.and_then(|line| number(line.splitn(2, |byte| *byte == b' ').nth(1)?));
    // `header('HTTP/1.1 401')` and `header('Status: 401')` can win over PHP's own number.
    let named = match super::sapi_name() {
        "fpm-fcgi" | "cgi-fcgi" => of_line.filter(|_| code != 200).or_else(|| values(b"status:").find_map(number)),
        "cli-server" => of_line,
        _ => None,
    };
    // Apache hides the header `Authorization` from a request's variables.
    let is_anonymous = globals.request_info.auth_user.is_null() && globals.request_info.auth_digest.is_null();
    Response::new(named.unwrap_or(code), values(b"www-authenticate:").filter(|_| is_anonymous))
}
