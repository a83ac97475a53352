//! Notices that PHP has exceeded `memory_limit` within the running function.
//!
//! Some builds of PHP leave the function by `longjmp` at that limit. Others raise the error when it returns, and kill
//! the process if it allocates much more until then.

use std::sync::atomic::{AtomicBool, Ordering};

use ext_php_rs::ffi::{ext_php_rs_executor_globals, ext_php_rs_process_globals};

unsafe extern "C" {
    fn zend_memory_usage(real_usage: bool) -> usize;
}

/// Whether the fatal error waits for this function's return. Stop building the result then: the script never gets it.
pub fn is_exceeded() -> bool {
    // SAFETY: the globals of this thread exist while PHP calls us. `vm_interrupt` is an atomic boolean in C.
    unsafe {
        let is_interrupted = AtomicBool::from_ptr((&raw mut (*ext_php_rs_executor_globals()).vm_interrupt).cast());
        is_interrupted.load(Ordering::Relaxed)
            && usize::try_from((*ext_php_rs_process_globals()).memory_limit)
                .is_ok_and(|limit| zend_memory_usage(true) > limit)
    }
}

/// The `items`, until [`is_exceeded`].
pub fn bounded<T>(items: &[T]) -> impl Iterator<Item = &T> {
    items.iter().take_while(|_| !is_exceeded())
}
