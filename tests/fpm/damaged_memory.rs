//! If a stray write damages the segment, the host refuses calls and its peers take over until a reload.

use std::fs::File;
use std::os::unix::fs::FileExt;

use support::fpm::{plans, ready, settled, start_all};
use support::{PATIENCE, poll};

/// Bytes that are overwritten, around the entry of a key.
const SPOILT: usize = 192;

#[test]
fn a_damaged_segment_causes_refusals_and_failover_until_a_reload() {
    let hosts = start_all(&plans(3));
    let clients: Vec<_> = hosts.iter().map(|host| host.client(0)).collect();
    let keys = clients[0].keys_owned_by(&hosts[0].plan.name, "a-key-to-be-spoilt", 1);
    assert_eq!([clients[0].incr(&keys[0]), clients[1].incr(&keys[0])], [(1, false), (2, false)]);
    assert_eq!(settled(&clients, &keys), [2]);

    let segment = hosts[0].segment();
    let memory = File::from(segment.descriptors().duplicate().expect("its descriptors").memory);
    let mut image = vec![0; segment.size()];
    memory.read_exact_at(&mut image, 0).expect("the segment");
    let entry = image.windows(keys[0].len()).position(|bytes| bytes == keys[0].as_bytes()).expect("the key");
    memory.write_all_at(&[0xee; SPOILT], (entry - SPOILT / 2) as u64).expect("the segment");

    let worker = hosts[0].workers();
    let refused = clients[0].try_incr(&keys[0], 2).expect("an answer");
    assert_eq!(refused.answers.iter().map(|(value, _)| *value).collect::<Vec<_>>(), [None, None], "{refused:?}");
    let warning = format!("key \"{}\": the host's shared memory is damaged: reload PHP", keys[0]);
    assert_eq!(refused.errors.matches(&warning).count(), 2, "{refused:?}");
    assert_eq!(hosts[0].workers(), worker, "no worker has crashed");

    // The other hosts take over from their copies.
    poll("the key has another owner", PATIENCE, || match clients[1].incr(&keys[0]) {
        (value, false) if value > 2 && clients[1].info().live.len() == 2 => Ok(()),
        answer => Err(format!("{answer:?}")),
    });
    assert!(hosts[0].nodes().is_empty(), "nobody starts a node for that");
    let info = clients[0].info();
    assert_eq!(info.state, "alone");
    assert!(info.reason.contains("the host's shared memory is damaged ("), "{}", info.reason);
    assert!(hosts[0].log().contains("the host's shared memory is damaged ("), "{}", hosts[0].log());

    hosts[0].reload();
    ready(&clients, 3);
    let value = clients[1].incr(&keys[0]).0;
    assert_eq!(clients[0].incr(&keys[0]), (value + 1, false));
    for host in hosts {
        host.stop(libc::SIGQUIT);
    }
}
