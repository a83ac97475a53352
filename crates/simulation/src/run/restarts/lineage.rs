//! Clusters that meet, and clusters that resume from an old snapshot.

use kv_store::segment::lineage::Identity;

use super::*;
use crate::host::Disk;

impl Restarts {
    /// The store of the owner of `name` among the hosts at `places`.
    fn owner_among(&self, places: &[HostIndex], name: &str) -> (Store, WriteRole) {
        let slot = kv_store::placement::slot(name.as_bytes());
        let mut machines = self.run.running().filter(|(host, ..)| places.contains(&host.place));
        let owner = machines.find_map(|(_, it, _)| Some((it.store.clone(), as_owner(it.segment.table(), slot)?)));
        owner.expect("an owner")
    }

    /// Adds `amount` to the counters `prefix` 0 to 39 at their owners among `places`, and to `sums`.
    fn count(&mut self, places: &[HostIndex], prefix: &str, amount: i64, sums: &mut BTreeMap<String, i64>) {
        for name in (0..40).map(|number| format!("{prefix}{number}")) {
            let (store, role) = self.owner_among(places, &name);
            store.incr(key(&name), amount, None, role).expect("an increment");
            *sums.entry(name).or_default() += amount;
        }
        self.run.pass(100);
    }

    /// Sets or deletes the values `prefix` 0 to 9 at their owners among `places`, and in `model`.
    fn put(&mut self, places: &[HostIndex], prefix: &str, value: Option<&str>, model: &mut Model) {
        for name in (0..10).map(|number| format!("{prefix}{number}")) {
            let (store, role) = self.owner_among(places, &name);
            match value {
                Some(value) => store.set(key(&name), value.as_bytes(), None, role).expect("a write"),
                None => _ = store.del(key(&name), role).expect("a delete"),
            }
            model.insert(name, value.map(str::to_owned));
        }
        self.run.pass(100);
    }

    /// Starts these hosts, and waits until all that run are ready.
    fn bring_up(&mut self, places: &[HostIndex]) {
        places.iter().for_each(|place| self.run.play(Fault::Start(*place)));
        self.until(|it| it.run.all_ready()).expect("ready hosts");
        self.run.pass(1_000);
    }

    fn leave_in_turn(&mut self, places: &[HostIndex]) {
        for place in places {
            let running = self.run.running().count();
            self.run.play(Fault::Leave(*place));
            self.until_running(running - 1).expect("a leave");
            self.run.pass(500);
        }
    }

    fn identities(&self) -> BTreeSet<Identity> {
        self.run.running().map(|(_, machine, _)| machine.segment.annex().lineage.get().identity).collect()
    }

    /// Fails unless every host has these keys and one agreed identity within `ms`, and a while later.
    fn ends_with(&mut self, sums: BTreeMap<String, i64>, mut model: Model, ms: u64) {
        model.extend(sums.into_iter().map(|(name, sum)| (name, Some(sum.to_string()))));
        for pause_ms in [ms, 4_000] {
            self.run.pass(pause_ms);
            for (host, machine, _) in self.run.running() {
                let found = model.iter().map(|(name, expected)| (name, read(&machine.store, name), expected));
                let wrong: Vec<_> = found.filter(|(_, found, expected)| found.as_ref() != Ok(*expected)).collect();
                let (seed, count) = (self.run.seed, wrong.len());
                assert!(
                    wrong.is_empty(),
                    "seed {seed}: {count} wrong on {}: {:?}",
                    host.node_id,
                    &wrong[..count.min(8)]
                );
            }
        }
        assert_eq!(self.run.all_ready(), Ok(()));
        assert!(matches!(Vec::from_iter(self.identities())[..], [identity] if identity.is_agreed()));
    }
}

type Model = BTreeMap<String, Option<String>>;

#[test]
fn two_clusters_that_meet_become_one_with_every_count() {
    for seed in 1..=number("EPHPM_KV_SIM_SEEDS").unwrap_or(crate::size(1, 3)) {
        let mut it = Restarts::with(seed, |random| Restarts::plan(6, random), false);
        // The invariants are those of one cluster.
        it.is_checked = false;
        let sides = [[0, 2, 4], [1, 3, 5]];
        let lines: Vec<_> = (0..6).flat_map(|a| (0..6).map(move |b| (a, b))).filter(|(a, b)| a % 2 != b % 2).collect();
        it.run.play(Fault::Cut { lines: lines.clone(), data: true, gossip: true });
        // Each side waits for the other's seeds before it founds a cluster.
        (0..6).for_each(|place| it.run.play(Fault::Start(place)));
        it.run.pass(5_000);
        it.bring_up(&[]);
        assert_eq!(it.identities().len(), 2, "seed {seed}: one for each side");
        let (mut sums, mut model) = Default::default();
        for (side, prefix) in sides.iter().zip(["even", "odd"]) {
            it.count(side, "both", 1 + side[0] as i64 * 100, &mut sums);
            it.count(side, prefix, 7, &mut sums);
            it.put(side, &format!("value-{prefix}"), Some(prefix), &mut model);
        }
        // Now some shares belong to no running host, and some owners have no share.
        it.leave_in_turn(&[4, 5]);
        it.run.play(Fault::Mend { lines });
        it.ends_with(sums, model, 3_000);
    }
}

/// Host 2 is restored from a backup and starts first. `alone_ms`: for how long it runs before each of its restarts.
fn restore(seed: u64, backup_age_ms: u64, alone_ms: &[u64], together: bool) {
    let mut it = Restarts::with(seed, |random| Restarts::plan(3, random), false);
    let (all, mut sums, mut model) = ([0, 1, 2], BTreeMap::new(), Model::new());
    it.bring_up(&all);
    ["invoice", "reset", "ended"].iter().for_each(|prefix| it.count(&all, prefix, 100, &mut sums));
    for prefix in ["kept", "changed", "deleted", "changed-twice", "deleted-later"] {
        it.put(&all, prefix, Some("old"), &mut model);
    }
    it.leave_in_turn(&all);
    let backup = it.run.hosts[2].disk.as_ref().expect("a snapshot").snapshot.clone();

    let sleep =
        |it: &mut Restarts, ms| it.run.hosts.iter_mut().flat_map(|it| &mut it.disk).for_each(|it| it.base_ms += ms);
    sleep(&mut it, backup_age_ms);
    it.bring_up(&[2]);
    it.bring_up(&[0, 1]);
    it.count(&all, "invoice", 900, &mut sums);
    it.count(&all, "begun-twice", 20, &mut sums);
    for prefix in ["deleted", "reset", "ended"] {
        it.put(&all, prefix, None, &mut model);
    }
    sums.retain(|name, _| model.remove(name).is_none());
    it.count(&all, "reset", 3, &mut sums);
    ["added", "changed", "changed-twice"].iter().for_each(|prefix| it.put(&all, prefix, Some("new"), &mut model));
    it.run.pass(3_000);
    // As if their tombstones had been swept.
    for (_, machine, _) in it.run.running() {
        (0..5).for_each(|number| assert!(machine.store.drop_copy(key(&format!("deleted{number}")))));
    }
    it.leave_in_turn(&[0]);
    it.count(&all, "invoice", 10, &mut sums);
    it.leave_in_turn(&[1, 2]);

    let disk = it.run.hosts[2].disk.take().expect("a snapshot");
    it.run.hosts[2].disk = Some(Disk { snapshot: backup, ..disk });
    sleep(&mut it, 3_600_000);
    // The restored host breaks the invariants: it has lost writes that it had confirmed.
    it.is_checked = false;
    for (round, ms) in alone_ms.iter().enumerate() {
        it.bring_up(&[2]);
        ["invoice", "begun-twice", "ended"].iter().for_each(|prefix| it.count(&[2], prefix, 1, &mut sums));
        ["alone", "changed-twice"].iter().for_each(|prefix| it.put(&[2], prefix, Some("latest"), &mut model));
        it.put(&[2], "deleted-later", None, &mut model);
        it.run.pass(*ms);
        if together || round + 1 < alone_ms.len() {
            it.leave_in_turn(&[2]);
        }
    }
    let mut order = it.shuffled();
    order.retain(|place| together || *place != 2);
    for place in order {
        it.run.play(Fault::Start(place));
        let pause_ms = *it.run.random.pick(&[0, 200, 3_000]);
        it.run.pass(pause_ms);
    }
    it.ends_with(sums, model, 4_000);
}

#[test]
fn newer_snapshots_are_merged_into_a_cluster_that_resumed_from_a_backup() {
    for seed in 1..=number("EPHPM_KV_SIM_SEEDS").unwrap_or(crate::size(1, 2)) {
        restore(seed, 0, &[0], false);
        // Its cluster time passes that of the others.
        restore(seed, 86_400_000, &[20_000, 0], false);
        restore(seed, 600_000, &[seed % 2 * 20_000], true);
    }
}
