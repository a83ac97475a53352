//! Three of seven hosts die together: an owner, the partner that it has without zones, and a third.

use kv_store::placement;
use kv_store::zone::Zone;
use support::cluster::Cluster;
use support::host::{Host, Value};
use support::ranking::ranking;
use support::{PATIENCE, poll};

const HOSTS: [&str; 7] = ["host0", "host1", "host2", "host3", "host4", "host5", "host6"];

/// The fixed witnesses of a slot without zones.
fn witnesses(slot: u16) -> [&'static str; 2] {
    placement::fixed_witnesses(slot, HOSTS.into_iter().map(|host| (host, Zone::default()))).expect("two voters")
}

/// The three hosts that die. The partner of one of them survives.
fn victims() -> [&'static str; 3] {
    let pair = witnesses(0);
    let other = (1..).map(witnesses).find(|other| other.iter().all(|host| !pair.contains(host))).expect("a pair");
    [pair[0], pair[1], other[0]]
}

/// Which of a slot's fixed witnesses die.
fn deaths(slot: u16) -> [bool; 2] {
    witnesses(slot).map(|host| victims().contains(&host))
}

/// Tags for keys, whose slots match `pick`.
fn tags(pick: impl Fn(u16) -> bool) -> impl Iterator<Item = String> {
    (0..100_000).map(|number| format!("{{{number}}}")).filter(move |tag| pick(placement::slot(tag.as_bytes())))
}

fn await_owners(cluster: &mut Cluster) {
    cluster.wait_ready();
    let live: Vec<&str> =
        HOSTS.into_iter().filter(|it| cluster.hosts.iter().any(|host| host.spec.name == *it)).collect();
    let mut slots = vec![0; live.len()];
    (0..placement::SLOTS as u16).for_each(|slot| slots[ranking(slot, &live)[0]] += 1);
    let expected = format!("{slots:?}");
    let code =
        "$info = ephpm_kv_info(); $slots = array_filter(array_column($info['members'], 'owner_slots', 'node_id'));
        ksort($slots); echo $info['reason'], '[', implode(', ', $slots), ']';";
    for host in &mut cluster.hosts {
        poll("every slot has its owner", PATIENCE, || {
            Some(host.run(code)).filter(|it| *it != expected).map_or(Ok(()), Err)
        });
    }
}

fn kill_victims(cluster: &mut Cluster) {
    let (dying, others): (Vec<Host>, _) = cluster.hosts.drain(..).partition(|it| victims().contains(&&*it.spec.name));
    cluster.hosts = others;
    Host::kill_all(dying);
    await_owners(cluster);
}

/// Takes a new lock and begins a new counter on each host. Both must succeed, with this reason.
fn assert_new_keys(cluster: &mut Cluster, tag: &str, reason: &str) {
    for host in &mut cluster.hosts {
        let key = format!("{tag}:{}", host.spec.name);
        for call in [format!("(bool)ephpm_kv_lock('lock:{key}', 60)"), format!("ephpm_kv_incr('count:{key}')")] {
            let answer =
                host.run(&format!("echo {call}, (int)ephpm_kv_degraded(), strtok(ephpm_kv_degraded_reason(), ':');"));
            assert_eq!(answer, format!("1{}{reason}", u8::from(!reason.is_empty())), "{call}");
        }
    }
}

fn sum(cluster: &mut Cluster, metric: &str) -> usize {
    cluster.hosts.iter_mut().map(|host| host.metric(metric) as usize).sum()
}

fn unwitnessed_slots(cluster: &mut Cluster) -> usize {
    sum(cluster, r#"ephpm_kv_lost_total{reason="unwitnessed_slot"}"#)
}

#[test]
fn the_death_of_all_witnesses_flags_new_locks_and_counters_of_their_slots() {
    let mut cluster = Cluster::new(HOSTS.len());
    await_owners(&mut cluster);
    let tag = |dead| tags(|slot| deaths(slot) == dead).next().expect("a tag");
    let unwitnessed = tag([true, true]);
    assert_eq!(cluster.hosts[0].incr(&unwitnessed, 7), (7, false));
    cluster.wait_value(&unwitnessed, 7);

    kill_victims(&mut cluster);
    assert_new_keys(&mut cluster, &unwitnessed, "unwitnessed");
    assert_new_keys(&mut cluster, &tag([true, false]), "");
    assert_new_keys(&mut cluster, &tag([false, false]), "");
    assert_eq!(cluster.hosts[0].incr(&unwitnessed, 1), (8, false), "a counter that has survived");
    let slots = (0..placement::SLOTS as u16).filter(|slot| deaths(*slot) == [true, true]).count();
    assert_eq!(unwitnessed_slots(&mut cluster), slots);
    assert_eq!(sum(&mut cluster, r#"ephpm_kv_degraded_reasons_total{reason="unwitnessed"}"#), 2 * cluster.hosts.len());
    assert!(cluster.hosts[0].spec.stderr().contains("no witness of these slots has answered"));
    let take = format!("echo ephpm_kv_getdel('{unwitnessed}'), strtok(ephpm_kv_degraded_reason(), ':');");
    assert_eq!(cluster.hosts[0].run(&take), "8unwitnessed", "a lost call may have taken it before");
}

#[test]
fn the_death_of_one_of_three_zones_flags_nothing_and_loses_no_large_value() {
    let mut others = ["b", "b", "c", "c"].into_iter();
    let mut cluster = Cluster::with(HOSTS.len(), |spec| {
        let zone = if victims().contains(&&*spec.name) { "a" } else { others.next().expect("a zone") };
        spec.ini.insert("zone".into(), zone.into());
    });
    await_owners(&mut cluster);
    // Without zones, these keys would lose all copies and both witnesses.
    let loses_copies = |slot| ranking(slot, &HOSTS)[..3].iter().all(|at| victims().contains(&HOSTS[*at]));
    let tags: Vec<String> = tags(|slot| deaths(slot) == [true, true] && loses_copies(slot)).take(20).collect();
    assert_eq!(tags.len(), 20);
    let large = |tag: &str| Value::Text(tag.repeat(1_000));
    // A writer may keep a copy, so it dies too.
    let writer = cluster.hosts.iter_mut().find(|host| host.spec.name == victims()[0]).expect("the owner");
    for tag in &tags {
        assert_eq!(writer.call("ephpm_kv_set", &[Value::text(tag), large(tag)]).value, Value::Bool(true));
    }
    for host in &mut cluster.hosts {
        host.wait_metric("ephpm_kv_entries", tags.len() as f64);
    }

    kill_victims(&mut cluster);
    for tag in &tags {
        for host in &mut cluster.hosts {
            poll(&format!("{tag} on {}", host.spec.name), PATIENCE, || {
                let answer = host.call("ephpm_kv_get", &[Value::text(tag)]);
                assert!(answer.degraded || answer.value == large(tag), "{tag} is lost");
                if answer.degraded { Err(host.run("echo ephpm_kv_degraded_reason();")) } else { Ok(()) }
            });
        }
        assert_new_keys(&mut cluster, tag, "");
    }
    assert_eq!((unwitnessed_slots(&mut cluster), sum(&mut cluster, "ephpm_kv_values_lost_total")), (0, 0));
}
