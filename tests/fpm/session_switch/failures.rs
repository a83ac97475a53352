//! One store of a pair fails, or an operator ends sessions.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::thread;

use support::fpm::becomes;

use super::site::{KINDS, Site, Visitor};
use super::{OURS_FIRST, REDIS, REDIS_FIRST};

const DIFFER: &str = "the two session stores may differ";

/// Runs `meanwhile` while a request of each visitor has its session open. Returns what these requests have logged.
fn while_open(site: &Site, visitors: &mut [Visitor], meanwhile: impl FnOnce()) -> Vec<String> {
    let holding = site.client(0).count("holding") as usize + visitors.len();
    thread::scope(|scope| {
        let gate = File::create(site.dir.path().join("gate")).expect("a file");
        // SAFETY: the descriptor is open.
        assert_eq!(unsafe { libc::flock(gate.as_raw_fd(), libc::LOCK_EX) }, 0);
        let requests: Vec<_> =
            visitors.iter_mut().map(|visitor| scope.spawn(|| site.visit_with_log(visitor, 0, "add,hold"))).collect();
        becomes(&site.client(0), "(int)ephpm_kv_get('holding')", &holding.to_string());
        meanwhile();
        drop(gate);
        requests.into_iter().map(|request| request.join().expect("a reply")).collect()
    })
}

#[test]
fn the_death_of_redis_fails_requests_only_if_it_is_the_primary() {
    let site = Site::start(&[]);
    site.set_all(OURS_FIRST);
    let mut visitors = KINDS.map(|kind| site.visitor(kind, 0, &[]));
    for log in while_open(&site, &mut visitors, || site.kill_redis()) {
        assert!(log.contains(DIFFER) && !log.contains("Fatal") && !log.contains("Warning"), "{log}");
    }
    site.set(2, REDIS_FIRST);
    for mut visitor in visitors {
        assert_eq!(site.send(&visitor, 2, "add").status, 500, "{visitor:?}");
        for actions in ["add", "regenerate", "look", "logout", "look"] {
            site.visit_with_log(&mut visitor, 1, actions);
        }
    }
    site.assert_harmless("without Redis");
}

#[test]
fn as_the_secondary_our_store_fails_a_request_only_for_its_lock() {
    let site = Site::start(&["ephpm_kv.session_lock_wait=1"]);
    site.set_all(REDIS_FIRST);
    for kind in KINDS {
        let mut visitor = site.visitor(kind, 0, &[]);
        let log = site.visit_with_log(&mut visitor, 1, "add,grow");
        assert!(log.contains(DIFFER) && log.contains("ephpm_kv.value_max"), "{kind}: {log}");
        site.visit_with_log(&mut visitor, 2, "add");
    }
    site.assert_harmless("sessions that are too long");

    let visitors = ["php", "symfony"].map(|kind| site.visitor(kind, 0, &[]));
    while_open(&site, &mut visitors.clone(), || {
        for reply in visitors.map(|visitor| site.send(&visitor, 1, "look")) {
            assert!(reply.status == 500 && !reply.errors.contains(DIFFER), "{reply:?}");
        }
    });
}

#[test]
fn an_operator_ends_a_session_in_both_stores() {
    let site = Site::start(&[]);
    site.set_all(REDIS_FIRST);
    let [idle, mut open] = [(); 2].map(|()| KINDS.map(|kind| site.visitor(kind, 0, &["name"])));
    let all = [idle, open.clone()].concat();
    while_open(&site, &mut open, || {
        assert_eq!(site.client(1).eval("ephpm_kv_end_sessions('anne')"), "6");
        for Visitor { id, kind, .. } in &all {
            let application = if *kind == "laravel" { "hash('xxh3', session_name()) . '.'" } else { "''" };
            let mark = format!("ephpm_kv_get('session:{{' . {application} . '{id}}}:user')");
            becomes(&site.client(0), &mark, "\"ended\"");
        }
    });
    site.set(2, REDIS);
    for (visitor, host) in all.iter().flat_map(|visitor| [0, 0, 2].map(|host| (visitor, host))) {
        site.visit(&mut Visitor { count: 0, ..visitor.clone() }, host, "look");
    }
    site.assert_harmless("after the end");
}
