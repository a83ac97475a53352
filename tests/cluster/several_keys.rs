//! `ephpm_kv_mget()`, `ephpm_kv_mset()` and the integer cursor of `ephpm_kv_scan()` over several owners.

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::Host;
use support::{PATIENCE, assert_in_time, poll};

const SET: &str = "[ephpm_kv_mset($GLOBALS['values'], 600), ephpm_kv_degraded()]";
const GET: &str =
    "[ephpm_kv_mget(array_keys($GLOBALS['values'])) === array_values($GLOBALS['values']), ephpm_kv_degraded()]";

/// Gives each host the same `$values`, which differ from key to key.
fn prepare(cluster: &mut Cluster, keys: u32, bytes: u32) {
    for host in &mut cluster.hosts {
        host.run(&format!(
            "global $values; $values = []; for ($i = 0; $i < {keys}; $i++) $values[\"key:$i\"] = str_pad('', {bytes}, \"$i,\");"
        ));
    }
}

/// Calls go through the node for a while after a change of owners, so this repeats `code` until it takes few messages.
fn takes_messages(host: &mut Host, code: &str, most: f64) {
    poll(&format!("{code} in 2 to {most} messages"), PATIENCE, || {
        let before = host.metric("ephpm_kv_remote_seconds_count");
        assert_eq!(host.eval(code), "[true,false]");
        let sent = host.metric("ephpm_kv_remote_seconds_count") - before;
        if (2.0..=most).contains(&sent) {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(300));
        Err(sent.to_string())
    });
}

#[test]
fn each_owner_gets_one_message_up_to_its_size() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("memory".into(), "64M".into()));
    // The last three exceed the calls or the bytes of one message.
    for (keys, bytes, most) in
        [(300, 20, 2.0), (30, 20_000, 2.0), (4_500, 20, 4.0), (60, 50_000, 7.0), (9, 1 << 20, 9.0)]
    {
        prepare(&mut cluster, keys, bytes);
        takes_messages(&mut cluster.hosts[0], SET, most);
        assert_eq!(cluster.hosts[0].eval(GET), "[true,false]", "a host reads its own writes");
        // Under a lock, reads go to the owners.
        assert_eq!(cluster.hosts[1].eval(&format!("ephpm_kv_lock('reader:{keys}', 60) !== false")), "true");
        takes_messages(&mut cluster.hosts[1], GET, most);
        cluster.hosts[2].becomes(GET, "[true,false]");
    }
}

#[test]
fn large_values_that_a_host_reads_often_need_no_message() {
    let mut cluster = Cluster::with(4, |spec| _ = spec.ini.insert("replicas".into(), "1".into()));
    for bytes in [20_000, 20_001] {
        prepare(&mut cluster, 30, bytes);
        takes_messages(&mut cluster.hosts[0], SET, 3.0);
        let host = &mut cluster.hosts[1];
        let first = host.metric("ephpm_kv_remote_seconds_count");
        poll("reads without a message", PATIENCE, || {
            let before = host.metric("ephpm_kv_remote_seconds_count");
            let read = host.eval(GET);
            if read == "[true,false]" && host.metric("ephpm_kv_remote_seconds_count") == before {
                Ok(())
            } else {
                Err(read)
            }
        });
        assert!(host.metric("ephpm_kv_remote_seconds_count") > first, "this host is a replica of all");
    }
}

#[test]
fn no_owner_waits_for_the_answer_of_another() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "10000".into()));
    for (paused, other) in [(1, 2), (2, 1)] {
        let key = cluster.keys_owned_by(&format!("host{other}"), "key", 1).remove(0);
        prepare(&mut cluster, 100, 20);
        takes_messages(&mut cluster.hosts[0], SET, 2.0);
        prepare(&mut cluster, 100, 30);
        let [caller, paused, other] = cluster.hosts.get_disjoint_mut([0, paused, other]).unwrap();
        paused.stop();
        std::thread::scope(|scope| {
            let call = scope.spawn(|| caller.eval(SET));
            poll("a value at the other owner", PATIENCE, || {
                Some(other.eval(&format!("ephpm_kv_strlen('{key}')"))).filter(|len| len != "30").map_or(Ok(()), Err)
            });
            assert!(!call.is_finished());
            paused.signal(libc::SIGCONT);
        });
    }
}

#[test]
fn values_for_a_dead_owner_are_degraded_and_arrive_later() {
    let mut cluster = Cluster::new(3);
    prepare(&mut cluster, 300, 20);
    takes_messages(&mut cluster.hosts[0], SET, 2.0);
    prepare(&mut cluster, 300, 30);
    cluster.hosts.remove(2).kill();
    assert_eq!(cluster.hosts[0].eval(SET), "[true,true]");
    assert!(cluster.hosts[0].eval(GET).starts_with("[true,"));
    cluster.hosts.iter_mut().for_each(|host| host.becomes(GET, "[true,false]"));
}

#[test]
fn a_silent_owner_costs_no_timeout_for_each_key() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("timeout_ms".into(), "200".into()));
    prepare(&mut cluster, 600, 20);
    cluster.hosts[0].becomes(SET, "[true,false]");
    cluster.hosts[0].becomes("ephpm_kv_lock('reader', 60) !== false", "true");
    cluster.hosts[2].stop();
    let begun = Instant::now();
    assert_eq!(cluster.hosts[0].eval(GET), "[true,true]");
    assert_in_time("mget beside a silent owner", begun.elapsed(), Duration::from_secs(5));
}

/// The keys of ePHPm's loop over `key:*`, with each page on the next of `hosts`.
pub fn scan(hosts: &mut [Host], count: u32) -> Vec<String> {
    let (mut cursor, mut keys) = (0_i64, Vec::new());
    for page in 0..5_000 {
        let code = format!(
            "[$next, $keys] = ephpm_kv_scan({cursor}, 'key:*', {count}); echo json_encode($next), ' ', implode(' ', $keys);"
        );
        let printed = hosts[page % hosts.len()].run(&code);
        let mut words = printed.split_whitespace().map(str::to_owned);
        cursor = words.next().and_then(|word| word.parse().ok()).expect(&printed);
        keys.extend(words);
        if cursor == 0 {
            assert!(page > 2, "the cursor has not reached every host");
            keys.sort();
            return keys;
        }
    }
    panic!("the scan does not end");
}

#[test]
fn an_integer_cursor_goes_on_at_another_host() {
    // In the second cluster no host has all keys, so the walk goes from owner to owner.
    for copy_all_max in ["16", "2"] {
        let mut cluster = Cluster::with(3, |spec| {
            spec.ini.extend([("copy_all_max".into(), copy_all_max.into()), ("replicas".into(), "1".into())]);
        });
        prepare(&mut cluster, 3_000, 5);
        assert_eq!(cluster.hosts[0].eval(SET), "[true,false]");
        cluster.hosts[0].becomes("ephpm_kv_count_prefix('key:')", "3000");
        let mut keys = scan(&mut cluster.hosts, 50);
        assert_eq!(keys.len(), 3_000);
        keys.dedup();
        assert_eq!(keys.len(), 3_000);
    }
}
