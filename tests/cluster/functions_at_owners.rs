//! Strings, locks, drains, bounded increments and walks, for the keys of each owner.

use support::cluster::Cluster;
use support::host::oldest_peer_module;

use crate::several_keys::scan;

fn mixed(copy_all_max: &str) -> Cluster {
    Cluster::with(3, |spec| {
        spec.ini.extend([("copy_all_max".into(), copy_all_max.into()), ("replicas".into(), "1".into())]);
        if spec.name == "host0" {
            spec.load(&oldest_peer_module());
        }
    })
}

/// Calls in this order, with their results. `K` is a tag that gives all keys one owner.
const CALLS: &[(&str, &str)] = &[
    ("ephpm_kv_mset(['Ka' => 'one', 'Kb' => str_repeat('x', 9000)], 600)", "true"),
    ("ephpm_kv_mget(['Ka', 'Kb', 'Kc']) === ['one', str_repeat('x', 9000), null]", "true"),
    ("[ephpm_kv_strlen('Kb'), ephpm_kv_type('Kb'), ephpm_kv_type('Kc')]", r#"[9000,"string","none"]"#),
    ("[ephpm_kv_set_if_eq('Ka', 'one', 'two', -1), round(ephpm_kv_ttl('Ka'), -2)]", "[true,600]"),
    ("[ephpm_kv_getex('Ka', 900), round(ephpm_kv_ttl('Ka'), -2)]", r#"["two",900]"#),
    ("[ephpm_kv_persist('Ka'), ephpm_kv_persist('Ka')]", "[true,false]"),
    ("[ephpm_kv_set_if_eq('Ka', 'two', 'three', -1), ephpm_kv_ttl('Ka')]", "[true,-1]"),
    ("[ephpm_kv_del_if_eq('Ka', 'two'), ephpm_kv_del_if_eq('Ka', 'three')]", "[false,true]"),
    ("[strlen(ephpm_kv_getdel('Kb')), ephpm_kv_getdel('Kb')]", "[9000,null]"),
    ("[!!$t = ephpm_kv_lock('Kl', 60), ephpm_kv_lock('Kl', 60, 0.01), ephpm_kv_unlock('Kl', $t)]", "[true,false,true]"),
];

#[test]
fn strings_locks_and_drains_work_at_each_owner() {
    let mut cluster = mixed("16");
    for owner in ["host0", "host1", "host2"] {
        let key = cluster.keys_owned_by(owner, "tag", 1).remove(0);
        // Later rounds have direct connections.
        for (call, result) in CALLS.repeat(3) {
            let code = format!("[{}, ephpm_kv_degraded()]", call.replace('K', &format!("{{{key}}}")));
            assert_eq!(cluster.hosts[1].eval(&code), format!("[{result},false]"), "{code} at {owner}");
        }
        let take = format!("ephpm_kv_lock('{key}', 600, wait: 50, holders: 2)");
        let killed = cluster.hosts[1].run_in_child(&format!("{take} && {take} && exec('kill -9 ' . getmypid());"));
        assert_eq!(killed, "child: status 9\n");
        let code = format!(
            "[!!{take}, !!$t = {take}, ephpm_kv_lock('{key}', 60, holders: 2), ephpm_kv_degraded(),
                ephpm_kv_extend_lock('{key}', $t, 900), ephpm_kv_unlock('{key}', $t)]"
        );
        assert_eq!(cluster.hosts[2].eval(&code), "[true,true,false,false,true,true]", "at {owner}");

        let prefix = cluster.keys_owned_by(owner, &format!("drain:{owner}"), 1).remove(0).replace("drain:", "");
        for committed in 0..3 {
            cluster.hosts[0].run(&format!("for ($i = 0; $i < 300; $i++) ephpm_kv_incr(\"{prefix}:$i\", 2);"));
            let code = format!("[array_sum(ephpm_kv_drain('{prefix}', {committed})['amounts']), ephpm_kv_degraded()]");
            assert_eq!(cluster.hosts[1].eval(&code), "[600,false]", "batch {committed} at {owner}");
        }
    }
}

#[test]
fn each_owner_decides_and_copies_bounded_increments() {
    let mut cluster = mixed("16");
    for owner in ["host0", "host1", "host2"] {
        let key = cluster.keys_owned_by(owner, "stock", 1).remove(0);
        assert_eq!(cluster.hosts[0].incr(&key, 50), (50, false));
        for _ in 0..20 {
            let code = format!("[ephpm_kv_incr_within('{key}', -1, 0, 99) !== false, ephpm_kv_degraded()]");
            assert_eq!(cluster.hosts[1].eval(&code), "[true,false]", "at {owner}");
        }
        assert_eq!(cluster.hosts[1].incr(&key, 0), (30, false), "at {owner}");
        cluster.hosts[0].becomes(&format!("(int)ephpm_kv_get('{key}')"), "30");
    }
}

#[test]
fn walks_over_the_owners_find_all_keys() {
    let mut cluster = mixed("2");
    cluster.hosts[1].run("for ($i = 0; $i < 1500; $i++) ephpm_kv_incr(\"key:$i\");");
    for host in &mut cluster.hosts {
        assert_eq!(
            host.eval("[count(ephpm_kv_keys('key:*')), ephpm_kv_degraded()]"),
            "[1500,false]",
            "{}",
            host.spec.name
        );
    }
    let mut keys = scan(&mut cluster.hosts[1..], 1);
    assert_eq!(keys.len(), 1_500);
    keys.dedup();
    assert_eq!(keys.len(), 1_500);
}
