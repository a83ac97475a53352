//! A cluster refuses the hosts beyond its limit.

use support::cluster::{Cluster, specs};
use support::host::Host;
use support::{PATIENCE, poll};

const FULL: &str = "the cluster is full with 3 hosts: this host joins when another has left";

#[test]
fn a_host_past_the_limit_says_so_and_joins_when_another_leaves() {
    let mut cluster = Cluster::new(0);
    let mut specs = specs(4, cluster.path());
    for spec in &mut specs {
        spec.env.insert("EPHPM_KV_TEST_NODES_MAX".into(), "3".into());
    }
    cluster.hosts.extend(specs[..3].iter().map(Host::start));
    cluster.wait_ready();
    let keys = ["host0", "host1", "host2"].map(|owner| cluster.keys_owned_by(owner, "count", 1).remove(0));
    let mut count = 0;
    let mut assert_undisturbed = |cluster: &mut Cluster| {
        for host in &mut cluster.hosts {
            count += 1;
            keys.iter().for_each(|key| assert_eq!(host.incr(key, 1), (count, false), "on {}", host.spec.name));
            let info = host.info();
            assert_eq!((info.state.as_str(), info.members), ("ready", 3), "{info:?}");
        }
    };

    let mut surplus = Host::start(&specs[3]);
    poll("the reason is in the info and in the log", PATIENCE, || {
        assert_undisturbed(&mut cluster);
        let info = surplus.info();
        let is_logged = surplus.spec.stderr().lines().any(|line| line.contains("WARN") && line.contains(FULL));
        if is_logged && info.state == "alone" && info.reason == FULL { Ok(()) } else { Err(format!("{info:?}")) }
    });
    for hits in 1..=20 {
        assert_eq!(surplus.incr("meanwhile", 1), (hits, true));
        assert_eq!(surplus.run("var_export(ephpm_kv_lock('job', 60));"), "false");
        assert_undisturbed(&mut cluster);
    }

    assert!(cluster.hosts.remove(0).quit().success());
    cluster.hosts.push(surplus);
    cluster.wait_ready();
    assert_undisturbed(&mut cluster);
    cluster.wait_value("meanwhile", 20);
}
