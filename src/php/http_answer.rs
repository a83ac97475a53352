//! What the request limits add to a response.

use std::fmt::Arguments;
use std::ptr;

use ext_php_rs::ffi::{
    ext_php_rs_sapi_globals, php_output_write, sapi_header_line, sapi_header_op,
    sapi_header_op_enum_SAPI_HEADER_DELETE_ALL as DELETE_ALL, sapi_header_op_enum_SAPI_HEADER_REPLACE as REPLACE,
    sapi_header_op_enum_SAPI_HEADER_SET_STATUS as SET_STATUS,
};
use kv_request_limits::fields::retry_after;
use kv_request_limits::settings::RequestLimitSettings;

use super::text::StackText;
use super::value::{Fields, PhpValue, fields};
use crate::bridge::{Decider, Verdict};

/// The headers of every refusal.
const REFUSAL_FIELDS: [&[u8]; 2] = [b"Content-Type: text/plain; charset=utf-8", b"Cache-Control: no-store"];

/// The status and headers for the client. They are on the stack, because PHP may `longjmp` while it sends them.
#[derive(Default)]
pub struct HttpAnswer {
    /// The status of a refusal.
    pub refused: Option<u16>,
    /// See [`Verdict::ticket`].
    pub ticket: Option<u64>,
    fields: [Option<StackText<160>>; 3],
    body: &'static str,
}

fn refusal_body(decider: &Decider) -> &'static str {
    match decider {
        Decider::Rule(_) => "Too many requests. Please try again later.\n",
        Decider::Concurrency => "Too many requests at the same time. Please try again later.\n",
        Decider::WorkerTime => "Your requests have taken too much time. Please try again later.\n",
        Decider::Ban => "You are blocked for a while. Please try again later.\n",
        Decider::NoOwner => "The server cannot check your limit. Please try again later.\n",
    }
}

impl HttpAnswer {
    /// The answer to a verdict.
    pub fn of(settings: &RequestLimitSettings, verdict: &Verdict) -> Self {
        let mut answer = Self { ticket: verdict.ticket, ..Self::default() };
        let shown = verdict.decided.as_ref().filter(|(_, it)| settings.headers || !it.allowed);
        let Some((decider, decision)) = shown else { return answer };
        let keep = |line: Arguments<'_>| Some(StackText::new(line));
        if let Decider::Rule(limit) = decider {
            [answer.fields[0], answer.fields[1]] = limit.fields(decision, keep);
        }
        if !decision.allowed {
            answer.fields[2] = retry_after(decision, keep);
            answer.refused = Some(settings.status);
            answer.body = refusal_body(decider);
        }
        answer
    }

    /// Puts it into PHP's own response.
    pub fn send(&self) {
        // A warning about the request itself may have sent the headers already.
        // SAFETY: PHP's globals of this thread exist while PHP calls us.
        if !super::ffi::is_set(unsafe { (*ext_php_rs_sapi_globals()).headers_sent }) {
            self.set_headers();
        }
        if self.refused.is_some() {
            // SAFETY: PHP copies the text, or sends it at once.
            unsafe { php_output_write(self.body.as_ptr().cast(), self.body.len()) };
        }
    }

    fn set_headers(&self) {
        if let Some(status) = self.refused {
            // SAFETY: the first takes no argument, the second a number in the place of a pointer.
            unsafe {
                sapi_header_op(DELETE_ALL, ptr::null_mut());
                sapi_header_op(SET_STATUS, ptr::without_provenance_mut(status.into()));
            }
        }
        for line in self.lines() {
            // SAFETY: all-zero is a valid value. The fields after these two differ between PHP versions.
            let mut field: sapi_header_line = unsafe { std::mem::zeroed() };
            field.line = line.as_ptr().cast();
            field.line_len = line.len();
            // SAFETY: PHP copies the line.
            unsafe { sapi_header_op(REPLACE, (&raw mut field).cast()) };
        }
    }

    /// The headers, each as `Name: value`.
    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let of_refusal = REFUSAL_FIELDS.into_iter().filter(|_| self.refused.is_some());
        of_refusal.chain(self.fields.iter().flatten().map(StackText::as_bytes))
    }

    /// The result of `ephpm_ratelimit_request()`.
    pub fn as_fields(&self) -> Fields {
        let headers = self.lines().filter_map(|line| {
            let (name, value) = str::from_utf8(line).ok()?.split_once(": ")?;
            Some((name.into(), value.into()))
        });
        let ticket = self.ticket.map(|ticket| ("ticket", ticket.into()));
        fields! { status: self.refused, headers: PhpValue::Table(headers.collect()), body: self.body, ..ticket }
    }
}
