//! Runs a script's signal handlers within a wait.

use std::cell::Cell;

use ext_php_rs::zend::{Function, bailout, try_catch};

thread_local! {
    /// A handler has had a fatal error, which must end the script once the wait has been cleaned up.
    static HAS_BAILED_OUT: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether the script goes on: no handler has thrown, exited or failed. Call it only within [`with_handlers`].
pub fn run_handlers() -> bool {
    let dispatch = || _ = Function::try_from_function("pcntl_signal_dispatch").map(|it| it.try_call(Vec::new()));
    HAS_BAILED_OUT.set(try_catch(dispatch).is_err());
    !HAS_BAILED_OUT.get() && !super::ffi::exception_pending()
}

/// Runs a `wait` in which handlers may run. After a fatal error in one it does not return.
pub fn with_handlers<T>(wait: impl FnOnce() -> T) -> T {
    let result = wait();
    if HAS_BAILED_OUT.take() {
        drop(result);
        // SAFETY: it goes on with the bailout that was caught. The callers have nothing left to drop.
        unsafe { bailout() }
    }
    result
}
