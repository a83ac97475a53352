//! Three hosts beside a Redis, and visitors that know what their sessions must hold.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, RwLock};

use support::fpm::client::{Client, Request};
use support::fpm::fcgi::Reply;
use support::fpm::master::{Fpm, Plan};
use support::fpm::{plans, ready, start_all};
use support::sources::root;
use support::{PATIENCE, poll};
use tempfile::TempDir;

pub const HOSTS: usize = 3;
pub const KINDS: [&str; 3] = ["php", "laravel", "symfony"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Harm {
    LoggedOut,
    LostWrite,
    UndoneLogout,
}

#[derive(Clone, Debug)]
pub struct Visitor {
    pub kind: &'static str,
    /// The cookie's value.
    pub id: String,
    /// The count that the session must have; 0: logged out.
    pub count: usize,
}

struct Host {
    fpm: Fpm,
    /// Overrides php.ini in each request.
    stores: Option<&'static str>,
}

pub struct Site {
    hosts: Vec<RwLock<Host>>,
    redis: Mutex<Child>,
    pub dir: TempDir,
    /// What visitors have suffered, by their kind of session.
    pub harms: Mutex<BTreeSet<(&'static str, Harm)>>,
    pub requests: AtomicUsize,
}

impl Site {
    /// All hosts begin with only Redis. `more` are further lines of php.ini.
    pub fn start(more: &[&str]) -> Self {
        let dir = TempDir::new().expect("a directory");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).expect("permissions");
        assert!(Command::new("cp").arg("-r").arg(root().join("php")).arg(dir.path()).status().expect("cp").success());
        let socket = dir.path().join("redis.sock");
        let lines = [
            "extension=ctype",
            "extension=mbstring",
            "extension=tokenizer",
            "extension=igbinary",
            "extension=redis",
            "zend_extension=opcache",
            "opcache.file_update_protection=0",
            // A reload then need not compile the frameworks again.
            &format!("opcache.file_cache={}", dir.path().display()),
            "redis.session.locking_enabled=1",
            "redis.session.lock_retries=5000",
            "redis.session.lock_wait_time=2000",
            "session.use_strict_mode=1",
            "session.save_handler=redis",
            &format!("session.save_path=\"unix://{}\"", socket.display()),
        ];
        let plans: Vec<Plan> = plans(HOSTS).into_iter().map(|plan| plan.php(&lines).php(more)).collect();
        let hosts = start_all(&plans).into_iter().map(|fpm| RwLock::new(Host { fpm, stores: None })).collect();
        let mut redis = Command::new("redis-server");
        redis.args(["--port", "0", "--save", "", "--unixsocketperm", "777", "--unixsocket"]).arg(&socket);
        let redis = Mutex::new(redis.current_dir(dir.path()).stdout(Stdio::null()).spawn().expect("Redis runs"));
        let site = Self { hosts, redis, dir, harms: Mutex::default(), requests: AtomicUsize::new(0) };
        poll("Redis", PATIENCE, || UnixStream::connect(&socket).map_err(|error| error.to_string()));
        site
    }

    pub fn client(&self, host: usize) -> Client {
        self.hosts[host].read().expect("a host").fpm.client(0)
    }

    /// Edits a host's php.ini and reloads it. The other hosts get its requests meanwhile.
    pub fn reload(&self, host: usize, stores: &'static str) {
        let Host { fpm, .. } = &mut *self.hosts[host].write().expect("a host");
        fpm.plan.php.push(format!("session.save_handler={stores}"));
        fpm.reload();
        ready(&[fpm.client(0)], HOSTS);
    }

    /// Changes a host's stores without a reload, which is quicker.
    pub fn set(&self, host: usize, stores: &'static str) {
        self.hosts[host].write().expect("a host").stores = Some(stores);
    }

    pub fn set_all(&self, stores: &'static str) {
        (0..HOSTS).for_each(|host| self.set(host, stores));
    }

    pub fn kill_redis(&self) {
        let mut redis = self.redis.lock().expect("Redis");
        let _ = (redis.kill(), redis.wait());
    }

    /// Requests `switch.php`, from the next host if this one reloads. Host numbers wrap around.
    pub fn send(&self, visitor: &Visitor, host: usize, actions: &str) -> Reply {
        let host = (host..).find_map(|host| self.hosts[host % HOSTS].try_read().ok()).expect("a host");
        let mut request = Request::new("switch.php")
            .arg("site", self.dir.path().display())
            .arg("kind", visitor.kind)
            .arg("do", actions)
            .param("HTTP_COOKIE", format!("PHPSESSID={}", visitor.id));
        if let Some(stores) = host.stores {
            request = request.arg("stores", stores);
        }
        self.requests.fetch_add(1, Ordering::Relaxed);
        host.fpm.client(0).send(request).expect("a reply")
    }

    /// Makes a request, takes its cookie, and notes any harm. Returns what PHP has logged.
    pub fn visit_with_log(&self, visitor: &mut Visitor, host: usize, actions: &str) -> String {
        let reply = self.send(visitor, host, actions);
        assert_eq!(reply.status, 200, "{visitor:?} {actions}: {reply:?}");
        let expected = actions.split(',').fold(visitor.count, |count, action| match action {
            "login" => 1,
            "logout" => 0,
            "add" if count > 0 => count + 1,
            _ => count,
        });
        visitor.count = reply.body.parse().expect("a count");
        let harm = match (expected, visitor.count) {
            (expected, found) if expected == found => None,
            (0, _) => Some(Harm::UndoneLogout),
            (_, 0) => Some(Harm::LoggedOut),
            _ => Some(Harm::LostWrite),
        };
        self.harms.lock().expect("the harms").extend(harm.map(|harm| (visitor.kind, harm)));
        let cookie = reply.head.lines().rev().find_map(|line| line.split_once("PHPSESSID=")?.1.split(';').next());
        // A visitor that is logged out keeps the old cookie, to try it again.
        if let Some(id) = cookie.filter(|_| visitor.count > 0) {
            visitor.id = id.to_owned();
        }
        reply.errors
    }

    /// Like [`Self::visit_with_log`], but PHP must log nothing.
    pub fn visit(&self, visitor: &mut Visitor, host: usize, actions: &str) {
        assert_eq!(self.visit_with_log(visitor, host, actions), "", "{visitor:?} {actions}");
    }

    /// A new visitor logs in on `host`, and makes each further request on the next host.
    pub fn visitor(&self, kind: &'static str, host: usize, requests: &[&str]) -> Visitor {
        let mut visitor = Visitor { kind, id: "unknown".into(), count: 0 };
        for (actions, host) in ["login"].iter().chain(requests).zip(host..) {
            self.visit(&mut visitor, host, actions);
        }
        visitor
    }

    pub fn assert_harmless(&self, when: &str) {
        let harms = self.harms.lock().expect("the harms").clone();
        assert!(harms.is_empty(), "{when}: {harms:?}");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_redis();
    }
}
