//! Concurrent `setnx` calls have one winner, and an owner without a quorum grants no lock.

use std::time::Duration;

use support::cluster::Cluster;
use support::host::{Host, unescape};
use support::{PATIENCE, now_ns, number, poll, retry_after_stalls, size};

/// Time between two rounds, in nanoseconds: both hosts begin each at the same moment.
const ROUND_NS: u64 = 2_000_000;

/// One host's call in one round.
struct Attempt {
    start: u64,
    end: u64,
    won: bool,
    degraded: bool,
}

/// PHP code that tries for each lock when its turn comes, and prints start, end, outcome and degraded of each.
fn racing(host: &str, first: usize, rounds: u64, at: u64) -> String {
    format!(
        r#"for ($round = 0; $round < {rounds}; $round++) {{
            $begin = {at} + $round * {ROUND_NS};
            // Sleep to free the CPU, then spin so that both hosts start on time.
            $wait = intdiv($begin - hrtime(true), 1000) - 200;
            if ($wait > 0) {{ usleep($wait); }}
            while (hrtime(true) < $begin) {{}}
            $start = hrtime(true);
            $won = ephpm_kv_setnx("lock:" . ({first} + $round), "{host}");
            echo $start, ' ', hrtime(true), ' ', (int)$won, ' ', (int)ephpm_kv_degraded(), "\n";
        }}"#
    )
}

fn race(host: &mut Host, first: usize, rounds: u64, at: u64) -> Vec<Attempt> {
    let code = racing(&host.spec.name, first, rounds, at);
    let limit = Duration::from_nanos(rounds * ROUND_NS) * 5 + PATIENCE;
    let fields = ["run", &support::host::escape(&code)];
    let printed = host.ask_within(limit, &fields).unwrap_or_else(|reason| panic!("{}: {reason}", host.spec.name));
    let attempt = |line: &str| -> Attempt {
        let numbers: Vec<u64> = line.split(' ').map(|word| word.parse().expect(line)).collect();
        Attempt { start: numbers[0], end: numbers[1], won: numbers[2] == 1, degraded: numbers[3] == 1 }
    };
    unescape(&printed[0]).lines().map(attempt).collect()
}

#[test]
fn two_hosts_that_take_a_lock_at_once_have_one_winner() {
    let rounds = number("EPHPM_KV_LOCKS", size(200, 500));
    // Three hosts, so that a third of the locks is owned by neither of the two.
    let mut cluster = Cluster::new(3);
    let (mut met, mut winners) = (0, Vec::new());
    // On a busy machine the hosts seldom run at the same moment.
    poll("enough rounds in which both calls are under way at once", PATIENCE, || {
        let (at, first) = (now_ns() + 100_000_000, winners.len());
        let [ones, twos] = std::thread::scope(|scope| {
            let hosts = cluster.hosts.first_chunk_mut().expect("two hosts").each_mut();
            hosts.map(|host| scope.spawn(move || race(host, first, rounds, at))).map(|it| it.join().expect("a host"))
        });
        assert_eq!((ones.len() as u64, twos.len() as u64), (rounds, rounds));
        for (round, (one, two)) in (first..).zip(ones.iter().zip(&twos)) {
            assert!(!one.degraded && !two.degraded, "lock {round}: an answer without an owner");
            assert!(one.won != two.won, "lock {round}: {} winners", u32::from(one.won) + u32::from(two.won));
            met += u64::from(one.start < two.end && two.start < one.end);
            winners.push(if one.won { "host0" } else { "host1" });
        }
        if met * 4 > rounds { Ok(()) } else { Err(format!("{met} of {}", winners.len())) }
    });
    let rounds = winners.len();
    println!("{rounds} locks; in {met} rounds both calls were under way at once");

    // Every host sees the winner's value.
    let shown = format!("for ($i = 0; $i < {rounds}; $i++) {{ echo ephpm_kv_get(\"lock:$i\"), \"\\n\"; }}");
    for host in &mut cluster.hosts {
        poll(&format!("{} knows the winners", host.spec.name), PATIENCE, || {
            let printed = host.run(&shown);
            match printed.lines().zip(&winners).position(|(held, winner)| held != *winner) {
                None => Ok(()),
                Some(round) => Err(format!("lock {round} is {:?}", printed.lines().nth(round))),
            }
        });
    }
    cluster.quit();
}

#[test]
fn a_partitioned_owner_refuses_and_undoes_conditional_writes() {
    // With this timeout the owner answers before it detects the partition.
    let mut cluster = Cluster::with_impatient(3, "host0", 50);
    let keys = cluster.keys_owned_by("host0", "cut:", 4);
    let [lock, list, version, counter] = &keys[..] else { panic!("{keys:?}") };
    cluster.hosts[1].run(&format!("ephpm_kv_append('{list}', 'a;'); ephpm_kv_set('{version}', 'v1', 600);"));
    let held =
        format!("echo json_encode([ephpm_kv_get('{lock}'), ephpm_kv_get('{list}'), ephpm_kv_get('{version}')]);");
    let agreed = |cluster: &mut Cluster, expected: &str| {
        for host in &mut cluster.hosts {
            poll(&format!("{} holds {expected}", host.spec.name), PATIENCE, || match host.run(&held) {
                held if held == expected => Ok(()),
                held => Err(held),
            });
        }
    };
    agreed(&mut cluster, r#"[null,"a;","v1"]"#);

    // The owner holds the lease for another second, as the increment shows. Without it, it would refuse anyway.
    let code = format!(
        r#"set_error_handler(fn() => true);
        $told = [];
        foreach ([fn() => ephpm_kv_setnx('{lock}', 'mine', 600), fn() => ephpm_kv_append('{list}', 'b;'),
                  fn() => ephpm_kv_cas('{version}', 'v1', 'v2')] as $call) {{
            $told[] = [$call(), ephpm_kv_degraded()];
        }}
        ephpm_kv_incr('{counter}');
        $told[] = ephpm_kv_degraded();
        $left = ephpm_kv_ttl('{version}');
        echo json_encode([$told, $left > 500 && $left <= 600]);"#
    );
    retry_after_stalls("refusals under the lease", || {
        cluster.wait_ready();
        cluster.hosts[0].becomes(&format!("[ephpm_kv_owner('{lock}'), ephpm_kv_info()['reason']]"), r#"["host0",""]"#);
        cluster.hosts[1..].iter().for_each(Host::stop);
        let (told, known) = (cluster.hosts[0].run(&code), cluster.hosts[0].run(&held));
        cluster.hosts[1..].iter().for_each(|host| host.signal(libc::SIGCONT));
        assert!(told.starts_with("[[[false,true],[false,true],[false,true],"), "outcome and degraded of each: {told}");
        assert_eq!(known, r#"[null,"a;","v1"]"#);
        if told.ends_with(",false],true]") { Ok(()) } else { Err(format!("lease and TTL: {told}")) }
    });

    // The refused writes do not reappear.
    cluster.wait_ready();
    poll("somebody can have the lock", PATIENCE, || {
        match cluster.hosts[1].run(&format!("echo json_encode(ephpm_kv_setnx('{lock}', 'yours'));")) {
            won if won == "true" => Ok(()),
            won => Err(won),
        }
    });
    agreed(&mut cluster, r#"["yours","a;","v1"]"#);
    cluster.quit();
}
