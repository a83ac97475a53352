//! A rolling upgrade to the next protocol version keeps one cluster. A host that is two versions ahead is refused, and
//! both sides report it.

use support::accounts::nothing_lost;
use support::cluster::{Cluster, specs};
use support::host::{Host, Value};
use support::load::{Load, history, stop, wait};
use support::{PATIENCE, checks_times, poll, seed, size};
use tempfile::TempDir;

/// This build's protocol version and the next one.
const PROTOCOLS: [u16; 2] = [kv_net::wire::hello::PROTOCOL, kv_net::wire::hello::PROTOCOL + 1];

/// The protocol that a host says it speaks.
fn protocol(host: &mut Host) -> String {
    host.run("echo ephpm_kv_info()['protocol'];")
}

#[test]
fn a_rolling_upgrade_under_load_loses_nothing() {
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let dir = cluster.path().to_owned();
    let load = Load::new(1, seed).with("prefix", "upgrade").with("keys", 40).with("mix", "incr");
    let load = load.with("low", 1).with("high", 9).with("pause_us", size(5_000, 500));
    for turn in 0..3 {
        let mut leaver = cluster.hosts.remove(turn);
        let mut spec = leaver.spec.clone();
        load.start_all(&mut cluster.hosts, &dir);
        load.clone().with("calls", size(80, 1_500)).start(&mut leaver, 10 + turn, &dir);
        wait(&mut leaver, PATIENCE);
        assert!(leaver.quit().success());
        spec.env.insert("EPHPM_KV_TEST_PROTOCOL".into(), PROTOCOLS[1].to_string());
        let mut back = Host::start(&spec);
        back.wait_ready(3);
        load.clone().with("calls", size(80, 1_500)).start(&mut back, 20 + turn, &dir);
        wait(&mut back, PATIENCE);
        stop(&mut cluster.hosts, &dir);
        cluster.hosts.insert(turn, back);
        for (index, host) in cluster.hosts.iter_mut().enumerate().filter(|(index, _)| *index != turn) {
            assert_eq!(protocol(host), PROTOCOLS[usize::from(index < turn)].to_string());
        }
        cluster.wait_ready();
        // Old and new hosts each call every owner.
        for number in 0..30 {
            let key = format!("mixed:{turn}:{number}");
            for index in 0..3 {
                assert_eq!(cluster.hosts[index].incr(&key, 1), (index as i64 + 1, false), "{key} after turn {turn}");
            }
        }
    }
    cluster.wait_delivered();
    let history = history(&dir);
    let values = cluster.settled(history.increments().into_keys());
    for (key, calls) in history.increments() {
        assert!(calls.iter().all(|call| call.ret.is_some()));
        nothing_lost(&calls, values[key]).unwrap_or_else(|reason| panic!("{key}: {reason}"));
    }
    let degraded = history.calls.iter().filter(|call| call.degraded).count();
    println!("{} calls, {degraded} degraded", history.calls.len());
    // A graceful restart may degrade a few calls during the handover. On a busy machine, handovers take longer.
    assert!(degraded * 20 < history.calls.len() || !checks_times(), "{degraded} of {} degraded", history.calls.len());
    let log: String = cluster.hosts.iter().map(|host| host.spec.stderr()).collect();
    assert!(!log.contains("protocol versions"), "nobody was refused");
    cluster.quit();
}

#[test]
fn a_live_host_two_protocols_away_is_refused_and_its_slots_make_answers_degraded() {
    let dir = TempDir::new().expect("a directory");
    let specs = specs(3, dir.path());
    let mut hosts: Vec<Host> = specs[..2].iter().map(Host::start).collect();
    for host in &mut hosts {
        host.call("ephpm_kv_get", &[Value::text("warm")]);
    }
    hosts.iter_mut().for_each(|host| host.wait_ready(2));
    for (number, host) in hosts.iter_mut().enumerate() {
        assert_eq!(host.incr("far", 1), (number as i64 + 1, false));
    }
    let mut far = specs[2].clone();
    far.env.insert("EPHPM_KV_TEST_PROTOCOL".into(), (PROTOCOLS[1] + 1).to_string());
    let mut stranger = Host::start(&far);
    let is_refused = |host: &mut Host, text: &str| {
        let (degraded, info) = (host.incr("meanwhile", 1).1, host.info());
        if degraded && info.reason.contains(text) { Ok(()) } else { Err(format!("{degraded} {info:?}")) }
    };
    poll("the stranger says why", PATIENCE, || is_refused(&mut stranger, "by one protocol at a time"));
    assert_eq!(stranger.info().state, "joining");
    let why = format!("host2 is live and speaks protocol {}", PROTOCOLS[1] + 1);
    for host in &mut hosts {
        poll("the log says why", PATIENCE, || {
            host.spec.stderr().contains(&why).then_some(()).ok_or(host.spec.stderr())
        });
        assert!(!host.incr("far", 1).1, "a host without slots degrades nothing");
    }

    // Without seeds, and unknown to the others, it founds a cluster of its own.
    stranger.kill();
    hosts.iter().for_each(Host::stop);
    far.ini.insert("join".into(), String::new());
    let mut stranger = Host::start(&far);
    stranger.wait_ready(1);
    hosts.iter().for_each(|host| host.signal(libc::SIGCONT));
    for host in &mut hosts {
        poll(&format!("{} says why", host.spec.name), PATIENCE, || is_refused(host, &why));
    }
    poll("the stranger gives up its lease", PATIENCE, || is_refused(&mut stranger, "speaks protocol"));
    // Kill the incompatible host, as a rollback would. Its increments cannot reach the cluster.
    stranger.kill();
    for host in &mut hosts {
        poll(&format!("{} is whole again", host.spec.name), PATIENCE, || match host.incr("after", 1) {
            (_, false) => Ok(()),
            answer => Err(format!("{answer:?} {:?}", host.info())),
        });
    }
    for host in hosts {
        assert!(host.quit().success());
    }
}
