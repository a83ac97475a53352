//! Without the secret a peer cannot read, write or join, not even by resending recorded traffic.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use support::cluster::{Cluster, specs};
use support::host::{Host, Value};
use support::ports::free_port;
use support::relay::{Record, Relay};
use support::{PATIENCE, poll};

#[test]
fn a_host_without_the_secret_cannot_join_and_is_logged_once() {
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("secret".into(), "hush".into());
    });
    assert_eq!(cluster.hosts[0].incr("stranger", 1), (1, false));
    let mut strangers = Vec::new();
    for (name, secret) in [("plain", ""), ("guesses", "guess")] {
        let mut spec = specs(1, cluster.path()).remove(0);
        spec.name = name.into();
        for (entry, value) in [("node_id", name), ("secret", secret), ("join", &cluster.hosts[0].spec.ini["join"])] {
            spec.ini.insert(entry.into(), value.into());
        }
        strangers.push(Host::start(&spec));
    }
    let until = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until {
        for stranger in &mut strangers {
            stranger.call("ephpm_kv_get", &[Value::text("warm")]);
            let info = stranger.info();
            assert!(info.state == "joining" && info.members <= 1, "{info:?}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    for stranger in &mut strangers {
        assert_eq!(stranger.incr("stranger", 1), (1, true), "it counts alone, and says so");
    }
    for (host, expected) in cluster.hosts.iter_mut().zip(2..) {
        assert_eq!((host.info().members, host.incr("stranger", 1)), (3, (expected, false)));
        let log = host.spec.stderr();
        assert_eq!(log.matches("dropped a gossip datagram: it was sealed with another").count(), 1, "{log}");
    }
    for stranger in strangers {
        assert!(stranger.quit().success());
    }
    cluster.quit();
}

/// Resends the recorded traffic to `port`.
fn replay(record: &Record, port: u16) {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    for datagram in &record.datagrams {
        socket.send_to(datagram, ("127.0.0.1", port)).expect("a datagram");
    }
    for bytes in record.connections.values() {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        // The node may close the connection during the write.
        let _ = stream.write_all(bytes);
        let mut answered = Vec::new();
        let _ = stream.read_to_end(&mut answered);
        assert!(answered.len() <= 48, "no more than an answer to its opening: {} bytes", answered.len());
    }
}

#[test]
fn recorded_traffic_is_unreadable_and_resending_it_changes_nothing() {
    let (port, mut relay) = (free_port(), None);
    let mut cluster = Cluster::with(3, |spec| {
        spec.ini.insert("secret".into(), "hush".into());
        spec.ini.insert("cluster_id".into(), "shop-cluster".into());
        if spec.name == "host1" {
            let started = Relay::start(port, spec.port);
            started.faults.records.store(true, Ordering::Relaxed);
            relay = Some(started);
            spec.ini.insert("advertise".into(), format!("127.0.0.1:{port}"));
        }
    });
    let relay = relay.expect("host1 has one");
    let keys = cluster.keys_owned_by("host1", "visitor", 20);
    let text = [Value::text(&keys[0]), Value::text("a value that nobody may read")];
    for key in &keys[1..] {
        assert_eq!(cluster.hosts[0].incr(key, 5), (5, false));
    }
    assert_eq!(cluster.hosts[0].call("ephpm_kv_set", &text).value, Value::Bool(true));
    cluster.hosts[0].call("ephpm_kv_del", &[Value::text(&keys[1])]);
    let record = poll("enough traffic", PATIENCE, || {
        let record = relay.faults.record.lock().expect("the record").clone();
        if record.datagrams.len() > 10 { Ok(record) } else { Err("few datagrams".into()) }
    });
    let sent = || record.datagrams.iter().chain(record.connections.values());
    assert!(record.connections.values().any(|bytes| bytes.len() > 1_000));
    for text in ["visitor", "nobody may read", "shop-cluster", "host0", "host1", "EPKV"] {
        let shown = |bytes: &Vec<u8>| bytes.windows(text.len()).any(|window| window == text.as_bytes());
        assert!(!sent().any(shown), "{text:?} can be read on the way");
    }

    // Copies may take a moment to arrive.
    for key in &keys[2..] {
        cluster.wait_value(key, 5);
    }
    cluster.wait_value(&keys[1], 0);

    let unchanged = |cluster: &mut Cluster, when: &str| {
        let target = cluster.hosts[1].spec.port;
        replay(&record, target);
        cluster.wait_ready();
        for (host, index) in cluster.hosts.iter_mut().zip(0..) {
            for key in &keys[2..] {
                assert_eq!(host.get(key), 5, "{key} on host{index}, {when}");
            }
            assert_eq!(host.call("ephpm_kv_get", &[Value::text(&keys[1])]).value, Value::Null, "{when}");
        }
    };
    unchanged(&mut cluster, "to the same node");
    let host = cluster.hosts.remove(1);
    let spec = host.kill();
    // Repeat against a restarted node, which does not remember the earlier traffic.
    cluster.hosts.insert(1, Host::start(&spec));
    cluster.wait_ready();
    unchanged(&mut cluster, "to one that was started since");
    let log = poll("it was noticed", PATIENCE, || match spec.stderr() {
        log if log.contains("connection from 127.0.0.1") => Ok(log),
        log => Err(log),
    });
    assert!(!log.contains("panicked"), "{log}");
    cluster.quit();
}
