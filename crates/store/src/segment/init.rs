//! Whether process 1 reaps orphans. In a container it may be `sleep infinity`, and every node would end as a zombie.

use std::fs::read_to_string;

use super::holder::stat;

/// Programs that only keep a container running.
const IDLERS: [&str; 3] = ["sleep", "tail", "cat"];

/// Whether process 1 is known to reap nothing, or has a zombie of this extension now. `false` without `/proc`.
///
/// It may be about to reap that zombie, so a wrong `true` must do no harm.
pub fn leaves_zombies() -> bool {
    let name = |process: u32| read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    let is_our_zombie = |child| name(child).starts_with("ephpm_kv") && matches!(stat(child), Ok((b'Z', _)));
    let children = read_to_string("/proc/1/task/1/children").unwrap_or_default();
    IDLERS.contains(&name(1).trim_end()) || children.split(' ').flat_map(str::parse).any(is_our_zombie)
}
