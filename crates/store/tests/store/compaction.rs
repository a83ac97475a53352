//! Compaction of departed segments' shares: no late copy from any side is counted twice or lost.

use std::sync::atomic::Ordering;

use kv_store::record::{KeyState, Term};
use kv_store::store::{COMPACTION_KEPT_S, Inherited, Joined, WriteRole};

use crate::one_key::{Dice, Host, KEY};

impl Host {
    fn take(&self, copy: &KeyState) {
        self.store.apply_copy(copy, true);
    }

    /// The steps of a hinted handoff.
    fn hand_off(&self, to: &Host, term: u64) {
        let Some(copy) = self.copy() else { return };
        let sent = self.own_share(&copy.state);
        match to.store.merge_handoff(&copy, Term::with_count(term)) {
            Joined::Merged(state) => match sent {
                Some(sent) => self.store.acknowledge_share(KEY, &sent, &state),
                None => self.take(&KeyState { key: copy.key, state }),
            },
            Joined::Ended(Some(state)) => self.take(&KeyState { key: copy.key, state }),
            Joined::Ended(None) | Joined::Early | Joined::Full => {}
        }
    }

    fn compact(&self, term: u64, gone: &[u64]) -> bool {
        self.store.compact(KEY, Term::with_count(term), &|origin| gone.contains(&origin))
    }
}

const fn owner(term: u64) -> WriteRole {
    WriteRole::Owner { term: Term::with_count(term) }
}

/// An owner with the shares of two that were owners before it.
fn heir() -> (Host, Host, Host) {
    let (a, b, c) = (Host::new(1_000_000), Host::new(1_000_000), Host::new(1_000_000));
    a.store.incr(KEY, 10, None, owner(1)).unwrap();
    b.take(&a.copy().unwrap());
    b.store.adopt_as_owner(KEY, Term::with_count(2), true);
    b.store.incr(KEY, 5, None, owner(2)).unwrap();
    c.take(&b.copy().unwrap());
    c.store.adopt_as_owner(KEY, Term::with_count(3), true);
    c.store.incr(KEY, 1, None, owner(3)).unwrap();
    (a, b, c)
}

#[test]
fn shares_become_one_and_late_copies_of_them_count_nothing() {
    let (a, b, c) = heir();
    let late = [a.copy().unwrap(), b.copy().unwrap()];
    assert!(c.compact(3, &[a.origin(), b.origin()]));
    assert!(!c.compact(3, &[a.origin(), b.origin()]), "there is nothing left to fold");
    assert_eq!((c.value(), c.shares().iter().filter(|share| !share.is_compaction()).count()), (Some(16), 1));
    for copy in &late {
        c.take(copy);
        c.store.merge_handoff(copy, Term::with_count(3));
        assert_eq!(c.value(), Some(16));
    }
    let d = Host::new(1_000_000);
    for copy in [&late[1], &c.copy().unwrap(), &late[0], &late[1]] {
        d.take(copy);
    }
    assert_eq!(d.value(), Some(16));
    assert_eq!(c.store.incr(KEY, 1, None, owner(3)).unwrap().value, 17);
    for host in [&c, &d] {
        host.store.verify().unwrap();
    }
}

#[test]
fn one_that_was_taken_for_gone_counts_on() {
    let (a, b, c) = heir();
    a.take(&c.copy().unwrap());
    a.store.incr(KEY, 4, None, WriteRole::Degraded).unwrap();
    assert!(c.compact(3, &[a.origin(), b.origin()]));
    for _ in 0..2 {
        a.hand_off(&c, 3);
        assert_eq!((a.value(), c.value(), a.store.rescan_dirty()), (Some(20), Some(20), 0));
    }
    // A host that forgot its copies goes on from the compacted amount.
    let mut page = Some(0);
    while let Some(from) = page {
        page = b.store.forget_copies(from, &Inherited::default()).unwrap();
    }
    b.take(&c.copy().unwrap());
    b.store.incr(KEY, 2, None, WriteRole::Degraded).unwrap();
    b.hand_off(&c, 3);
    assert_eq!((b.value(), c.value(), b.store.rescan_dirty()), (Some(22), Some(22), 0));
}

#[test]
fn what_two_sides_of_a_partition_compaction_counts_once() {
    let (a, b, c) = heir();
    b.take(&c.copy().unwrap());
    assert!(c.compact(3, &[a.origin()]) && b.compact(3, &[a.origin()]));
    b.store.incr(KEY, 3, None, WriteRole::Degraded).unwrap();
    for _ in 0..2 {
        b.hand_off(&c, 3);
        b.take(&c.copy().unwrap());
        assert_eq!((b.value(), c.value()), (Some(19), Some(19)));
    }
}

#[test]
fn compactions_go_when_nobody_can_have_copies_of_what_they_cover() {
    let (a, b, c) = heir();
    assert!(c.compact(3, &[a.origin(), b.origin()]));
    assert_eq!(c.shares().len(), 3);
    let with_compactions = c.copy().unwrap();
    c.hand.fetch_add(COMPACTION_KEPT_S * 1_000, Ordering::Relaxed);
    assert!(c.compact(3, &[]));
    assert_eq!((c.value(), c.shares().len()), (Some(16), 1));
    // A copy that still has them learns nothing wrong.
    let d = Host::new(1_000_000);
    d.take(&b.copy().unwrap());
    d.take(&with_compactions);
    d.take(&c.copy().unwrap());
    assert_eq!(d.value(), Some(16));
    d.store.verify().unwrap();
    c.store.verify().unwrap();
}

// -- histories

/// Forks of ownership, compactions on any side and of any host (gone or not), hosts that are replaced after they have
/// told all, and copies that come again, late and out of order.
fn history(seed: u64, compactions: &mut u32) -> Result<(), String> {
    let mut dice = Dice(seed);
    let n = 2 + dice.below(3);
    let mut hosts: Vec<Host> = (0..n).map(|i| Host::new(1_000_000 + i as u64 * 50_000)).collect();
    let (mut term, mut terms) = (1, vec![1; n]);
    let (mut side, mut view) = (vec![0; n], vec![0; n]);
    let (mut due, mut late, mut origins) = (0_i64, Vec::new(), Vec::new());
    origins.extend(hosts.iter().map(Host::origin));
    for _ in 0..20 + dice.below(150) {
        let (chance, i) = (dice.chance(), dice.below(n));
        hosts[i].hand.fetch_add(dice.below(3) as u64, Ordering::Relaxed);
        if chance < 0.05 {
            side.iter_mut().for_each(|side| *side = dice.below(2));
        } else if chance < 0.10 {
            side.fill(0);
        } else if chance < 0.13 {
            // Everybody takes what it has; then it is gone.
            if let Some(copy) = hosts[i].copy() {
                hosts.iter().for_each(|host| _ = host.store.apply_copy(&copy, false));
            }
            hosts[i] = Host::new(hosts[i].hand.load(Ordering::Relaxed));
            origins.push(hosts[i].origin());
            terms[i] = 0;
            view[i] = (0..n).find(|j| *j != i && side[*j] == side[i]).unwrap_or(i);
            if view[i] == i {
                term += 1;
                terms[i] = term;
            }
        } else if chance < 0.25 {
            let new = (0..n).find(|j| side[*j] == side[i]).unwrap_or(i);
            if view[i] != new {
                view[i] = new;
                if new == i {
                    term += 1;
                    terms[i] = term;
                    hosts[i].store.adopt_as_owner(KEY, Term::with_count(term), true);
                }
            }
        } else if chance < 0.40 {
            if view[i] == i {
                let gone: Vec<u64> = origins.iter().copied().filter(|_| dice.chance() < 0.5).collect();
                *compactions += u32::from(hosts[i].compact(terms[i], &gone));
            }
        } else if chance < 0.48 {
            if let Some(copy) = hosts[i].copy() {
                late.push(copy);
            }
        } else if chance < 0.58 {
            if !late.is_empty() {
                let copy: &KeyState = &late[dice.below(late.len())];
                match view[i] == i {
                    true => _ = hosts[i].store.merge_handoff(copy, Term::with_count(terms[i])),
                    false => _ = hosts[i].store.apply_copy(copy, dice.chance() < 0.5),
                }
            }
        } else if chance < 0.80 {
            let by = [1, 1, 1, 2, 5, -1][dice.below(6)];
            let j = view[i];
            let reachable = j == i || side[j] == side[i] && view[j] == j;
            let (at, role) = if reachable { (j, owner(terms[j])) } else { (i, WriteRole::Degraded) };
            hosts[at].store.incr(KEY, by, None, role).map_err(|error| error.to_string())?;
            due += by;
        } else {
            let j = dice.below(n);
            if i != j && side[i] == side[j] {
                match (view[i] == i, hosts[i].copy()) {
                    (true, Some(copy)) => hosts[j].take(&copy),
                    _ => hosts[i].hand_off(&hosts[j], terms[j].max(terms[i])),
                }
            }
        }
    }
    term += 1;
    hosts[0].store.adopt_as_owner(KEY, Term::with_count(term), true);
    for round in 0..3 {
        hosts[1..].iter().for_each(|host| host.hand_off(&hosts[0], term));
        if round == 0 {
            hosts[0].compact(term, &origins);
        }
        late.iter().for_each(|copy| _ = hosts[0].store.merge_handoff(copy, Term::with_count(term)));
        if let Some(copy) = hosts[0].copy() {
            hosts[1..].iter().for_each(|host| host.take(&copy));
        }
    }
    for (index, host) in hosts.iter().enumerate() {
        host.store.verify()?;
        if host.value().unwrap_or(0) != due || host.lost() != 0 {
            return Err(format!("host {index} has {:?}, due {due}: {:#?}", host.value(), host.shares()));
        }
        if index != 0 && host.store.rescan_dirty() != 0 {
            return Err(format!(
                "a share of host {index} is still pending: {:#?} {:#?}",
                host.shares(),
                hosts[0].shares()
            ));
        }
    }
    Ok(())
}

#[test]
fn random_histories_with_compactions_end_exact() {
    let mut compactions = 0;
    let wrong: Vec<(u64, String)> =
        (0..2_000).filter_map(|seed| history(seed, &mut compactions).err().map(|error| (seed, error))).collect();
    assert!(wrong.is_empty(), "{} wrong, first {}: {}", wrong.len(), wrong[0].0, wrong[0].1);
    assert!(compactions > 100, "only {compactions} compactions changed an entry");
}
