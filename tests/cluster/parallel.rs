//! `ephpm_kv_parallel()` over several owners.

use support::cluster::Cluster;
use support::host::oldest_peer_module;

/// An expression that makes `call` for 60 keys.
fn for_all(call: &str) -> String {
    format!("ephpm_kv_parallel(array_fill(0, 60, {call}))")
}

fn successes(call: &str) -> String {
    format!("count(array_filter({}))", for_all(call))
}

#[test]
fn each_key_has_one_winner() {
    let mut cluster = Cluster::with(3, |spec| {
        if spec.name == "host2" {
            spec.load(&oldest_peer_module());
        }
    });
    for claim in ["['fill', $v]", "['fill', str_pad($v, 20000)]", "['cas', null, $v, 60]"].repeat(3) {
        let claim = format!("[$v = 'p' . getmypid(), array_keys({}, true)][1]", for_all(claim));
        let mut race = |code: &str| -> Vec<String> {
            std::thread::scope(|scope| {
                let calls: Vec<_> = cluster.hosts[..2].iter_mut().map(|host| scope.spawn(|| host.eval(code))).collect();
                calls.into_iter().map(|call| call.join().expect("an answer")).collect()
            })
        };
        let won = race(&claim);
        assert_eq!(
            race(&format!("array_keys(array_map('trim', {}), 'p' . getmypid())", for_all("['get_fresh']"))),
            won
        );
        let deleted = race(&successes("['del']"));
        assert_eq!(deleted.iter().map(|count| count.parse::<u32>().expect(count)).sum::<u32>(), 60);
    }
    for owner in ["host0", "host1", "host2"] {
        let key = cluster.keys_owned_by(owner, "lock", 1).remove(0);
        for holder in ["null", "'anne'"] {
            let release = format!("ephpm_kv_parallel(['{key}' => ['unlock_async', $t]])['{key}']");
            let code = format!("[!!$t = ephpm_kv_lock('{key}', 600, 20, holder: {holder}), {release}]");
            assert_eq!(cluster.hosts[0].eval(&code), "[true,null]");
            cluster.hosts[1].becomes(&format!("ephpm_kv_get_fresh('{key}')"), "null");
        }
    }
}

#[test]
fn a_silent_owner_grants_nothing_and_its_late_swaps_are_undone() {
    let mut cluster = Cluster::with_impatient(3, "host0", 100);
    let tag = cluster.keys_owned_by("host1", "tag", 1).remove(0);
    let three = |call: &str| {
        let calls = format!("array_fill_keys(['{{{tag}}}a', '{{{tag}}}b', '{{{tag}}}c'], {call})");
        format!("[...array_values(ephpm_kv_parallel({calls})), ephpm_kv_degraded()]")
    };
    for claim in ["['cas', null, 'late', 600]", "['fill', 'late']"] {
        // This follows the late calls on their connection.
        cluster.hosts[0].becomes(&three("['cas', 'never', 'x']"), "[false,false,false,false]");
        cluster.hosts[0].becomes(&three("['get_fresh']"), "[null,null,null,false]");
        cluster.hosts[1].stop();
        let said = cluster.hosts[0].eval(&three(claim));
        cluster.hosts[1].signal(libc::SIGCONT);
        assert_eq!(said, "[null,null,null,true]", "{claim}");
    }
}
