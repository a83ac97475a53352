//! Collects what went wrong, so that one long run shows all of it.

/// Prints each violation at once, and all of them again when it is dropped, also by a panic.
#[derive(Default)]
pub struct Violations {
    /// What happens to the site now. It begins each line.
    pub event: String,
    lines: Vec<String>,
}

impl Violations {
    /// Records a violation.
    pub fn add(&mut self, what: &str) {
        let line = format!("{}: {what}", self.event);
        println!("violation: {line}");
        self.lines.push(line);
    }

    /// Records one violation for all the `cases`, if there are any.
    pub fn add_all(&mut self, what: &str, cases: impl IntoIterator<Item = impl std::fmt::Debug>) {
        let mut cases = cases.into_iter();
        if let Some(first) = cases.next() {
            self.add(&format!("{what}: {}, such as {first:?}", 1 + cases.count()));
        }
    }

    /// Fails the test if there was a violation.
    pub fn assert_none(self) {
        assert!(self.lines.is_empty(), "{} violations", self.lines.len());
    }
}

impl Drop for Violations {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("All violations up to {}:\n{}", self.event, self.lines.join("\n"));
        }
    }
}
