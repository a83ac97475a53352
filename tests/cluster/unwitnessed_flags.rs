//! In unwitnessed slots every call still works, and a script sees the flag of those that may repeat a lost write.

use std::time::Instant;

use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::segment::unwitnessed::REMEMBERED_MS;
use support::PATIENCE;
use support::cluster::Cluster;

use crate::many_workers::connect;

/// Each is true for a new key `$k`.
const FLAGGED: [&str; 11] = [
    "ephpm_kv_lock($k, 60)",
    "ephpm_kv_lock($k, 60, holders: 2) && ephpm_kv_lock($k, 60, holders: 2)",
    // This one claims the turn, and deletes it after the grant.
    "ephpm_kv_lock($k, 0.04) && ephpm_kv_lock($k, 60, 10)",
    "ephpm_kv_setnx($k, 'a')",
    "ephpm_kv_cas($k, null, 'a')",
    "ephpm_kv_append($k, 'a') === 1",
    "ephpm_kv_incr_within($k, 1, 0, 5) === 1",
    "ephpm_kv_incr($k) === 1",
    "ephpm_kv_incr($k, kind: 'keep') === 1",
    "ephpm_kv_decr($k) === -1",
    "ephpm_kv_incr('old') && ephpm_kv_incr_multi([$k => 1, 'old' => 1])[$k] === 1",
];
const UNFLAGGED: [&str; 7] = [
    "ephpm_kv_incr($k) && ephpm_kv_incr($k) === 2",
    "ephpm_kv_lock($k, 60) && !ephpm_kv_lock($k, 60)",
    "ephpm_kv_lock($k, 60, 0, 2) && ephpm_kv_lock($k, 60, 0, 2) && !ephpm_kv_lock($k, 60, 0, 2)",
    "ephpm_kv_unlock($k, ephpm_kv_lock($k, 60))",
    "ephpm_ratelimit($k, 5, 60)['allowed']",
    "session_id($k) !== false && session_start() && ($_SESSION['n'] = 1) && session_write_close()",
    "ephpm_kv_incr(\"$k:a\", 7) && in_array([\"$k:a\" => 7], ephpm_kv_drain(\"$k:\", 0), true)",
];

#[test]
fn a_script_sees_the_flag_on_every_route() {
    let mut cluster = Cluster::new(3);
    let host = &mut cluster.hosts[0];
    let all =
        Request::Unwitnessed { slots: vec![SlotRange { first: 0, count: 16_384 }], left_ms: REMEMBERED_MS as u32 };
    assert_eq!(connect(&host.spec).unwrap().call(&all, Instant::now() + PATIENCE), Ok(Response::Done));
    let cases = FLAGGED.map(|code| (code, "unwitnessed")).into_iter().chain(UNFLAGGED.map(|code| (code, "")));
    for (case, (code, reason)) in cases.enumerate() {
        for owner in ["host0", "host1"] {
            // A new process calls through its node at first, and then directly.
            let printed = host.run_in_child(&format!(
                "use_sessions(); for ($i = 0, $seen = []; count($seen) < 12; $i++) {{
                    if (ephpm_kv_owner($k = \"case{case}-$i\") === '{owner}') {{
                        $seen[] = ({code}) ? explode(':', ephpm_kv_degraded_reason())[0] : 'failed';
                    }}
                }}
                echo implode(',', array_unique($seen));"
            ));
            assert_eq!(printed, reason, "at {owner}: {code}");
        }
    }
}
