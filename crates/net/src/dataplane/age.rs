//! Measures how long the frames of a connection were delayed.
//!
//! TCP buffers data during a partition. So a call, or a copy with its remaining TTL, may arrive seconds after it was
//! sent. To detect this, each side sends its clock between the frames. The clocks of two hosts are unrelated, but their
//! offset is stable: any excess over the usual offset is delay. The receiver shortens remaining times by the delay. It
//! refuses a call that is too old, because the caller has already timed out.

use std::time::Duration;

use bytes::BytesMut;

use crate::wire::Frame;
use crate::wire::frame::{encode_time, time_of};
use crate::wire::message::Request;

/// Least interval between two clock frames, in milliseconds. Frames within it share the clock frame's age.
const EVERY_MS: u64 = 10;

/// A delay that persists for this many milliseconds becomes the usual offset: a clock has drifted, or has stopped.
const ALWAYS_LATE_MS: u64 = 5_000;

/// Longest accepted delay of replication and hinted handoff. After this time the sender starts again. An older change
/// may belong to an incarnation that has since ended without a trace.
pub const CHANGE_AGE_MAX: Duration = Duration::from_secs(1);

/// Writes this side's clock frames.
#[derive(Debug, Default)]
pub struct ClockSender {
    last_ms: Option<u64>,
}

impl ClockSender {
    /// Writes a clock frame if one is due. Call it before each frame. `now_ms` must include time in suspend.
    pub fn stamp(&mut self, now_ms: u64, out: &mut BytesMut) {
        if self.last_ms.is_none_or(|last_ms| now_ms.saturating_sub(last_ms) >= EVERY_MS) {
            self.last_ms = Some(now_ms);
            encode_time(now_ms as u32, out);
        }
    }
}

/// Estimates the delay of incoming frames on one connection.
#[derive(Debug, Default)]
pub struct DelayEstimator {
    state: Option<ClockOffset>,
}

#[derive(Debug)]
struct ClockOffset {
    /// The first measured offset: the local clock minus the peer's. The other offsets are relative to it.
    base: u32,
    /// The offset without delay.
    usual: i64,
    heard_ms: u64,
    late_ms: u64,
    /// Start of the current observation period. `least` is the smallest offset in that period.
    since_ms: u64,
    least: i64,
}

impl DelayEstimator {
    /// If `frame` is a clock frame, records it and returns `true`.
    pub fn take(&mut self, frame: &Frame, now_ms: u64) -> bool {
        let Some(sent) = time_of(frame) else { return false };
        let offset = (now_ms as u32).wrapping_sub(sent);
        let state = self.state.get_or_insert(ClockOffset {
            base: offset,
            usual: 0,
            heard_ms: now_ms,
            late_ms: 0,
            since_ms: now_ms,
            least: 0,
        });
        let offset = i64::from(offset.wrapping_sub(state.base) as i32);
        if now_ms.saturating_sub(state.since_ms) >= ALWAYS_LATE_MS {
            state.usual = state.usual.max(state.least);
            (state.since_ms, state.least) = (now_ms, offset);
        }
        state.least = state.least.min(offset);
        state.usual = state.usual.min(offset);
        (state.heard_ms, state.late_ms) = (now_ms, (offset - state.usual) as u64);
        true
    }

    /// The delay of a frame that is read now, in milliseconds beyond the usual latency.
    pub fn late_ms(&self, now_ms: u64) -> u64 {
        self.state
            .as_ref()
            .map_or(0, |state| state.late_ms + now_ms.saturating_sub(state.heard_ms).saturating_sub(EVERY_MS))
    }

    /// The same for the response to a request from `sent_ms`. It is no older than that, even if the peer's clock has stood still.
    pub fn response_late_ms(&self, sent_ms: u64, now_ms: u64) -> u64 {
        self.late_ms(now_ms).min(now_ms.saturating_sub(sent_ms))
    }
}

/// Shortens the remaining times in `request` by its delay, `late_ms`. Returns `None` if it is too late to apply.
///
/// After `call_max` a caller has timed out and may have made further calls. Late changes are delivered another way.
pub fn aged(mut request: Request, late_ms: u64, call_max: Duration) -> Option<Request> {
    let late_max = match &request {
        // About `timeout_ms`. After that the caller writes the session locally, and the next request can follow at
        // once.
        Request::Call(call) if call.writes_session() => call_max / 4,
        Request::Call(_) | Request::Witness(..) => call_max,
        Request::CallWithin(ms, _) => Duration::from_millis((*ms).into()),
        // The age is a difference of rounded times.
        Request::Direct(direct) => Duration::from_millis(direct.within_ms.saturating_sub(2).into()),
        // It may be a delete.
        Request::Inspect(..) => CHANGE_AGE_MAX,
        Request::Replicate(_) | Request::Handoff(_) | Request::Offer(_) | Request::Seal(..) => CHANGE_AGE_MAX,
        // Its sender may have followed the cluster since.
        Request::Meet(_) => CHANGE_AGE_MAX,
        // The sender may have asked for other slots since, on a new connection. It would get no batches of those,
        // and see no gap.
        Request::Sync { wants: Some(_), .. } | Request::Compare(_) => CHANGE_AGE_MAX,
        _ => Duration::MAX,
    };
    if u128::from(late_ms) > late_max.as_millis() {
        return None;
    }
    request.shorten_ttls(late_ms);
    Some(if let Request::CallWithin(_, call) = request { Request::Call(call) } else { request })
}

#[cfg(test)]
mod tests {
    use kv_store::record::{Key, KeyBuf, Stamp};
    use kv_store::store::Op;

    use super::*;
    use crate::wire::decode_frame;
    use crate::wire::message::{Batch, Call};

    fn hear(ages: &mut DelayEstimator, sent: u64, now: u64) -> u64 {
        let mut bytes = BytesMut::new();
        ClockSender::default().stamp(sent, &mut bytes);
        let frame = decode_frame(&mut bytes, 100).unwrap().unwrap();
        assert!(ages.take(&frame, now));
        ages.late_ms(now)
    }

    #[test]
    fn delay_is_measured_at_any_clock_offset() {
        for offset in [0, 1 << 31, (1 << 32) - 3, 77_000_000_000] {
            let mut ages = DelayEstimator::default();
            assert_eq!(ages.late_ms(0), 0);
            assert_eq!(hear(&mut ages, 1_000 + offset, 500), 0);
            assert_eq!(hear(&mut ages, 1_020 + offset, 521), 1);
            assert_eq!(hear(&mut ages, 1_040 + offset, 2_540), 2_000);
            assert_eq!(hear(&mut ages, 2_900 + offset, 2_541), 141);
            assert_eq!(hear(&mut ages, 3_100 + offset, 2_601), 1, "and then all is as before");
            assert_eq!(ages.late_ms(2_701), 91, "as old as the time says that came before it, and no younger");
        }
    }

    #[test]
    fn a_response_is_no_older_than_its_request() {
        let mut ages = DelayEstimator::default();
        hear(&mut ages, 1_000, 500);
        assert_eq!(hear(&mut ages, 1_020, 30_520), 30_000, "the peer's clock has stood still");
        assert_eq!([30_515, 100].map(|sent_ms| ages.response_late_ms(sent_ms, 30_520)), [5, 30_000]);
    }

    #[test]
    fn no_delay_passes_for_drift_after_hours_of_silence() {
        let mut ages = DelayEstimator::default();
        hear(&mut ages, 1_000, 1_000);
        assert_eq!(hear(&mut ages, 21_601_000, 21_602_000), 1_000);
    }

    #[test]
    fn late_changes_are_refused_and_late_pings_are_not() {
        let call_max = Duration::from_millis(200);
        let batch = || Request::Replicate(Batch { position: 1, after: 0, applied: Vec::new(), copies: Vec::new() });
        let wants = Some(crate::wire::message::Wants::All);
        let pull = Request::Sync { cursor: 0, slots: Vec::new(), owned: true, wants };
        let results = || [batch(), pull.clone(), Request::Handoff(Vec::new()), Request::Offer(Vec::new())];
        for request in results() {
            assert!(aged(request, 1_000, call_max).is_some());
        }
        for request in results() {
            assert!(aged(request, 1_001, call_max).is_none());
        }
        assert!(aged(Request::Ping, 60_000, call_max).is_some());
    }

    #[test]
    fn a_call_may_be_as_late_as_its_sender_waits() {
        let call = Call::new(KeyBuf::new(Key { namespace: b"", name: b"k" }), Op::Del);
        let after = |late_ms| aged(Request::CallWithin(600, call.clone()), late_ms, Duration::from_millis(200));
        assert_eq!(after(600), Some(Request::Call(call.clone())));
        assert_eq!(after(601), None);
    }

    #[test]
    fn a_late_expiry_counts_from_its_call() {
        let expire = |ttl_ms| {
            let call = Call::new(KeyBuf::new(Key { namespace: b"", name: b"k" }), Op::Expire { ttl_ms: Some(ttl_ms) });
            Request::Call(Call { stamp: Stamp::at_ms(1), ..call })
        };
        let after_150_ms = |ttl_ms| aged(expire(ttl_ms), 150, Duration::from_millis(200));
        assert_eq!([1_000, 100].map(after_150_ms), [850, 1].map(|ttl_ms| Some(expire(ttl_ms))));
    }

    #[test]
    fn clocks_may_drift() {
        let mut ages = DelayEstimator::default();
        for round in 0..10_000 {
            // The receiver's clock gains a second in three hours. No connection in use is idle for longer.
            let now = round * 20_000;
            assert!(hear(&mut ages, now - now / 10_000, now) < 5);
        }
    }

    #[test]
    fn the_offset_adapts_after_a_suspend() {
        let mut ages = DelayEstimator::default();
        hear(&mut ages, 1_000, 1_000);
        for second in 0..20 {
            let late = hear(&mut ages, 2_000 + second * 1_000, 3_602_000 + second * 1_000);
            assert!(second < 6 || late == 0, "{late} ms late in second {second}");
        }
    }

    #[test]
    fn clock_frames_are_sent_at_intervals() {
        let (mut clock_sender, mut bytes) = (ClockSender::default(), BytesMut::new());
        for now in 0..100 {
            clock_sender.stamp(now, &mut bytes);
        }
        assert_eq!(bytes.len(), 10 * (13 + 4));
    }
}
