//! The request limiter works under Apache and `php -S`.

use std::fs;

use support::fpm::client::{Client, Request};
use support::fpm::plans;

use crate::web::server::{Kind, WebServer};

/// Statuses of requests, each with whether its script ran.
fn statuses(client: &Client, script: &str, times: usize) -> Vec<(u16, bool)> {
    let send = || client.send(Request::new(script)).expect("an answer");
    (0..times).map(|_| send()).map(|reply| (reply.status, reply.body.contains("ran "))).collect()
}

const ALLOWED: (u16, bool) = (200, true);
const REFUSED: (u16, bool) = (429, false);

#[test]
fn every_server_refuses_requests_over_the_limit() {
    for kind in [Kind::Alone, Kind::Routed, Kind::Workers, Kind::Apache] {
        let lines = ["ephpm_ratelimit.limit=3", "ephpm_ratelimit.window=3600", "zend_extension=opcache.so"];
        let server = WebServer::start(kind, &plans(1).remove(0).php(&lines));
        let client = server.client();
        assert_eq!(statuses(&client, "limited.php", 5), [ALLOWED, ALLOWED, ALLOWED, REFUSED, REFUSED], "{kind:?}");
        server.stop();
    }
}

#[test]
fn apache_sets_a_limit_per_location() {
    let server = WebServer::start(Kind::Apache, &plans(1).remove(0));
    let www = server.path().join("www");
    fs::create_dir(www.join("login")).expect("a directory");
    for script in ["limited.php", "included.php"] {
        fs::copy(www.join(script), www.join("login").join(script)).expect("a copy");
    }
    fs::write(www.join("login/.htaccess"), "SetEnv EPHPM_RATELIMIT \"2/3600 name=login\"\n").expect(".htaccess");
    let client = server.client();
    assert_eq!(statuses(&client, "login/limited.php", 3), [ALLOWED, ALLOWED, REFUSED]);
    assert_eq!(statuses(&client, "limited.php", 3), [ALLOWED; 3]);
    server.stop();
}
