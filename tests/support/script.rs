//! Evaluates PHP on a test host.

use crate::host::Host;
use crate::sources::root;
use crate::{PATIENCE, poll};

impl Host {
    /// Loads a file of `tests/php/`.
    pub fn require(&mut self, file: &str) {
        assert_eq!(self.run(&format!("require '{}/tests/php/{file}';", root().display())), "");
    }

    /// The warnings of a PHP expression, and its value as JSON.
    pub fn eval(&mut self, code: &str) -> String {
        self.run(&format!("echo json_encode({code});"))
    }

    /// Waits until a PHP expression has this value.
    pub fn becomes(&mut self, code: &str, expected: &str) {
        poll(&format!("{}: {code} is {expected}", self.spec.name), PATIENCE, || {
            Some(self.eval(code)).filter(|found| found != expected).map_or(Ok(()), Err)
        });
    }
}
