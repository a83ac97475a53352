//! Buyers on all hosts take items from a stock by bounded increments, under the faults of a seed.

use kv_store::store::counter_value;

use super::super::history::Ret;
use super::*;

const STOCK: i64 = 150;

/// Returns the run, how many items were sold, and the counter at the end.
fn sale(seed: u64, injection: Injection) -> (Run, i64, i64) {
    let mut run = Run::new(seed, injection, false);
    (run.threads, run.visitors, run.workload.until) = (Vec::new(), Vec::new(), 0);
    run.workload.keys = vec![key_of(seed as usize, Use::Mixed)];
    while run.now < run.plan.heal {
        let place = run.random.below(run.hosts.len());
        if run.now >= run.plan.begin && run.is_awake(place) && run.random.chance(20) {
            let mut thread = Thread::new(place, 1, Random::new(0));
            thread.is_direct = run.random.chance(60);
            let buy = Op::IncrWithin { by: 1, bounds: 0..=STOCK, ttl_ms: None, kind: None };
            thread.call(run.now, 0, buy, &mut run.hosts[place], &mut run.workload);
            run.threads.push(thread);
        }
        run.step();
        run.threads.retain(Thread::is_busy);
    }
    run.heal();
    run.pass(AGREE_WITHIN_MS);
    let sold = run.workload.records.iter().filter(|record| matches!(record.ret, Ret::Value(_))).count() as i64;
    let state =
        check::keepers(&run, 0).find_map(|(_, machine)| machine.store.state(run.workload.keys[0].key.as_key()).ok()?);
    (run, sold, state.as_ref().and_then(counter_value).unwrap_or(0))
}

#[test]
fn no_fault_sells_more_than_the_stock_and_a_refused_call_takes_nothing() {
    let (seeds, mut sold_out) = (crate::number("EPHPM_KV_SIM_SEEDS").unwrap_or(crate::size(9, 30)), 0);
    for seed in 1..=seeds {
        let (run, sold, counter) = sale(seed, Injection::Nothing);
        let slot = run.workload.keys[0].slot;
        let exception = run.holders_died(slot, chronicle::Size::Small, 0, run.now).or(run.chronicle.second_cluster(0));
        assert!(exception.is_some() || sold <= STOCK.min(counter), "seed {seed}: {sold} sold, {counter} counted");
        assert!(
            !is_lossless(&run.plan) || exception.is_some() || sold == counter,
            "seed {seed}: {sold} sold, {counter} counted"
        );
        sold_out += u64::from(sold == STOCK);
    }
    assert!(sold_out >= seeds / 3, "only {sold_out} runs reached the bound");
}

#[test]
fn an_owner_that_ignores_an_undo_is_found() {
    let mut sales = (1..=100).map(|seed| sale(seed, Injection::DropUndo));
    assert!(sales.any(|(run, sold, counter)| run.chronicle.ends.is_empty() && sold != counter));
}
