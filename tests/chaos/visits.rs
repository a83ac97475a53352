//! The requests of visitors, as `tests/php/visitors.php` logs them.

use support::host::unescape;

/// What `session_start()` gave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A new session for a visitor without an id.
    Login,
    /// The visitor's session.
    Known,
    /// Another id, or a session without the login.
    LoggedOut,
    /// `false`.
    Failed,
}

/// One request. Times are monotonic nanoseconds.
#[derive(Clone, Debug)]
pub struct Visit {
    /// Number of the visitor.
    pub visitor: usize,
    /// Number of the host that served it.
    pub host: usize,
    /// Its unique name, which it writes to the session.
    pub name: String,
    /// Before `session_start()`.
    pub start: u64,
    /// After `session_start()`.
    pub opened: u64,
    /// After `session_write_close()`; `None`: it was killed, or had no session.
    pub closed: Option<u64>,
    /// What `session_start()` gave.
    pub outcome: Outcome,
    /// Name of the request whose write it read.
    pub read: String,
    /// Number of writes in the version that it read. Its own version has one more.
    pub writes: u64,
    /// Whether opening or closing was degraded.
    pub degraded: bool,
    /// The session's owner by this host's table.
    pub owner: String,
    /// PHP's warnings.
    pub warnings: String,
}

/// The requests in one process's log.
pub fn parse(host: usize, log: &str) -> Vec<Visit> {
    let mut visits: Vec<Visit> = Vec::new();
    // A kill may cut the last line short.
    for line in log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        let number = |text: &str| text.parse::<u64>().expect(line);
        match line.split('\t').collect::<Vec<_>>()[..] {
            ["O", visitor, name, start, opened, outcome, read, writes, degraded, owner, warnings] => {
                visits.push(Visit {
                    visitor: number(visitor) as usize,
                    host,
                    name: name.to_owned(),
                    start: number(start),
                    opened: number(opened),
                    closed: None,
                    outcome: match outcome {
                        "login" => Outcome::Login,
                        "known" => Outcome::Known,
                        "out" => Outcome::LoggedOut,
                        _ => Outcome::Failed,
                    },
                    read: read.to_owned(),
                    writes: number(writes),
                    degraded: degraded == "1",
                    owner: owner.to_owned(),
                    warnings: unescape(warnings),
                })
            }
            ["C", closed, degraded, warnings] => {
                let visit = visits.last_mut().expect("an open request");
                visit.closed = Some(number(closed));
                visit.degraded |= degraded == "1";
                visit.warnings += &unescape(warnings);
            }
            _ => panic!("cannot parse a line of a visitors' log: {line}"),
        }
    }
    visits
}
