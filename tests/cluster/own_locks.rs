//! A thread takes locks without its node, by asking witnesses. See `docs/design/direct.md`.

use std::time::Duration;

use support::cluster::Cluster;
use support::{PATIENCE, poll, retry_after_stalls, signal};

/// Each gives `true` if it has taken and released the lock of `$key`.
const LOCK: &str = "$token = ephpm_kv_lock($key, 5); $done = $token && ephpm_kv_unlock($key, $token);";
const SESSION: &str = "use_sessions(); session_id($key); $done = session_start() && ($_SESSION['n'] = mt_rand(1, 1 << 30)) && session_write_close();";

#[test]
fn a_paused_witness_refuses_no_lock_and_no_session() {
    // One of the other two hosts is the witness.
    for (paused, code) in [(1, LOCK), (2, LOCK), (1, SESSION), (2, SESSION)] {
        pause_a_witness(3, "host0", paused, code);
    }
}

#[test]
fn a_paused_second_witness_refuses_no_lock_and_no_session() {
    pause_a_witness(5, "host0", 2, LOCK);
    pause_a_witness(5, "host4", 1, SESSION);
}

/// Runs `code` on the first host, for a key of `owner`.
fn pause_a_witness(hosts: usize, owner: &str, paused: usize, code: &str) {
    // The timeouts must end before the paused host leaves the view, so a stall can use them up.
    retry_after_stalls(&format!("host{paused} is paused: {code}"), || try_to_pause(hosts, owner, paused, code));
}

fn try_to_pause(hosts: usize, owner: &str, paused: usize, code: &str) -> Result<(), String> {
    let mut cluster = Cluster::with(hosts, |spec| {
        spec.ini.extend([("runtime".into(), "process".into()), ("timeout_ms".into(), "500".into())]);
    });
    let host = &mut cluster.hosts[0];
    let key = (0..).map(|at| format!("own{at}")).find(|key| host.owner(key) == owner).expect("a key");
    host.run(&format!("ephpm_kv_set('session:{{{key}}}', 'n|i:0;', 600);"));
    let repeat = |times: u32| {
        format!(
            "$key = '{key}'; for ($i = 0; $i < {times}; $i++) {{ {code} echo $done && !ephpm_kv_degraded() ? '' : 'refused '; }}"
        )
    };
    let node = host.eval("ephpm_kv_info()['node_pid']").parse().expect("a process");
    poll("a lock without this host's node", PATIENCE, || {
        host.run(&repeat(20));
        signal(node, libc::SIGSTOP);
        let printed = host.run(&repeat(1));
        signal(node, libc::SIGCONT);
        if printed.is_empty() {
            return Ok(());
        }
        // After a timeout, writes go through the node for a while.
        std::thread::sleep(Duration::from_secs(4));
        Err(printed)
    });
    cluster.hosts[paused].stop();
    poll("locks until the paused host has left the view", PATIENCE, || {
        let members = cluster.hosts[0].info().members;
        match cluster.hosts[0].run(&repeat(5)) {
            printed if !printed.is_empty() => Ok(Err(printed)),
            _ if members == hosts as u64 - 1 => Ok(Ok(())),
            _ => Err(format!("{members} members")),
        }
    })
}
