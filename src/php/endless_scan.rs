//! Notices a script that feeds the last cursor of a scan back again and again.
//!
//! A scan from the integer 0 ends with the integer 0. A loop that waits for `"0"` misses that end, and begins anew.
//! A correct script that scans repeatedly makes the same calls, and its error handler may throw for a warning.
//! So only a script that spins gets a warning. Any other gets a line in the log, and later.
//! `php/src/Polyfill/EndlessScan.php` has the same rules.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kv_node::inspect::Found;
use kv_store::record::Key;
use xxhash_rust::xxh3::xxh3_64;

use super::handler::emit;
use super::log;
use super::text::Shown;

/// A *spin* is a scan that begins without a pause, and ends with the same keys as the one before.
const SPINS_TO_WARN: u32 = 100;
const PAUSE: Duration = Duration::from_millis(1);
const SCANS_TO_LOG: u32 = 1_000;

/// The scans of one pattern in a row.
#[derive(Clone, Copy, Default)]
struct Series {
    pattern_hash: u64,
    last_page_hash: u64,
    /// When the latest scan ended; `None` while one runs.
    ended: Option<Instant>,
    began_at_once: bool,
    scans: u32,
    spins: u32,
}

thread_local! {
    static SERIES: Cell<Series> = Cell::default();
}

/// How to tell the script's author.
pub enum Report {
    Warning,
    LogLine,
}

/// Notes a call with an integer cursor.
pub fn page_begins(pattern: &[u8]) {
    let mut series = SERIES.get();
    let pattern_hash = xxh3_64(pattern);
    if series.pattern_hash != pattern_hash {
        series = Series { pattern_hash, ..Series::default() };
    }
    if let Some(ended) = series.ended.take() {
        series.began_at_once = ended.elapsed() < PAUSE;
    }
    SERIES.set(series);
}

/// Notes that the call returns the cursor 0. A series gets at most one report of each sort, and none after the warning.
pub fn scan_ends(last_page: &[Found]) -> Option<Report> {
    let series = SERIES.get();
    if series.spins == SPINS_TO_WARN {
        return None;
    }
    let last_page_hash = last_page.iter().fold(0, |all, found| all ^ xxh3_64(&found.name));
    // A busy machine pauses a spinning script too, so a pause takes back only one spin.
    let is_spin = series.began_at_once && last_page_hash == series.last_page_hash;
    let spins = if is_spin { series.spins + 1 } else { series.spins.saturating_sub(1) };
    let scans = series.scans.saturating_add(1);
    SERIES.set(Series { last_page_hash, ended: Some(Instant::now()), scans, spins, ..series });
    match (spins, scans) {
        (SPINS_TO_WARN, _) => Some(Report::Warning),
        (_, SCANS_TO_LOG) => Some(Report::LogLine),
        _ => None,
    }
}

/// Forgets the scans of a request.
pub fn request_end() {
    SERIES.take();
}

impl Report {
    /// This may run a script's error handler.
    #[cold]
    pub fn tell(self, pattern: Key<'_>) {
        let warning = format!(
            "a finished scan begins again and again: it ends with the integer 0. If the loop waits for \"0\", begin it with \"0\" (pattern \"{}\")",
            Shown(&super::host().redact(pattern))
        );
        match self {
            Self::Warning => emit(warning),
            Self::LogLine => log(libc::LOG_WARNING, warning),
        }
    }
}
