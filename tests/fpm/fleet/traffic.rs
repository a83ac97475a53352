//! Visitors behind a load balancer. Each has a session and a counter, and sends each request to another host.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use support::fpm::client::{Client, Request};
use support::poll;

use super::LIMIT;

const THREADS: usize = 4;
const VISITORS_EACH: usize = 25;
/// The pause of a thread after a page. It leaves processor time for the nodes.
const PAUSE: Duration = Duration::from_millis(20);

/// One answered request.
pub struct Page {
    pub begun: Instant,
    pub ended: Instant,
    /// The owner of the counter.
    pub owner: String,
    pub is_degraded: bool,
}

pub struct Visitor {
    /// The key of its counter.
    pub key: String,
    pub pages: Vec<Page>,
    /// The visits that its session has counted.
    pub visits: usize,
    session: String,
}

impl Visitor {
    fn new(number: usize) -> Self {
        Self { key: format!("views:{number}"), pages: Vec::new(), visits: 0, session: String::new() }
    }

    fn visit(&mut self, host: &Client) {
        let begun = Instant::now();
        let body = host.body(Request::new("fleet_page.php").arg("id", &self.session).arg("key", &self.key));
        let [session, visits, owner, _, degraded] = body.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{}: {body}", host.name)
        };
        let is_known = session == self.session && visits != "1";
        assert!(is_known || self.pages.is_empty(), "{} is logged out on {}: {body}", self.session, host.name);
        (self.session, self.visits) = (session.to_owned(), visits.parse().expect(&body));
        self.pages.push(Page { begun, ended: Instant::now(), owner: owner.to_owned(), is_degraded: degraded == "1" });
    }
}

#[derive(Default)]
struct Balancer {
    /// A request holds the lock for reading.
    hosts: RwLock<Vec<Client>>,
    pages: AtomicUsize,
    has_ended: AtomicBool,
}

impl Balancer {
    fn serve(&self, first: usize) -> Vec<Visitor> {
        let mut visitors: Vec<Visitor> = (first..first + VISITORS_EACH).map(Visitor::new).collect();
        for index in (0..VISITORS_EACH).cycle().take_while(|_| !self.has_ended.load(Relaxed)) {
            let (visitor, hosts) = (&mut visitors[index], self.hosts.read().unwrap());
            visitor.visit(&hosts[(first + index + visitor.pages.len()) % hosts.len()]);
            drop(hosts);
            self.pages.fetch_add(1, Relaxed);
            std::thread::sleep(PAUSE);
        }
        visitors
    }
}

pub struct Traffic {
    balancer: Arc<Balancer>,
    threads: Vec<JoinHandle<Vec<Visitor>>>,
}

impl Traffic {
    pub fn start(hosts: Vec<Client>) -> Self {
        let balancer = Arc::new(Balancer { hosts: hosts.into(), ..Balancer::default() });
        let spawn = |number| {
            let balancer = balancer.clone();
            std::thread::spawn(move || balancer.serve(number * VISITORS_EACH))
        };
        Self { threads: (0..THREADS).map(spawn).collect(), balancer }
    }

    /// Sends further requests to these hosts. Returns when no other host has one.
    pub fn route_to(&self, hosts: Vec<Client>) {
        *self.balancer.hosts.write().unwrap() = hosts;
    }

    /// Waits for as many pages as there are visitors.
    pub fn await_round(&self) {
        let goal = self.balancer.pages.load(Relaxed) + THREADS * VISITORS_EACH;
        poll("a round of pages", LIMIT, || {
            assert!(!self.threads.iter().any(JoinHandle::is_finished), "a page has failed");
            let pages = self.balancer.pages.load(Relaxed);
            if pages >= goal { Ok(()) } else { Err(format!("{pages} of {goal}")) }
        });
    }

    pub fn finish(&mut self) -> Vec<Visitor> {
        self.balancer.has_ended.store(true, Relaxed);
        self.threads.drain(..).flat_map(|thread| thread.join().expect("all pages")).collect()
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.balancer.has_ended.store(true, Relaxed);
        self.threads.drain(..).for_each(|thread| _ = thread.join());
    }
}
