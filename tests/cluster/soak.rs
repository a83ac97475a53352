//! Memory, descriptors and threads stay flat during half an hour of increments in a full memory (`make soak`).

use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::host::Usage;
use support::load::Load;
use support::{PATIENCE, number, seed};

const SAMPLE: Duration = Duration::from_secs(10);

/// Allowed growth of a process's resident memory from the second fifth of the run to the last. The first fifth is
/// warm-up, in which pages are first touched.
const SLACK_KIB: u64 = 2_048;

/// Has each host cache a quarter of its memory in new pages, whose size depends on the round.
fn cache_pages(cluster: &mut Cluster, round: usize) {
    let len = [3_000, 600, 40_000][round % 3];
    for host in &mut cluster.hosts {
        let (name, count) = (&host.spec.name, (4 << 20) / len);
        let set = format!("ephpm_kv_set(\"page:{name}:{round}:$i\", str_repeat('p', {len}))");
        assert_eq!(host.run(&format!("for ($i = 0; $i < {count}; $i++) echo {set} ? '' : 'refused';")), "");
    }
}

#[test]
#[ignore = "half an hour; make soak"]
fn memory_descriptors_and_threads_stay_flat() {
    let time = Duration::from_secs(number("EPHPM_KV_SOAK_SECONDS", 1_800));
    let seed = seed();
    let mut cluster = Cluster::new(3);
    let load = Load::new(4, seed).with("prefix", "soak").with("keys", 50).with("low", -5).with("high", 9);
    let load = load.with("mix", "incr,incr_ttl,incr_by").with("ttl", 60).with("pause_us", 500).lasting(time);
    for (index, host) in cluster.hosts.iter_mut().enumerate() {
        // No log: it would grow by gigabytes.
        load.start_without_log(host, index);
    }
    (1..=3).for_each(|round| cache_pages(&mut cluster, usize::MAX - round));
    let started = Instant::now();
    let mut samples: Vec<Vec<Usage>> = Vec::new();
    println!(
        "{:>7}  {:>12}  {:>8}  {:>12}  {:>14}",
        "seconds", "max RSS KiB", "threads", "descriptors", "segment bytes"
    );
    while started.elapsed() + SAMPLE < time {
        std::thread::sleep(SAMPLE.min(time / 20));
        cache_pages(&mut cluster, samples.len());
        let sample: Vec<Usage> = cluster.hosts.iter_mut().flat_map(|host| host.usage()).collect();
        let used: u64 = cluster.hosts.iter_mut().map(|host| host.info().memory_used).sum();
        let most = |field: fn(&Usage) -> u64| sample.iter().map(field).max().unwrap_or(0);
        let sum = |field: fn(&Usage) -> u64| -> u64 { sample.iter().map(field).sum() };
        println!(
            "{:>7}  {:>12}  {:>8}  {:>12}  {used:>14}",
            started.elapsed().as_secs(),
            most(|usage| usage.rss_kib),
            sum(|usage| usage.threads),
            sum(|usage| usage.descriptors)
        );
        samples.push(sample);
    }
    // Single samples catch transient states, so compare the maxima of two periods.
    let parts = samples.len() / 5;
    assert!(parts > 0, "too short to judge");
    let (warm, last) = (&samples[parts..2 * parts], &samples[samples.len() - parts..]);
    let most = |stretch: &[Vec<Usage>], process: usize| {
        let of = |field: fn(&Usage) -> u64| stretch.iter().map(|sample| field(&sample[process])).max().unwrap_or(0);
        (of(|usage| usage.rss_kib), of(|usage| usage.threads), of(|usage| usage.descriptors))
    };
    let mut verdict = Vec::new();
    for (process, first) in samples[0].iter().enumerate() {
        let (before, after) = (most(warm, process), most(last, process));
        if after.0 > before.0 + SLACK_KIB || after.1 > before.1 || after.2 > before.2 {
            let pid = first.pid;
            verdict.push(format!("{pid}: (KiB, threads, descriptors) {before:?} became {after:?}"));
        }
    }
    for host in &mut cluster.hosts {
        support::load::wait(host, PATIENCE);
        // On a busy machine some calls miss their deadline, so degraded calls are only reported.
        let ops = |path: &str| format!("ephpm_kv_ops_total{{op=\"incr\",path=\"{path}\"}}");
        let [local, remote, degraded] = ["local", "remote", "degraded"].map(|path| host.metric(&ops(path)));
        println!("{}: {local} local, {remote} remote, {degraded} degraded increments", host.spec.name);
        assert!(host.metric("ephpm_kv_evictions_total") > 0.0 && host.metric("ephpm_kv_memory_full_total") == 0.0);
        assert!(local > 0.0 && remote > 0.0, "{}: the load counted nothing", host.spec.name);
    }
    println!("verdict: {}", if verdict.is_empty() { "flat" } else { "not flat" });
    assert!(verdict.is_empty(), "not flat: {verdict:#?}");
    cluster.quit();
}
