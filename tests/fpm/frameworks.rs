//! The library and the WordPress drop-in on three hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};

use support::fpm::client::Request;
use support::fpm::master::Fpm;
use support::fpm::{becomes, plans, start_all};
use support::sources::root;
use support::{PATIENCE, poll};
use tempfile::TempDir;

/// Three hosts, and a copy of `php/` that their workers may read.
fn start() -> (Vec<Fpm>, TempDir) {
    let dir = TempDir::new().expect("a directory");
    fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).expect("permissions");
    assert!(Command::new("cp").arg("-r").arg(root().join("php")).arg(dir.path()).status().expect("cp runs").success());
    let lines =
        ["extension=mysqlnd", "extension=mysqli", "extension=ctype", "extension=mbstring", "zend_extension=opcache"];
    (start_all(&plans(3).into_iter().map(|plan| plan.php(&lines)).collect::<Vec<_>>()), dir)
}

/// Runs `request` three times on each host, all at once.
fn at_once(hosts: &[Fpm], request: impl Fn(&Fpm) -> String + Sync) -> Vec<String> {
    std::thread::scope(|scope| {
        let requests: Vec<_> =
            hosts.iter().flat_map(|host| [host; 3]).map(|host| scope.spawn(|| request(host))).collect();
        requests.into_iter().map(|request| request.join().expect("a reply")).collect()
    })
}

#[test]
fn one_request_computes_and_limits_are_exact() {
    let (hosts, dir) = start();
    let run = |code: &str| {
        at_once(&hosts, |host| {
            host.client(0).eval(&format!("[require '{}/php/tests/autoload.php', {code}][1]", dir.path().display()))
        })
    };
    let caches = [
        r"(new Ephpm\Kv\SimpleCache())->remember('k', 60,",
        r"(new Ephpm\Kv\Laravel\Repository(new Ephpm\Kv\Laravel\Store()))->remember('k', 60,",
        r"(new Ephpm\Kv\Symfony\CacheAdapter())->get('k',",
    ];
    for (before, cache) in caches.into_iter().enumerate() {
        assert_eq!(
            run(&format!("{cache} fn() => usleep(300_000) ?? ephpm_kv_incr('computed') - {before})")),
            ["1"; 9],
            "{cache}"
        );
    }

    let config = "['id' => 'a', 'policy' => 'fixed_window', 'limit' => 3, 'interval' => '1 hour']";
    let stores = r"new Ephpm\Kv\Symfony\LimiterStorage(), new Symfony\Component\Lock\LockFactory(new Ephpm\Kv\Symfony\LockStore())";
    let accepted = run(&format!(
        r"(new Symfony\Component\RateLimiter\RateLimiterFactory({config}, {stores}))->create()->consume()->isAccepted()"
    ));
    assert_eq!(accepted.concat().matches("true").count(), 3);
    let mut hours = run(&format!(
        r"round((new Ephpm\Kv\Symfony\LimiterFactory({config}))->create()->reserve()->getWaitDuration() / 3600)"
    ));
    hours.sort();
    assert_eq!(hours.concat(), "000111222");
}

#[test]
fn each_request_of_a_laravel_session_sees_the_one_before_while_its_owner_dies() {
    let (mut hosts, dir) = start();
    let handler = r"$h = new Ephpm\Kv\Laravel\SessionHandler('a', 60, fn() => 1)";
    let visit = format!(
        "[require '{}/php/tests/ours.php', {handler}, $h->write('id', $s = $h->read('id') . 'x'), strlen($s)][3]",
        dir.path().display()
    );
    hosts[0].client(0).eval(&visit);
    let key = "'session:{' . hash('xxh3', 'a') . '.id}'";
    hosts.iter().for_each(|host| becomes(&host.client(0), &format!("ephpm_kv_exists({key})"), "true"));
    let owner_of = |host: &Fpm| host.client(0).eval(&format!("ephpm_kv_owner({key})"));
    let owner = owner_of(&hosts[0]);
    hosts.remove(hosts.iter().position(|host| owner.contains(&host.plan.name)).expect("the owner")).crash();
    let (mut visits, mut afterwards) = (1, 0);
    poll("20 visits after the takeover", PATIENCE, || {
        visits += 1;
        assert_eq!(hosts[visits % 2].client(0).eval(&visit), visits.to_string());
        afterwards += usize::from(owner_of(&hosts[0]) != owner);
        if afterwards == 20 { Ok(()) } else { Err(format!("{afterwards}")) }
    });
}

struct Database(Child);

impl Drop for Database {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn wordpress_shares_pages_transients_and_counters_while_a_host_dies() {
    let (mut hosts, dir) = start();
    let site = dir.path().join("php/wordpress");
    fs::create_dir_all(site.join("themes/plain")).expect("a directory");
    fs::write(site.join("themes/plain/index.php"), "<?php wp_head(); the_post(); the_title('<h1>'); wp_footer();")
        .expect("a theme");
    let socket = site.join("database.sock");
    let mut server = Command::new("/usr/sbin/mariadbd");
    server.args(["--no-defaults", "--user=root", "--skip-networking", "--skip-grant-tables", "--debug-no-sync"]);
    let _database =
        Database(server.arg("--datadir").arg(dir.path()).arg("--socket").arg(&socket).spawn().expect("MariaDB runs"));
    poll("MariaDB", PATIENCE, || std::os::unix::net::UnixStream::connect(&socket).map_err(|error| error.to_string()));

    let send = |host: &Fpm, name: &str, value: &str| {
        let request = Request::new("wordpress.php").param("SITE", site.display()).param(name, value);
        let reply = host.client(0).send(request).expect("a reply");
        assert!(reply.status == 200 && !reply.errors.contains("object-cache"), "{reply:?}");
        reply.body
    };
    let all_say = |hosts: &[Fpm], code: &str, expected: &str| {
        let differs = || hosts.iter().map(|host| send(host, "CODE", code)).find(|said| said != expected);
        poll(code, PATIENCE, || differs().map_or(Ok(()), Err));
    };
    let visit = |hosts: &[Fpm], title: &str| {
        at_once(hosts, |host| send(host, "PAGE", "")).iter().for_each(|page| assert!(page.contains(title), "{page}"));
    };
    send(&hosts[0], "INSTALL", "1");
    // The first request adds options.
    send(&hosts[0], "CODE", "1");
    visit(&hosts, "<h1>Hello world!");
    for (code, expected) in [
        (
            "[wp_using_ext_object_cache(), set_transient('rate', 1.5, 1 << 40), wp_update_post(['ID' => 1, 'post_title' => 'New'])]",
            "[true,true,1]",
        ),
        ("[wp_cache_incr('n'), wp_cache_set('n', '5'), wp_cache_decr('n', 9), wp_cache_incr('n')]", "[false,true,0,1]"),
        ("[$wp_object_cache->set_multiple([-5]), wp_cache_incr(0), wp_cache_incr(0)]", "[[true],0,1]"),
        ("[wp_cache_add('n', 7), wp_cache_replace('m', 7), wp_cache_set(' ', 7)]", "[false,false,false]"),
        ("[wp_cache_set('n', str_repeat('x', 2 << 20)), wp_cache_get('n', '', true)]", "[false,false]"),
        (
            "[wp_cache_set_multiple([1], 'a'), wp_cache_set(0, false, 'a:1'), wp_cache_flush_group('a')]",
            "[[true],true,true]",
        ),
        ("[wp_cache_get_multiple([0], 'a'), wp_cache_get(0, 'a:1', false, $found), $found]", "[[false],false,true]"),
        (
            "[wp_cache_add_non_persistent_groups('b'), wp_cache_set(0, 1, 'b'), ephpm_kv_keys('*:b:*')]",
            "[null,true,[]]",
        ),
    ] {
        assert_eq!(send(&hosts[0], "CODE", code), expected, "{code}");
    }
    let state = "[get_the_title(1), get_transient('rate'), wp_cache_get('views', 'counter')]";
    all_say(&hosts, state, "[\"New\",1.5,9]");
    all_say(&hosts, "[get_the_title(1), get_num_queries()]", "[\"New\",0]");

    let owner = hosts[0].client(0).eval("ephpm_kv_owner(ephpm_kv_keys('*:views')[0])");
    hosts.remove(hosts.iter().position(|host| owner.contains(&host.plan.name)).expect("the owner")).crash();
    visit(&hosts, "<h1>New");
    send(&hosts[1], "CODE", "wp_update_post(['ID' => 1, 'post_title' => 'Newer'])");
    all_say(&hosts, state, "[\"Newer\",1.5,15]");
    becomes(&hosts[0].client(0), "ephpm_kv_info()['reason']", "\"\"");
    send(&hosts[0], "CODE", "wp_cache_flush()");
    all_say(&hosts, state, "[\"Newer\",false,false]");
}
