//! Computes which host would own a slot if owners followed from the numbered voter set, and compares that with the claims.
//! `docs/design/ownership.md` has the result.

use kv_store::placement::Order;

use super::super::{SEEDS, number, run_all};
use super::*;

/// Time between two samples, in milliseconds.
const SAMPLE_MS: u64 = 20;

/// Samples of one slot each.
#[derive(Debug, Default)]
struct Samples {
    all: u64,
    /// No owner holds the lease.
    claims_none: u64,
    sets_none: u64,
    /// Two owners hold the lease.
    claims_two: u64,
    sets_two: u64,
}

impl Samples {
    fn take(&mut self, run: &Run) {
        let holders = run.running().filter(|(_, machine, _)| machine.holds_lease_at(run.now));
        let holders: Vec<_> = holders
            .map(|(host, machine, process)| {
                let vote = process.node.membership.lock().vote().clone();
                let voters: Vec<String> =
                    vote.voters.into_iter().filter(|_| vote.number != 0).map(|it| it.node_id).collect();
                (host, machine.segment.table(), Order::new(&voters))
            })
            .collect();
        for slot in run.workload.keys.iter().map(|key| key.slot) {
            let claims = holders.iter().filter(|(_, table, _)| table.owns(slot)).count();
            let sets = holders.iter().filter(|(host, _, order)| order.first(slot, 1) == [&host.node_id]).count();
            self.all += 1;
            self.claims_none += u64::from(claims == 0);
            self.sets_none += u64::from(sets == 0);
            self.claims_two += u64::from(claims > 1);
            self.sets_two += u64::from(sets > 1);
        }
    }
}

fn compare(plan: fn(&mut Random) -> Plan, seeds: u64) -> Samples {
    let samples = Mutex::new(Samples::default());
    let play = |seed| {
        let mut run = Run::with(seed, plan, Injection::Nothing, false);
        (run.threads, run.visitors) = (Vec::new(), Vec::new());
        run.pass(run.plan.begin.max(2_000));
        while run.now < run.plan.heal {
            run.pass(SAMPLE_MS);
            samples.lock().take(&run);
        }
        Verdict::default()
    };
    run_all(1, seeds, play, |_| false);
    samples.into_inner()
}

#[test]
fn owners_that_follow_the_voter_set_would_be_missing_for_longer() {
    let faults = compare(Plan::new, number("EPHPM_KV_SIM_SEEDS").unwrap_or(SEEDS / 2));
    let death = compare(Plan::of_one_death_in_three, 4);
    println!("mixed faults: {faults:?}\none of three hosts dead for 10 s: {death:?}");
    assert!(faults.sets_none > faults.claims_none && death.sets_none > 3 * death.claims_none);
}
