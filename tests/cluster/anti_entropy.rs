//! Anti-entropy finds and repairs copies that silently missed an update.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::{Spec, Value};
use support::load::{Load, stop};
use support::{PATIENCE, poll, seed, size};

/// Runs anti-entropy every 500 ms.
fn frequent_anti_entropy(spec: &mut Spec) {
    spec.env.insert("EPHPM_KV_TEST_COMPARE_MS".into(), "500".into());
}

#[test]
fn anti_entropy_repairs_lost_copies() {
    let mut cluster = Cluster::with(3, |spec| {
        frequent_anti_entropy(spec);
        if spec.name != "host0" {
            // The host acknowledges some copies without storing them.
            spec.env.insert("EPHPM_KV_INJECT".into(), "lose:5".into());
        }
    });
    let names: Vec<String> = (0..200).map(|number| format!("drift:{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let host = &mut cluster.hosts[number % 3];
        host.call("ephpm_kv_incr", &[Value::text(name), Value::Int(5)]);
        host.call("ephpm_kv_set", &[Value::text(&format!("text:{name}")), Value::text("one")]);
    }
    std::thread::sleep(Duration::from_millis(300));
    // Changes and deletes get lost as well.
    for (number, name) in names.iter().enumerate() {
        let host = &mut cluster.hosts[(number + 1) % 3];
        match number % 4 {
            0 => drop(host.call("ephpm_kv_del", &[Value::text(&format!("text:{name}"))])),
            1 => drop(host.call("ephpm_kv_set", &[Value::text(&format!("text:{name}")), Value::text("two")])),
            2 => drop(host.incr(name, 1)),
            _ => {}
        }
    }
    poll("all copies are right", PATIENCE, || {
        for host in &mut cluster.hosts {
            for (number, name) in names.iter().enumerate() {
                let text = host.call("ephpm_kv_get", &[Value::text(&format!("text:{name}"))]).value;
                let expected = match number % 4 {
                    0 => Value::Null,
                    1 => Value::text("two"),
                    _ => Value::text("one"),
                };
                let value = host.get(name);
                if text != expected || value != if number % 4 == 2 { 6 } else { 5 } {
                    return Err(format!("{}: {name} is {value} and {text:?}", host.spec.name));
                }
            }
        }
        Ok(())
    });
    let repairs: Vec<f64> = cluster.hosts.iter_mut().map(|host| host.metric("ephpm_kv_repairs_total")).collect();
    println!("repairs: {repairs:?}");
    assert!(repairs[0] == 0.0 && repairs[1] > 0.0 && repairs[2] > 0.0, "{repairs:?}");
    let log = cluster.hosts[1].spec.stderr();
    assert_eq!(log.matches("repaired copies").count(), 1, "once a minute at the most: {log}");
    cluster.quit();
}

#[test]
fn anti_entropy_finds_nothing_to_repair_in_a_busy_cluster() {
    let mut cluster = Cluster::with(3, frequent_anti_entropy);
    let dir = cluster.path().to_owned();
    let load = Load::new(1, seed()).with("prefix", "busy").with("keys", 300).with("mix", "incr,incr_ttl,incr_by");
    load.with("ttl", 2).with("pause_us", size(4_000, 1_000)).start_all(&mut cluster.hosts, &dir);
    for round in 0..size(4, 12) {
        for host in &mut cluster.hosts {
            for number in 0..20 {
                let key = Value::text(&format!("value:{number}"));
                host.call("ephpm_kv_set", &[key.clone(), Value::text(&format!("{round}")), Value::Int(2)]);
                if number % 5 == 0 {
                    host.call("ephpm_kv_del", &[key]);
                }
            }
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    stop(&mut cluster.hosts, &dir);
    std::thread::sleep(Duration::from_secs(3));
    for host in &mut cluster.hosts {
        assert_eq!(host.metric("ephpm_kv_repairs_total"), 0.0, "{}", host.spec.stderr());
    }
    cluster.quit();
}
