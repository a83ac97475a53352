//! Every member stores sessions longer than `small_value_max`. If memory is short, only owner and replicas do.

use support::cluster::Cluster;
use support::{PATIENCE, poll, size};

const SESSIONS: usize = 40;

/// Writes sessions on one of five hosts. Returns how many of them the last host opens while the others are paused.
fn opened_in_isolation(mut cluster: Cluster) -> usize {
    // Bypass the session handler: soon after a join it sends each write to all members itself.
    let ids = cluster.hosts[0].run(&format!(
        "for ($i = 0; $i < {SESSIONS}; $i++) {{ $ids[] = $id = md5('visitor' . $i);
         ephpm_kv_set('session:{{' . $id . '}}', 'cart|' . serialize(str_repeat('x', 3000)), 600); }} echo json_encode($ids);"
    ));
    // Each owner's batches keep their order, so these counters arrive after the sessions.
    for owner in 0..5 {
        let key = cluster.keys_owned_by(&format!("host{owner}"), "last", 1).remove(0);
        cluster.hosts[0].incr(&key, 1);
        cluster.wait_value(&key, 1);
    }
    cluster.hosts[..4].iter().for_each(|host| host.stop());
    poll("the last host is alone", PATIENCE, || {
        let members = cluster.hosts[4].info().members;
        if members == 1 { Ok(()) } else { Err(format!("{members} members")) }
    });
    let opened = cluster.hosts[4].run(&format!(
        "use_sessions(); $opened = 0; foreach ({ids} as $id) {{ session_id($id);
         $opened += (int)(@session_start(['read_and_close' => true]) && strlen($_SESSION['cart']) === 3000); }} echo ' ', $opened;"
    ));
    opened.rsplit(' ').next().and_then(|count| count.parse().ok()).expect(&opened)
}

#[test]
fn an_isolated_member_opens_every_session() {
    assert_eq!(opened_in_isolation(Cluster::new(5)), SESSIONS);
}

#[test]
fn only_replicas_keep_sessions_when_memory_is_half_full() {
    let (mib, values) = size((4, 3_750), (16, 15_000));
    let mut cluster = Cluster::with(5, |spec| _ = spec.ini.insert("memory".into(), format!("{mib}M")));
    cluster.hosts[0]
        .run(&format!("for ($i = 0; $i < {values}; $i++) ephpm_kv_set(\"fill:$i\", str_repeat('x', 500));"));
    poll("every host has the values", PATIENCE, || {
        let used: Vec<u64> = cluster.hosts.iter_mut().map(|host| host.info().memory_used).collect();
        if used.iter().all(|bytes| *bytes > (mib << 20) / 2) { Ok(()) } else { Err(format!("{used:?}")) }
    });
    let opened = opened_in_isolation(cluster);
    assert!((1..SESSIONS).contains(&opened), "{opened}");
}

/// Laravel's handler reads with `ephpm_kv_get_fresh()`, and writes with `ephpm_kv_set()`.
#[test]
fn a_host_without_a_copy_continues_the_session_that_a_framework_has_read() {
    let settings = [("copy_all_max", "2"), ("replicas", "1")];
    let mut cluster = Cluster::with(3, |spec| spec.ini.extend(settings.map(|(name, to)| (name.into(), to.into()))));
    let for_each =
        |code: &str| format!("for ($i = 0; $i < {SESSIONS}; $i++) {{ $key = \"session:{{id$i}}\"; {code} }}");
    let read = for_each("echo ephpm_kv_get_fresh($key);");
    cluster.hosts[0].run(&for_each("ephpm_kv_set($key, 'login', 600);"));
    assert_eq!(cluster.hosts[2].run(&read), "login".repeat(SESSIONS));
    cluster.hosts[2].run(&for_each("ephpm_kv_set($key, 'book', 600);"));

    cluster.hosts[..2].iter().for_each(|host| host.stop());
    cluster.hosts[2].wait_metric("ephpm_kv_members", 1.0);
    cluster.hosts[2].run(&for_each("ephpm_kv_set($key, 'pen', 600);"));
    cluster.hosts[..2].iter().for_each(|host| host.signal(libc::SIGCONT));
    cluster.wait_ready();
    cluster.wait_delivered();
    assert_eq!(cluster.hosts[0].run(&read), "pen".repeat(SESSIONS));
    cluster.quit();
}
