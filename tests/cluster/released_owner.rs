//! The functions that release 0.2.0 lacks, for keys that a host of that release owns.

use support::cluster::Cluster;
use support::host::{MODULE_VARIABLE, released_module};

use crate::several_keys::scan;

/// host0 runs the release.
fn mixed(copy_all_max: &str) -> Cluster {
    Cluster::with(3, |spec| {
        spec.ini.extend([("copy_all_max".into(), copy_all_max.into()), ("replicas".into(), "1".into())]);
        if spec.name == "host0" {
            spec.env.insert(MODULE_VARIABLE.into(), released_module("0.2.0").display().to_string());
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
fn strings_locks_and_drains_work_at_a_released_owner() {
    let mut cluster = mixed("16");
    for owner in ["host0", "host1", "host2"] {
        let key = cluster.keys_owned_by(owner, "tag", 1).remove(0);
        // Later rounds have direct connections.
        for (call, result) in CALLS.repeat(3) {
            let code = format!("[{}, ephpm_kv_degraded()]", call.replace('K', &format!("{{{key}}}")));
            assert_eq!(cluster.hosts[1].eval(&code), format!("[{result},false]"), "{code} at {owner}");
        }
        let take = format!("ephpm_kv_lock('{key}', 600, wait: 10, holders: 2)");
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
fn a_released_owner_decides_no_bounded_increment_but_copies_those_of_others() {
    let mut cluster = mixed("16");
    for (owner, answer, left) in
        [("host0", "[false,true]", 50), ("host1", "[true,false]", 30), ("host2", "[true,false]", 30)]
    {
        let key = cluster.keys_owned_by(owner, "stock", 1).remove(0);
        assert_eq!(cluster.hosts[0].incr(&key, 50), (50, false));
        for _ in 0..20 {
            let code = format!("[ephpm_kv_incr_within('{key}', -1, 0, 99) !== false, ephpm_kv_degraded()]");
            assert_eq!(cluster.hosts[1].eval(&code), answer, "at {owner}");
        }
        assert_eq!(cluster.hosts[1].incr(&key, 0), (left, false), "at {owner}");
        cluster.hosts[0].becomes(&format!("(int)ephpm_kv_get('{key}')"), &left.to_string());
    }
}

#[test]
fn walks_over_the_owners_find_all_keys_beside_a_released_host() {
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
