//! The lines of `docs/LIMITS.md` for nginx and Apache hold for every spelling of a path, and its commands end an attack.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command};

use support::fpm::client::{Client, Request};
use support::fpm::master::{Fpm, Plan, php};
use support::fpm::{metric_sum, plans, standalone, start_all};
use support::sources::root;
use support::{PATIENCE, poll, ports};

use crate::web::http::Http;
use crate::web::server::{Kind, WebServer};

/// Paths, and how many of ten requests run a script: the login allows 5, and the pool 7.
const PATHS: [(&str, usize); 22] = [
    ("login", 5),
    ("login/", 5),
    ("login?next=%00", 5),
    ("LOGIN", 5),
    ("%6cogin", 5),
    ("l%4Fgi%6E", 5),
    ("/login", 5),
    ("login%20", 5),
    ("index.php/login", 5),
    ("index.php/%6cogin", 5),
    ("health/../login", 5),
    ("a%3f/../login", 5),
    ("login/../search.php", 5),
    ("search.php", 7),
    ("search.php?q=login%6c", 7),
    ("login-tips/caf%C3%A9", 7),
    ("health/../search.php", 7),
    ("search/../health", 7),
    ("health/search", 7),
    ("health?route=search", 7),
    ("HEALTH", 7),
    ("health", 10),
];

fn lines_of_the_manual(language: &str) -> String {
    let page = fs::read_to_string(root().join("docs/LIMITS.md")).expect("the page");
    let (_, block) = page.split_once(&format!("```{language}\n")).expect(language);
    block.split("```").next().unwrap_or_default().to_owned()
}

fn plan() -> Plan {
    standalone().php(&["ephpm_ratelimit.limit=7", "ephpm_ratelimit.trusted_proxies=127.0.0.1"])
}

/// Requests each path from an address of its own in `network`. `index.php` is the front controller.
fn assert_limits_hold(client: &Client, www: &Path, network: &str) {
    for script in ["index.php", "search.php"] {
        fs::write(www.join(script), "<?php echo 'ran';").expect(script);
    }
    let passed = |(number, (path, _)): (usize, &(&'static str, usize))| {
        let request = Request::new(path).param("HTTP_X_FORWARDED_FOR", format!("{network}.{number}"));
        (*path, (0..10).filter(|_| client.send(request.clone()).expect(path).body == "ran").count())
    };
    assert_eq!(PATHS.iter().enumerate().map(passed).collect::<Vec<_>>(), PATHS);
}

/// An nginx of one process. Dropping the value kills it.
struct Nginx(Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts an nginx with the manual's lines before `fpm`.
fn nginx_before(fpm: &Fpm) -> (Nginx, Client) {
    let lines = lines_of_the_manual("nginx");
    let (map, parameter) = lines.split_once("\n}\n").expect("a map");
    let (dir, socket, port) = (fpm.path().display(), fpm.listen_path(0), ports::free_port());
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name};"));
    let conf = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off; {}
            {map}
            }}
            server {{
                listen 127.0.0.1:{port}; root {dir}/www;
                location / {{ try_files $uri /index.php?$query_string; }}
                location ~ \\.php(/|$) {{
                    fastcgi_split_path_info ^(.+?\\.php)(/.*)$;
                    include /etc/nginx/fastcgi.conf;
                    {parameter}
                    fastcgi_pass unix:{};
                }}
            }}
        }}",
        temporary.concat(),
        socket.display()
    );
    fs::write(fpm.path().join("nginx.conf"), conf).expect("nginx.conf");
    let mut command = Command::new("/usr/sbin/nginx");
    let mut nginx =
        Nginx(command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(fpm.path()).spawn().expect("nginx"));
    poll("nginx listens", PATIENCE, || {
        assert_eq!(nginx.0.try_wait().expect("a status"), None, "nginx has ended");
        TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())
    });
    (nginx, Client::new("nginx", "www", Http { port }))
}

#[test]
fn the_nginx_lines_of_the_manual_hold() {
    let fpm = Fpm::start(&plan());
    let (_nginx, client) = nginx_before(&fpm);
    assert_limits_hold(&client, &fpm.path().join("www"), "192.0.2");
}

#[test]
fn the_commands_of_the_manual_end_an_attack_without_a_reload() {
    let [attacker, bot, customer, visitor] = ["203.0.113.9", "203.0.113.10", "198.51.100.7", "192.0.2.1"];
    // No window may end during the test, and its own questions come from loopback.
    let ini = lines_of_the_manual("ini").replace("10.0.0.0/8", "127.0.0.1").replace("/minute", "/hour");
    let with_limit = |plan: Plan| plan.set("timeout_ms", "2000").php(&[&ini, "ephpm_ratelimit.exclude=127.0.0.1"]);
    let hosts = start_all(&plans(3).into_iter().map(with_limit).collect::<Vec<_>>());
    let (_nginx, clients): (Vec<_>, Vec<_>) = hosts.iter().map(nginx_before).unzip();
    let passed = |from: &str, requests: usize| {
        let request = Request::new("limited.php").param("HTTP_X_FORWARDED_FOR", from);
        clients
            .iter()
            .cycle()
            .take(requests)
            .filter(|it| it.send(request.clone()).expect("a reply").status == 200)
            .count()
    };
    let manual = lines_of_the_manual("sh");
    let mut commands = manual.lines().zip(hosts.iter().cycle());
    let mut next_command_says = |expected: &str| {
        let (line, host) = commands.next().expect("a command");
        let words = line.split_whitespace().skip(1).take_while(|word| *word != "#");
        let output = php(host.path()).arg(root().join("php/bin/ephpm-kv")).args(words).output().expect("php runs");
        let said = String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(output.status.success() && said.contains(expected), "{line}: {output:?}");
        if said.starts_with("change") {
            support::fpm::await_changed_limit(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>());
        }
    };
    assert_eq!([passed(attacker, 330), passed(customer, 30), passed(visitor, 3)], [300, 30, 3]);
    next_command_says(attacker);
    next_command_says("pool.www 300 300 enforce");
    next_command_says("pool.www 300 enforce 300 requests in 1h no changes");
    next_command_says("changed");
    assert_eq!([passed(attacker, 3), passed(bot, 30), passed(customer, 3), passed(visitor, 3)], [0, 30, 3, 3]);
    next_command_says(customer);
    next_command_says("changed");
    assert_eq!([passed(bot, 3), passed(customer, 3), passed(visitor, 15)], [0, 0, 14]);
    next_command_says("changed");
    assert_eq!([passed(bot, 3), passed(customer, 30)], [0, 30]);
    (0..2).for_each(|_| next_command_says("changes cleared: 1"));
    assert_eq!([passed(attacker, 3), passed(bot, 273), passed(visitor, 3)], [0, 270, 3]);
    assert!(commands.next().is_none());
    let sample =
        |it| format!("ephpm_ratelimit_rule_requests_total{{namespace=\"\",rule=\"pool.www\",decision=\"{it}\"}}");
    assert_eq!(["allowed", "refused", "observed"].map(|it| metric_sum(&clients, &sample(it))), [643.0, 49.0, 13.0]);
}

#[test]
fn the_apache_lines_of_the_manual_hold() {
    let server = WebServer::start(Kind::Apache, &plan());
    let (www, lines) = (server.path().join("www"), lines_of_the_manual("apache"));
    let front = "RewriteEngine On\nRewriteCond %{REQUEST_FILENAME} !-f\nRewriteRule ^ index.php [L]\n";
    fs::write(www.join(".htaccess"), format!("{front}{lines}")).expect(".htaccess");
    assert_limits_hold(&server.client(), &www, "192.0.2");

    fs::write(www.join(".htaccess"), front).expect(".htaccess");
    fs::write(server.path().join("site.conf"), lines).expect("site.conf");
    let old = server.workers();
    server.restart_gracefully();
    // An old worker lacks `site.conf`, and may still accept a request.
    poll("the old workers end", PATIENCE, || {
        server.workers().into_iter().find(|pid| old.contains(pid)).map_or(Ok(()), |pid| Err(pid.to_string()))
    });
    assert_limits_hold(&server.client(), &www, "198.51.100");
    server.stop();
}
