//! What the header has no room for. It lies behind the bytes of `ephpm_kv.memory`, from layout 9 on.
//! Zero is valid for every word, and a page takes memory only when it is used.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::hits::Hits;
use super::published::Bytes;
use super::running::Running;
use super::stamps::Jump;
use super::words::load_all;

/// Its bytes in the mapping.
pub(super) const LEN: usize = 8 << 16;

const _: () = assert!(size_of::<Appendix>() <= LEN);

/// Most rules with labels of their own.
const RULES_MAX: usize = 100;

/// Room for the clocks of 30 hosts with the longest names.
const CLOCK_OFFSETS_LEN: usize = 4_000;

/// Most lines about bans in a minute.
const BAN_LINES_MAX: u64 = 60;

/// The appendix.
#[repr(C)]
pub struct Appendix {
    /// The hits and misses of lookups and reads.
    pub hits: Hits,
    /// The throttle of the lines about bans.
    pub ban_log: BanLog,
    /// `ephpm_ratelimit_rule_requests_total`
    pub rules: RuleCounts,
    /// The requests that use a budget of worker time.
    pub running: Running,
    /// How many snapshots `ephpm_kv_save()` has requested.
    pub saves_requested: AtomicU64,
    /// How many of those requests came before the last write that has ended, also with an error.
    pub saves_ended: AtomicU64,
    /// `ephpm_kv_clock_offset_seconds`
    pub clock_offsets: ClockOffsets,
    /// The failed calls of the secondary, where sessions are kept in two stores.
    pub secondary_failures: AtomicU64,
    pub(super) jump: Jump,
}

/// The samples of the metric, as its text has them. Those that do not fit are left out.
#[repr(C)]
pub struct ClockOffsets(Bytes<CLOCK_OFFSETS_LEN>);

impl ClockOffsets {
    /// Replaces the samples with these node ids and seconds.
    pub fn set<'a>(&self, offsets: impl IntoIterator<Item = (&'a str, i64)>) {
        let mut text = String::new();
        for (node_id, seconds) in offsets {
            let line =
                format!("ephpm_kv_clock_offset_seconds{{node_id=\"{}\"}} {seconds}\n", label(node_id.as_bytes()));
            if text.len() + line.len() <= CLOCK_OFFSETS_LEN {
                text += &line;
            }
        }
        self.0.set(text.as_bytes());
    }

    /// Appends the samples to `text`.
    pub(crate) fn render(&self, text: &mut String) {
        *text += &String::from_utf8_lossy(&self.0.get());
    }
}

/// One throttle for all processes of the host.
#[repr(C)]
pub struct BanLog {
    /// The minute in the upper half, and its lines in the lower.
    lines: AtomicU64,
    unlogged: AtomicU64,
}

impl BanLog {
    /// Counts a ban at this coarse monotonic time. If it may be logged, returns how many were left out before it.
    pub fn due(&self, now_ms: u64) -> Option<u64> {
        self.lines.fetch_max((now_ms / 60_000) << 32, Relaxed);
        if self.lines.fetch_add(1, Relaxed) & 0xffff_ffff < BAN_LINES_MAX {
            return Some(self.unlogged.swap(0, Relaxed));
        }
        self.unlogged.fetch_add(1, Relaxed);
        None
    }
}

/// What a rule has made of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// It was within the rule, and was counted.
    Allowed,
    /// The rule has refused it.
    Refused,
    /// It was over a rule or an amount that is only observed.
    Observed,
}

/// The rulings of the first rules that requests have met, and those of all others together.
#[repr(C)]
pub struct RuleCounts {
    /// Of the namespace and the name; 0: the cell is free.
    hashes: [AtomicU64; RULES_MAX],
    counts: [[AtomicU64; 3]; RULES_MAX + 1],
    /// The labels, as the metric has them.
    labels: [Bytes<512>; RULES_MAX],
}

fn label(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

impl RuleCounts {
    /// Counts a ruling. `namespace` is the value of `ephpm_kv.namespace`.
    pub fn add(&self, namespace: &[u8], rule: &str, ruling: Ruling) {
        let hash = xxh3_64_with_seed(rule.as_bytes(), xxh3_64(namespace)) | 1;
        let is_own = |at: &usize| {
            let cell = &self.hashes[*at];
            if cell.load(Relaxed) == 0 && cell.compare_exchange(0, hash, Relaxed, Relaxed).is_ok() {
                let labels = format!("namespace=\"{}\",rule=\"{}\"", label(namespace), label(rule.as_bytes()));
                self.labels[*at].set(labels.as_bytes());
            }
            cell.load(Relaxed) == hash
        };
        self.counts[(0..RULES_MAX).find(is_own).unwrap_or(RULES_MAX)][ruling as usize].fetch_add(1, Relaxed);
    }

    /// Appends the samples of the metric to `text`.
    pub(crate) fn render(&self, text: &mut String) {
        for (at, counts) in self.counts.iter().enumerate() {
            let counts = load_all(counts);
            let labels =
                || self.labels.get(at).map_or_else(|| b"namespace=\"\",rule=\"other rules\"".into(), Bytes::get);
            let Some(labels) = (counts != [0; 3]).then(labels).filter(|it| !it.is_empty()) else { continue };
            let labels = String::from_utf8_lossy(&labels);
            for (decision, count) in ["allowed", "refused", "observed"].into_iter().zip(counts) {
                *text += &format!("ephpm_ratelimit_rule_requests_total{{{labels},decision=\"{decision}\"}} {count}\n");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::Segment;

    #[test]
    fn labels_and_lines_are_bounded() {
        let segment = Segment::create(4 << 20).unwrap();
        let Appendix { rules, ban_log, .. } = segment.appendix();
        (0..300).for_each(|number| rules.add(b"a\"\n\\", &(number / 2).to_string(), Ruling::Refused));
        let mut text = String::new();
        rules.render(&mut text);
        assert_eq!(text.lines().count(), 3 * 101);
        assert!(text.contains(r#"{namespace="a\"\n\\",rule="99",decision="refused"} 2"#), "{text}");
        assert!(text.contains(r#"rule="other rules",decision="refused"} 100"#), "{text}");

        assert_eq!((0..100).filter_map(|_| ban_log.due(60_000)).count(), 60);
        assert_eq!([ban_log.due(120_000), ban_log.due(120_000)], [Some(40), Some(0)]);
    }
}
