//! Sessions of PHP, Laravel and Symfony go from a real Redis to ephpm_kv and back, by the steps of `docs/SWITCHING.md`.

mod failures;
mod site;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use site::{HOSTS, Harm, KINDS, Site, Visitor};
use support::fpm::client::Request;
use support::size;

const REDIS: &str = "redis";
const REDIS_FIRST: &str = "redis+ephpm_kv";
const OURS_FIRST: &str = "ephpm_kv+redis";
const OURS: &str = "ephpm_kv";
const WAIT: &str = "wait";

/// The stores at the start, and the four steps.
const THERE: [&str; 5] = [REDIS, REDIS_FIRST, WAIT, OURS_FIRST, OURS];
const BACK: [&str; 5] = [OURS, OURS_FIRST, WAIT, REDIS_FIRST, REDIS];

/// Takes the steps host by host. While the hosts differ, visitors write and log out on both sorts.
fn switch(site: &Site, steps: &[&'static str], deploy: fn(&Site, usize, &'static str)) {
    // A request would repair a wrong copy, so these make as few as they can.
    let mut idle: Vec<Visitor> = KINDS.map(|kind| site.visitor(kind, 0, &["add"])).into();
    for &step in steps {
        if step == WAIT {
            wait_a_lifetime(site, &mut idle);
            continue;
        }
        deploy(site, 0, step);
        // One visitor goes from the changed host to an unchanged one, and one the other way.
        for (kind, first) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, HOSTS - 1)]) {
            for action in ["add", "logout"] {
                site.visit(&mut site.visitor(kind, first, &[action]), first, "look");
                idle.push(site.visitor(kind, first, &[action]));
            }
        }
        (1..HOSTS).for_each(|host| deploy(site, host, step));
    }
    idle.iter_mut().enumerate().for_each(|(host, visitor)| site.visit(visitor, host, "add"));
}

/// Each idle visitor that is logged in only reads once, to keep its session. All else expires, by its real expiry.
fn wait_a_lifetime(site: &Site, idle: &mut Vec<Visitor>) {
    // The stores' clocks are coarse. The pauses keep the expiries from before and after apart.
    const GAP: Duration = Duration::from_millis(300);
    // Both stores have these already, and must renew them without a write.
    idle.extend(KINDS.map(|kind| site.visitor(kind, 0, &[])));
    thread::sleep(GAP);
    let since = UNIX_EPOCH.elapsed().expect("a time").as_secs_f64();
    thread::sleep(GAP / 3);
    for (host, visitor) in idle.iter_mut().filter(|visitor| visitor.count > 0).enumerate() {
        site.visit(visitor, host, "read");
    }
    let ids: Vec<&str> = idle.iter().map(|visitor| visitor.id.as_str()).collect();
    let request = Request::new("switch_expiry.php").arg("site", site.dir.path().display()).arg("since", since);
    for host in 0..HOSTS {
        site.client(host).body(request.clone().arg("ids", ids.join(" ")));
    }
}

/// Adds on all hosts at the same time. Only a lock keeps every write.
fn add_at_once(site: &Site, visitor: &mut Visitor) {
    thread::scope(|scope| {
        for host in 0..HOSTS {
            let visitor = &*visitor;
            scope.spawn(move || assert_eq!(site.send(visitor, host, "slow,add").errors, ""));
        }
    });
    visitor.count += HOSTS;
}

/// One round of a visitor that stays through the whole test.
fn browse(site: &Site, visitor: &mut Visitor, round: usize) {
    let mut old_cookie = Visitor { count: 0, ..visitor.clone() };
    site.visit(visitor, round, "add,regenerate");
    site.visit(&mut old_cookie, round + 1, "look");
    site.visit(visitor, round + 1, "add");
    // The frameworks' handlers for Redis have no lock.
    if visitor.kind == "php" {
        add_at_once(site, visitor);
    }
    site.visit(visitor, round + 2, "look");
}

#[test]
fn no_visitor_notices_the_way_there_and_back() {
    let site = &Site::start(&[]);
    thread::scope(|scope| {
        // The traffic ends when these are dropped, also in a panic.
        let _running = KINDS.map(|kind| {
            let (running, ended) = mpsc::channel::<()>();
            let mut visitor = site.visitor(kind, 0, &[]);
            scope.spawn(move || {
                let pause = Duration::from_millis(size(400, 100));
                for round in (0..).take_while(|_| ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)) {
                    browse(site, &mut visitor, round);
                }
                assert!(visitor.count > 1, "{visitor:?}");
            });
            running
        });
        switch(site, &THERE[1..], Site::reload);
        site.assert_harmless("there");
        switch(site, &BACK[1..], Site::reload);
    });
    site.assert_harmless("back");
    println!("{:?} requests", site.requests);
}

#[test]
fn each_skipped_step_harms_each_kind_of_session() {
    let site = Site::start(&[]);
    for (way, skipped) in
        [THERE, BACK].into_iter().take(size(1, 2)).flat_map(|way| [1, 2, 3].map(|skipped| (way, way[skipped])))
    {
        site.set_all(way[0]);
        let steps: Vec<&str> = way[1..].iter().copied().filter(|step| *step != skipped).collect();
        switch(&site, &steps, Site::set);
        let harms = std::mem::take(&mut *site.harms.lock().expect("the harms"));
        for kind in KINDS {
            for harm in [Harm::LoggedOut, Harm::LostWrite, Harm::UndoneLogout] {
                assert!(harms.contains(&(kind, harm)), "{steps:?}: only {harms:?}");
            }
        }
    }
}

#[test]
fn a_quick_way_back_is_harmless_without_strict_mode_and_locks_in_redis() {
    let site = Site::start(&["session.use_strict_mode=0", "redis.session.locking_enabled=0"]);
    switch(&site, &[REDIS_FIRST, WAIT, OURS_FIRST, REDIS_FIRST, REDIS], Site::set);
    site.assert_harmless("back");

    site.set_all(REDIS_FIRST);
    site.set(0, OURS_FIRST);
    for kind in ["php", "symfony"] {
        let mut visitor = site.visitor(kind, 0, &[]);
        for round in 0..10 {
            add_at_once(&site, &mut visitor);
            site.visit(&mut visitor, round, "look");
        }
    }
    site.assert_harmless("simultaneous requests");
}
