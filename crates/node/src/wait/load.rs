//! Measures the load: the delays of replies and threads, and the kernel's run queue, which shows a peak before any reply
//! is late.

use std::fs::read_to_string;
use std::sync::OnceLock;
use std::time::Duration;

use kv_net::wire::message::Call;
use kv_store::clock::Clock;
use kv_store::segment::stdio;
use kv_store::store::Store;

/// The kernel runs a busy thread for about so long.
const SLICE: Duration = Duration::from_millis(2);

/// Records that a call has missed a deadline, and that its thread has noticed it so `late`.
pub fn note_late(store: &Store, late: Duration) {
    // A simulated host does not run on this machine's processors.
    let queued = matches!(store.clock(), Clock::System).then(queue_wait).flatten();
    store.annex().delays.note(late.max(queued.unwrap_or_default()), store.now_ms());
}

/// Records how long an owner took to answer `calls`. The time of a conditional call says nothing about the load: it may
/// have waited for a third host that is dead.
pub fn note_reply(store: &Store, calls: &[Call], latency: Duration) {
    store.metrics().remote(latency.as_micros() as u64);
    if !calls.iter().any(|call| call.op.is_conditional()) {
        store.annex().delays.note(latency, store.now_ms());
    }
}

/// The processors that this process may use.
pub fn processors() -> usize {
    static COUNT: OnceLock<usize> = OnceLock::new();
    *COUNT.get_or_init(|| {
        let _stdio = stdio::reserve();
        std::thread::available_parallelism().map_or(1, usize::from)
    })
}

/// How long a thread of this machine waits for a processor at the moment. `None`: the system does not tell.
fn queue_wait() -> Option<Duration> {
    // The queue is that of the whole machine, so a container's CPU limit must not count.
    let online = read_to_string("/sys/devices/system/cpu/online").ok()?;
    wait_of(&read_to_string("/proc/loadavg").ok()?, &online)
}

fn wait_of(loadavg: &str, online: &str) -> Option<Duration> {
    let (runnable, _) = loadavg.split_whitespace().nth(3)?.split_once('/')?;
    let last_processor: u16 = online.trim().rsplit(['-', ',']).next()?.parse().ok()?;
    let per_processor = runnable.parse::<u32>().ok()? / (u32::from(last_processor) + 1);
    Some(SLICE * per_processor.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_grows_with_the_threads_for_each_processor() {
        let loadavg = "11.17 12.98 11.84 94/328 8104\n";
        let waits = ["0\n", "0-1\n", "0-31,32-63\n"].map(|online| wait_of(loadavg, online));
        assert_eq!(waits, [186, 92, 0].map(|ms| Some(Duration::from_millis(ms))));
        assert_eq!(wait_of("", "0-1"), None);
    }
}
