//! Estimates delays from the kernel's run queue. It shows a peak before any reply is late.

use std::fs::read_to_string;
use std::time::Duration;

/// The kernel runs a busy thread for about so long.
const SLICE: Duration = Duration::from_millis(2);

/// How long a thread of this machine waits for a processor at the moment. `None`: the system does not tell.
pub fn wait() -> Option<Duration> {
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
