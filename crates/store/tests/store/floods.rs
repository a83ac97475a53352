//! The source of a flood pays for it.

use kv_store::error::Refusal;
use kv_store::kind::Kind;

use crate::full_memory::{HOUR, Host, OWNER, hosts, key};
use crate::shorthands::Shorthands;
use crate::size::size;

/// Writes keys of `kind` until they take `percent` of the memory, and returns their number.
fn fill(host: &Host, kind: Kind, percent: u64) -> u64 {
    for number in (0..).take_while(|_| host.percent(kind) < percent) {
        host.write(kind, &format!("{kind:?} early {number}")).unwrap();
    }
    host.usage(kind).entries
}

#[test]
fn markers_give_way_to_no_flood_of_another_kind() {
    for host in hosts() {
        let markers = fill(&host, Kind::Marker, 78);
        for kind in Kind::SHOWN.iter().filter(|kind| **kind != Kind::Marker) {
            host.flood(*kind);
            assert_eq!(host.usage(Kind::Marker).entries, markers, "after {kind:?}");
        }
    }
}

#[test]
fn a_flood_of_markers_evicts_its_own_oldest() {
    for host in hosts() {
        let early = fill(&host, Kind::Marker, 30);
        assert_eq!(host.flood(Kind::Marker), 0);
        assert!((0..early).all(|number| host.has(&format!("Marker early {number}"))));
        let written = host.total() / 40;
        let left = host.usage(Kind::Marker).entries - early;
        let is_left = |number: u64| host.has(&format!("Marker flood {number}"));
        assert!((written - left / 2..written).all(is_left));
        assert_eq!((0..written - 2 * left).filter(|number| is_left(*number)).collect::<Vec<_>>(), []);
        assert_eq!(host.store.flood_of(Kind::Marker).unwrap().as_bytes(), b"Marker flood *");
    }
}

#[test]
fn a_few_markers_are_refused_and_not_evicted_when_another_kind_has_filled_the_memory() {
    for flood in [Kind::Counter, Kind::Keep, Kind::Lock].into_iter().take(size(1, 3)) {
        for host in hosts() {
            let early = fill(&host, Kind::Marker, 5);
            host.flood(flood);
            assert_ne!(host.flood(Kind::Marker), 0);
            assert!((0..early).all(|number| host.has(&format!("Marker early {number}"))), "after {flood:?}");
        }
    }
}

#[test]
fn a_few_markers_are_no_flood_although_one_has_just_ended() {
    let host = Host::owner();
    host.flood(Kind::Marker);
    for number in 0..host.total() / 40 {
        host.store.del(key(&format!("Marker flood {number}")), OWNER).unwrap();
        if number.is_multiple_of(50) {
            host.drain();
        }
    }
    let early = fill(&host, Kind::Marker, 5);
    host.flood(Kind::Counter);
    assert_ne!(host.flood(Kind::Marker), 0);
    assert!((0..early).all(|number| host.has(&format!("Marker early {number}"))));
}

#[test]
fn a_flood_of_markers_gives_memory_back() {
    let takers = [(Kind::Session, 55), (Kind::Limit, 30), (Kind::Lock, 30), (Kind::Counter, 30)];
    for (kind, percent) in takers.into_iter().take(size(1, 4)) {
        for host in hosts() {
            host.flood(Kind::Marker);
            host.flood(kind);
            assert!(host.percent(kind) >= percent, "{kind:?} has {}%", host.percent(kind));
        }
    }
}

#[test]
fn no_lasting_kind_takes_the_memory_of_sessions_and_limits() {
    for flood in Kind::LASTING.into_iter().take(size(1, usize::MAX)) {
        for host in hosts() {
            let before = [fill(&host, Kind::Session, 20), fill(&host, Kind::Limit, 15)];
            host.flood(Kind::Cache);
            host.flood(flood);
            host.flood(Kind::Cache);
            assert_eq!([Kind::Session, Kind::Limit].map(|kind| host.usage(kind).entries), before, "after {flood:?}");
            assert!(host.percent(flood) >= 40, "{flood:?} has {}%", host.percent(flood));
        }
    }
}

#[test]
fn counters_get_their_memory_back_from_a_flood_of_limits() {
    for host in hosts() {
        host.flood(Kind::Limit);
        host.flood(Kind::Counter);
        // By weight they would have 60%. Each takes the place of a longer limit, and leaves a gap.
        assert!(host.percent(Kind::Counter) >= 75, "{}%", host.percent(Kind::Counter));
    }
}

#[test]
fn a_smaller_lasting_kind_still_grows_after_a_flood() {
    for host in hosts() {
        let kept = fill(&host, Kind::Keep, 20);
        host.flood(Kind::Counter);
        (0..kept / 20).for_each(|number| host.write(Kind::Keep, &format!("late {number}")).unwrap());
    }
}

#[test]
fn every_kind_has_its_reserve_after_floods_of_all_others() {
    for last in [Kind::Lock, Kind::Keep, Kind::Marker, Kind::Limit].into_iter().take(size(1, 4)) {
        for host in hosts() {
            Kind::SHOWN.iter().filter(|kind| **kind != last).for_each(|kind| _ = host.flood(*kind));
            (0..80).for_each(|number| {
                assert_eq!(
                    host.write(last, &format!("job {number}")),
                    Ok(()),
                    "{last:?} {:?}",
                    host.store.usage_by_kind()
                )
            });
            assert_eq!(host.usage(last).entries, 80, "{last:?}");
        }
    }
}

#[test]
fn keys_that_grow_or_become_counters_take_no_reserve() {
    let host = Host::alone();
    let lists = || (0..100).map(|number| format!("list {number}"));
    lists().for_each(|name| host.write(Kind::Keep, &name).unwrap());
    let refusal = lists().cycle().find_map(|name| host.store.append(key(&name), &[b'x'; 500], OWNER).err());
    assert_eq!(refusal, Some(Refusal::MemoryFull));
    for name in (0..20_000).map(|number| format!("count {number}")) {
        host.write(Kind::Integer, &name).unwrap();
        assert_eq!(host.store.incr(key(&name), 1, None, OWNER).unwrap().value, 8);
    }
    assert!(host.percent(Kind::Keep) <= 82 && host.percent(Kind::Counter) <= 11);
    fill(&host, Kind::Session, 2);
}

#[test]
fn a_new_counter_with_a_ttl_is_a_limit_only_when_counters_are_full() {
    for host in hosts() {
        let hit = |name: &str| host.store.incr(key(name), 1, HOUR, OWNER).unwrap();
        let counters = (0..60_000).filter(|number| !hit(&format!("hits {number}")).is_limit).count() as u64;
        assert!(host.percent(Kind::Counter) >= 89);
        assert_eq!(host.usage(Kind::Counter).entries, counters);
        assert_eq!([(); 3].map(|()| hit("hits of anne").value), [1, 2, 3]);
        assert_eq!(host.store.incr(key("count without a TTL"), 1, None, OWNER), Err(Refusal::MemoryFull));
        assert_eq!(host.store.memory_report().unwrap().counters_as_limits, 60_001 - counters);
    }
}

#[test]
fn a_few_values_without_a_ttl_outlive_a_flood_that_is_read() {
    for (few, flood) in [(&b"revoked"[..], &[b'p'; 900][..]), (b"20", b"1767000000")] {
        for (host, ttl_ms) in
            [None, HOUR].into_iter().flat_map(|ttl_ms| hosts().into_iter().map(move |it| (it, ttl_ms)))
        {
            let names = || (0..100).map(|number| format!("app:0:token:{number}"));
            names().for_each(|name| host.store.set(key(&name), few, None, OWNER).unwrap());
            for name in (0..if flood.len() > 100 { size(4_000, 40_000) } else { 40_000 })
                .map(|number| format!("app:0:page:{number}"))
            {
                host.store.set(key(&name), flood, ttl_ms, OWNER).unwrap();
                host.store.read(key(&name), |_| ()).unwrap();
                host.drain();
            }
            assert_eq!(names().filter(|name| host.has(name)).count(), 100, "{} bytes, {ttl_ms:?}", flood.len());
        }
    }
}

#[test]
fn unread_values_without_a_ttl_leave_most_of_the_cache_to_others() {
    let host = Host::alone();
    let names = || (0..5_000).map(|number| format!("old {number}"));
    names().for_each(|name| host.store.set(key(&name), &[b'o'; 700], None, OWNER).unwrap());
    host.flood(Kind::Cache);
    assert!(names().filter(|name| host.has(name)).count() as u64 <= host.usage(Kind::Cache).entries / 4);
}

#[test]
fn a_marker_is_the_first_unless_a_holder_has_ended_lately() {
    let host = Host::owner();
    let is_first = || {
        assert_eq!(host.store.cas(key("job"), None, Some(b"mine"), Some(1_000), OWNER), Ok(true));
        host.store.state(key("job")).unwrap().unwrap().is_first_marker()
    };
    assert!(is_first());
    host.pass(60_000);
    assert!(is_first());
    host.pass(3_000);
    assert_eq!(host.store.stats().bytes_used, 0);
    assert!(!is_first(), "after an expiry");
    host.pass(60_000);
    assert!(is_first());
    host.store.del(key("job"), OWNER).unwrap();
    assert!(!is_first(), "after a release");
    host.store.del(key("job"), OWNER).unwrap();
    host.flood(Kind::Tombstone);
    assert_eq!(host.store.state(key("job")), Ok(None));
    assert!(!is_first(), "after the eviction of its tombstone");
}

#[test]
fn a_cache_that_setnx_fills_costs_no_lock_and_no_counter() {
    for (page, ttl_ms) in [(&[b'p'; 900][..], HOUR), (b"a short text", None)] {
        let host = Host::alone();
        let names = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("item {number}"));
        names(0..100).for_each(|name| host.write(Kind::Marker, &name).unwrap());
        host.store.cas(key("paid 1"), None, Some(page), ttl_ms, OWNER).unwrap();
        host.flood(Kind::Cache);
        names(100..20_000)
            .for_each(|name| assert_eq!(host.store.cas(key(&name), None, Some(page), ttl_ms, OWNER), Ok(true)));
        fill(&host, Kind::Counter, 65);
        assert!(names(0..100).all(|name| host.has(&name)) && host.has("paid 1"));
    }
}

#[test]
fn keys_still_change_when_their_kind_is_full() {
    let host = Host::alone();
    host.write(Kind::Integer, "stock").unwrap();
    host.write(Kind::Keep, "order").unwrap();
    host.flood(Kind::Keep);
    host.flood(Kind::Counter);
    assert_eq!(host.store.set(key("order"), &[b'o'; 500], HOUR, OWNER), Ok(()));
    host.store.incr(key("stock"), -1, None, OWNER).unwrap();
    assert_eq!(host.usage(Kind::Integer).entries, 0);
}

#[test]
fn a_flood_with_irregular_names_keeps_its_newest_markers() {
    let host = Host::alone();
    let mut dice = crate::one_key::Dice(5);
    let mut word = || ["news", "shop", "tags", "help", "jobs", "sport"][dice.below(6)];
    let names: Vec<_> = (0..30_000).map(|number| format!("seen:/{}/{}/{}/{number}", word(), word(), word())).collect();
    host.write(Kind::Marker, "job:1").unwrap();
    names.iter().for_each(|name| host.write(Kind::Marker, name).unwrap());
    assert!(host.has("job:1") && names[29_000..].iter().all(|name| host.has(name)));
}
