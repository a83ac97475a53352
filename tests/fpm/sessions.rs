//! Sessions (`session.save_handler = ephpm_kv`) on three hosts survive concurrent requests, kills and pauses.

use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use support::fpm::client::{Client, Request};
use support::fpm::load::pause;
use support::fpm::master::{Fpm, Plan};
use support::fpm::{plans, proc, ready, start_all};
use support::{PATIENCE, assert_in_time, poll};
use tempfile::TempDir;

/// Hosts on which a lock that is not released outlasts every wait for it. `change` gets the index of each.
fn three_hosts(change: impl Fn(usize, Plan) -> Plan) -> (Vec<Fpm>, Vec<Client>) {
    let plans = plans(3).into_iter().enumerate().map(|(index, plan)| {
        let plan = plan.php(&["session.save_handler=ephpm_kv", "session.use_strict_mode=1", "session.use_cookies=0"]);
        change(index, plan.php(&["extension=posix.so"]).set("session_lock_ttl", "3600").set("session_lock_wait", "50"))
    });
    let hosts = start_all(&plans.collect::<Vec<_>>());
    let clients = hosts.iter().map(|host| host.client(0)).collect();
    (hosts, clients)
}

fn visit(id: &str) -> Request {
    Request::new("native_session.php").arg("id", id)
}

/// Sends a request. Returns the session id, the visit count, whether the write succeeded, and the TTL in ms.
fn said(client: &Client, request: Request) -> (String, u64, bool, i64) {
    let body = client.body(request);
    let lines: Vec<&str> = body.lines().collect();
    let [id, visits, written, left] = lines[..] else { panic!("{body}") };
    (id.to_owned(), visits.parse().expect("a number"), written == "written", left.parse().expect("milliseconds"))
}

#[test]
fn concurrent_session_requests_are_serialized_and_lose_no_write() {
    let (_hosts, clients) = three_hosts(|_, plan| plan.php(&["session.gc_maxlifetime=600"]));
    let (id, first, written, left) = said(&clients[0], visit(""));
    assert!((first, written) == (1, true) && (500_000..=600_000).contains(&left), "{left}");
    let rounds = 20;
    std::thread::scope(|scope| {
        for client in clients.iter().chain(&clients) {
            let id = &id;
            scope.spawn(move || (0..rounds).for_each(|_| assert_eq!(said(client, visit(id)).0, *id, "still the same")));
        }
    });
    for client in &clients {
        let (_, visits, ..) = said(client, visit(&id).arg("count", 0));
        assert_eq!(visits, 1 + 6 * rounds, "{}", client.name);
    }
    let (other, visits, ..) = said(&clients[1], visit("madeup"));
    assert_eq!((other != "madeup", visits), (true, 1), "an id that nobody gave out is not taken");
}

#[test]
fn the_session_lock_of_a_killed_worker_is_released() {
    let (_hosts, clients) = three_hosts(|_, plan| plan);
    for round in 0..9 {
        let (id, ..) = said(&clients[0], visit(""));
        clients[round % 3].send(visit(&id).arg("die", 1)).expect_err("no answer");
        let begun = Instant::now();
        let (_, visits, written, _) = said(&clients[round / 3], visit(&id));
        assert_eq!((visits, written), (2, true), "what the killed one changed was not written");
        assert_in_time("the next request", begun.elapsed(), Duration::from_secs(1));
    }
}

#[test]
fn a_briefly_paused_node_leaves_no_session_locked() {
    let (hosts, clients) = three_hosts(|_, plan| plan.set("timeout_ms", "50"));
    let ids: Vec<String> = (0..80).map(|_| said(&clients[0], visit("")).0).collect();
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (thread, ids) in ids.chunks(10).enumerate() {
            let (client, over) = (&clients[2 * (thread % 2)], &over);
            scope.spawn(move || {
                for id in ids.iter().cycle().take_while(|_| !over.load(Ordering::Relaxed)) {
                    client.body(visit(id));
                    pause();
                }
            });
        }
        let node = hosts[1].nodes()[0];
        for _ in 0..5 {
            std::thread::sleep(Duration::from_millis(300));
            proc::signal(node, libc::SIGSTOP);
            std::thread::sleep(Duration::from_millis(200));
            proc::signal(node, libc::SIGCONT);
        }
        over.store(true, Ordering::Relaxed);
    });
    ready(&clients, 3);
    ids.iter().for_each(|id| _ = said(&clients[2], visit(id)));
}

#[test]
fn session_lock_expiry_admits_other_requests_and_rejects_the_stale_write() {
    let (_hosts, clients) = three_hosts(|index, plan| match index {
        0 => plan.set("session_lock_ttl", "1"),
        1 => plan.set("session_lock_wait", "1"),
        _ => plan,
    });
    let (id, ..) = said(&clients[0], visit(""));
    let first = while_open(&clients[2], &id, || {
        let begun = Instant::now();
        let refused = clients[1].body(visit(&id));
        assert!(refused.starts_with("refused") && begun.elapsed() >= Duration::from_secs(1), "{refused}");
    });
    assert_eq!(first, (2, true));
    let stale = while_open(&clients[0], &id, || assert_eq!(said(&clients[2], visit(&id)).1, 3));
    assert_eq!(stale, (3, false), "another has had it since");
    assert_eq!(said(&clients[2], visit(&id).arg("count", 0)).1, 3, "the one that came later");

    // If no other request opened the session meanwhile, a late write succeeds.
    let (_, visits, written, _) = said(&clients[0], visit(&id).arg("hold", 2));
    assert_eq!((visits, written), (4, true));

    // A worker that dies leaves the session as it was, and its lock ends.
    clients[0].send(visit(&id).arg("die", 1)).expect_err("no answer");
    assert_eq!(said(&clients[2], visit(&id)).1, 5);
}

/// Runs `meanwhile` while a request has the session open. Returns its visit count, and whether its write succeeded.
fn while_open(client: &Client, id: &str, meanwhile: impl FnOnce()) -> (u64, bool) {
    let dir = TempDir::new().expect("a directory");
    std::fs::set_permissions(&dir, PermissionsExt::from_mode(0o777)).expect("permissions");
    let gate = &dir.path().join("gate");
    std::thread::scope(|scope| {
        let request = scope.spawn(|| said(client, visit(id).arg("gate", gate.display())));
        poll("it is open", PATIENCE, || gate.metadata().map_err(|error| error.to_string()));
        meanwhile();
        std::fs::remove_file(gate).expect("the gate");
        let (_, visits, written, _) = request.join().expect("an answer");
        (visits, written)
    })
}

fn signal_all(host: &Fpm, signal: i32) {
    [vec![host.master()], host.workers(), host.nodes()].concat().into_iter().for_each(|pid| proc::signal(pid, signal));
}

#[test]
fn sessions_survive_failover_and_restart() {
    let (mut hosts, clients) = three_hosts(|_, plan| plan.set("join_wait_ms", "60000"));
    let ids: Vec<String> = (0..12).map(|_| said(&clients[0], visit("")).0).collect();
    let mut visits = 1;
    let mut all_visit = |client: &Client| {
        visits += 1;
        for id in &ids {
            let (same, seen, written, _) = said(client, visit(id));
            assert_eq!((&same, seen, written), (id, visits, true), "{}", client.name);
        }
    };
    signal_all(&hosts[2], libc::SIGKILL);
    hosts[2].wait();
    let live = "array_filter(ephpm_kv_info()['members'], fn($member) => $member['live'])";
    let owned = format!("[count($live = {live}), array_sum(array_column($live, 'owner_slots'))]");
    poll("a round of visits after the takeover", PATIENCE, || {
        let before = clients[0].eval(&owned);
        clients[..2].iter().for_each(&mut all_visit);
        if before == "[2,16384]" { Ok(()) } else { Err(before) }
    });
    let again = Fpm::start(&hosts[2].plan);
    all_visit(&again.client(0));
}

#[test]
fn a_paused_host_loses_its_session_lock_and_overwrites_nothing() {
    let (hosts, clients) = three_hosts(|_, plan| plan.set("timeout_ms", "200"));
    let (id, ..) = said(&clients[0], visit(""));
    while_open(&clients[0], &id, || {
        signal_all(&hosts[0], libc::SIGSTOP);
        let seen = [1, 2].map(|host| clients[host].send(visit(&id)).is_ok());
        signal_all(&hosts[0], libc::SIGCONT);
        assert_eq!(seen, [true; 2]);
    });
    ready(&clients, 3);
    assert_eq!(said(&clients[1], visit(&id).arg("count", 0)).1, 3);
}
