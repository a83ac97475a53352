//! A reload applies the settings that place copies: `ephpm_kv.zone` and `ephpm_kv.copy_all_max`.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_store::config::COPY_ALL_AUTO;
use kv_store::zone::Zone;
use support::fpm::master::Fpm;
use support::fpm::{becomes, plans, ready, start_all};
use support::host::{LAST_RELEASE, module, released_module};
use support::{PATIENCE, poll, size};

const KEEPS_ZONE: &str = "this host keeps its earlier zone until a restart";

fn await_ready(hosts: &[Fpm]) {
    ready(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>(), hosts.len());
}

/// Reloads with a changed setting, and waits for the new node.
fn reload_with(host: &mut Fpm, name: &str, value: &str) {
    let node = host.client(0).node_pid();
    host.plan.ini.insert(name.into(), value.into());
    host.reload();
    becomes(&host.client(0), &format!("in_array(ephpm_kv_info()['node_pid'], [0, {node}])"), "false");
}

fn assert_shown(host: &Fpm, zones: [&str; 3]) {
    becomes(&host.client(0), "implode(',', array_column(ephpm_kv_hosts(), 'zone'))", &format!("{:?}", zones.join(",")));
}

/// Every host shows these zones, and places copies by them.
fn assert_in_force(hosts: &[Fpm], zones: [&str; 3]) {
    await_ready(hosts);
    for host in hosts {
        assert_shown(host, zones);
        let segment = host.segment();
        let zone_of = |it: &Fpm| {
            let index = segment.table().index_of(&it.plan.name).expect("a member");
            Zone(segment.annex().zones[usize::from(index)].load(Relaxed))
        };
        poll("the zones place the copies", PATIENCE, || {
            let found: Vec<Zone> = hosts.iter().map(zone_of).collect();
            if found == zones.map(Zone::named) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
}

#[test]
fn a_reload_applies_a_new_zone_and_a_new_bound_on_copies() {
    let mut hosts = start_all(&plans(3).into_iter().map(|plan| plan.set("zone", "a")).collect::<Vec<_>>());
    assert_eq!(hosts[0].client(0).incr("views"), (1, false));
    reload_with(&mut hosts[0], "zone", "b");
    assert_in_force(&hosts, ["b", "a", "a"]);
    for (value, bound) in [("16", 16), ("auto", COPY_ALL_AUTO)] {
        reload_with(&mut hosts[0], "copy_all_max", value);
        await_ready(&hosts);
        poll("all hosts follow the bound", PATIENCE, || {
            let found: Vec<u32> = hosts.iter().map(|host| host.segment().annex().copy_all_max.load(Relaxed)).collect();
            if found == [bound; 3] { Ok(()) } else { Err(format!("{found:?}")) }
        });
    }
    assert_eq!(hosts[0].client(0).incr("views"), (2, false));
    assert!(!hosts[0].log().contains(KEEPS_ZONE));
}

#[test]
fn a_reload_without_a_quorum_says_that_the_zone_stays() {
    let mut hosts = start_all(&plans(3));
    hosts.drain(1..).for_each(|host| _ = host.crash());
    await_ready(&hosts);
    reload_with(&mut hosts[0], "zone", "b");
    poll("the warning", PATIENCE, || hosts[0].log().contains(KEEPS_ZONE).then_some(()).ok_or_else(|| hosts[0].log()));
}

#[test]
fn zones_apply_beside_the_released_module_and_after_its_reload() {
    let mut plans = plans(3);
    plans[0].ini.insert("zone".into(), "a".into());
    plans[1..].iter_mut().for_each(|plan| plan.module = released_module(LAST_RELEASE));
    let mut hosts = start_all(&plans);
    assert_in_force(&hosts, ["a", "", ""]);
    for host in &hosts {
        becomes(&host.client(0), "array_column(ephpm_kv_hosts(), 'state')", r#"["ready","ready","ready"]"#);
    }
    for (index, zone) in [(1, "b"), (2, "")] {
        hosts[index].plan.module = module();
        reload_with(&mut hosts[index], "zone", zone);
        await_ready(&hosts);
    }
    assert_in_force(&hosts, ["a", "b", ""]);
}

/// The first new nodes meet the last old ones, and so see the old voter set end.
#[test]
fn a_reload_of_all_seven_hosts_flags_no_slot() {
    let mut hosts = start_all(&plans(7));
    for &gap_ms in size(&[30][..], &[20, 30, 50]) {
        let nodes: Vec<_> = hosts.iter().map(|host| host.client(0).node_pid()).collect();
        std::thread::scope(|scope| {
            for (at, host) in (0..).zip(&mut hosts) {
                host.plan.ini.insert("zone".into(), format!("{gap_ms}-{}", at % 3));
                scope.spawn(move || {
                    std::thread::sleep(Duration::from_millis(at * gap_ms));
                    host.reload();
                });
            }
        });
        for (host, node) in hosts.iter().zip(nodes) {
            becomes(&host.client(0), &format!("in_array(ephpm_kv_info()['node_pid'], [0, {node}])"), "false");
        }
        await_ready(&hosts);
    }
    hosts.iter().for_each(|host| assert!(!host.log().contains("no witness of these slots"), "{}", host.log()));
}
