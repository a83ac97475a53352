//! The tasks of `docs/INSPECTING.md`, with the command and the status page.

use std::process::Command;

use support::fpm::client::Request;
use support::fpm::master::{Fpm, Plan, Pool, php};
use support::fpm::{becomes, need_own_namespaces, plans, proc, standalone, start_all};
use support::host::{LAST_RELEASE, module};
use support::sources::root;
use support::{PATIENCE, poll, ports};

/// The output of `ephpm-kv` with these words, then its messages and a status other than 0.
fn run(mut php: Command, words: &str) -> String {
    let output = php.arg(root().join("php/bin/ephpm-kv")).args(words.split(' ')).output().expect("php runs");
    let status = output.status.code().filter(|code| *code != 0).map(|code| format!("[{code}]")).unwrap_or_default();
    (String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned() + &status).trim().to_owned()
}

pub fn kv(host: &Fpm, words: &str) -> String {
    run(php(host.path()), words)
}

fn comes_to_say(words: &str, text: impl Fn() -> String) {
    poll(words, PATIENCE, || Some(text()).filter(|text| !text.contains(words)).map_or(Ok(()), Err));
}

fn three(change: impl Fn(Plan) -> Plan) -> Vec<Fpm> {
    start_all(&plans(3).into_iter().map(change).collect::<Vec<_>>())
}

#[test]
fn the_command_reads_and_writes_the_keys_of_a_server() {
    let host = Fpm::start(&standalone());
    assert!(kv(&host, "-c php.ini --socket @other set a b").starts_with("error: no server found"));
    host.client(0).eval("[ephpm_kv_incr('hits'), ephpm_kv_set(\"odd\\e[2J\", \"\\xff\")]");
    comes_to_say("PONG", || kv(&host, "-c php.ini ping"));
    for (words, expected) in [
        ("incr hits --by -3", "(integer) -2"),
        ("set user:1 anne --ttl 90", "OK"),
        ("get user:1", "anne"),
        ("--json get user:1", "\"anne\""),
        ("get nothing", "(nil)"),
        ("get odd\x1b[2J", "<1 bytes of binary data>"),
        ("ttl hits", "no expiry (persistent key)"),
        ("ttl nothing", "key does not exist"),
        ("keys", "1) hits\n2) odd\\x1b[2J\n3) user:1"),
        ("keys x*", "(empty)"),
        ("incr user:1", "error: key \"user:1\": the value is not an integer\n[1]"),
        ("incr hits --by 1.5", "error: --by needs a whole number, not '1.5'; see ephpm-kv --help\n[2]"),
        ("del hits --prefx", "error: --prefx is not an option of del; see ephpm-kv --help\n[2]"),
        ("del --prefix odd", "(integer) 1"),
        ("del hits nothing", "(integer) 1"),
        ("-n blog set hits 7", "OK"),
        ("count hits", "(integer) 0\nother namespaces have keys: -n blog"),
        ("why", "answers are not degraded now"),
    ] {
        assert_eq!(kv(&host, words), expected, "{words}");
    }
    assert!(kv(&host, "ttl user:1").starts_with("expires in "));
    assert!(kv(&host, "memory").contains("values    user:"), "{}", kv(&host, "memory"));
    assert_eq!(host.client(0).eval("ephpm_kv_keys()"), "[\"user:1\"]");
}

/// Two hosts with settings that a bare PHP lacks, and a key of the second.
fn two_with_own_settings() -> (Vec<Fpm>, String) {
    let hosts = start_all(
        &plans(2).into_iter().map(|plan| plan.set("replicas", "1").set("secret", "hush")).collect::<Vec<_>>(),
    );
    let key = hosts[0].client(0).keys_owned_by(&hosts[1].plan.name, "k", 1).remove(0);
    assert_eq!(bare(&format!("--socket {} incr {key}", hosts[0].plan.host_socket())), "(integer) 1");
    (hosts, key)
}

/// The same as [`run`], in a PHP without a php.ini.
fn bare(words: &str) -> String {
    let mut php = Command::new("php");
    php.arg("-n").arg(format!("-dextension={}", module().display()));
    run(php, words)
}

#[test]
fn the_command_finds_a_cluster_whose_settings_only_the_server_has() {
    let (hosts, key) = two_with_own_settings();
    assert_eq!(kv(&hosts[0], &format!("owner {key}")), hosts[1].plan.name);
}

#[test]
fn the_command_needs_no_socket_if_one_server_runs_in_namespaces() {
    need_own_namespaces();
    let (mut hosts, key) = two_with_own_settings();
    assert!(bare("ping").contains("several servers run here"));
    hosts.remove(0).terminate();
    assert_eq!(bare(&format!("get {key}")), "1");
}

fn finds_counts_and_deletes(hosts: &[Fpm], askers: usize) {
    hosts[0].client(0).eval("count(array_map(fn($i) => ephpm_kv_incr(['a:', 'b:'][$i % 2] . $i), range(1, 2000)))");
    hosts[..askers]
        .iter()
        .for_each(|host| becomes(&host.client(0), "[ephpm_kv_count_prefix(''), ephpm_kv_degraded()]", "[2000,false]"));
    // A load balancer sends each page to another host.
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for host in hosts[..askers].iter().cycle() {
        let page = host.client(0).eval(&format!("ephpm_kv_scan('{cursor}', 'a:*', 70)"));
        let mut texts = page.split('"').skip(1).step_by(2).map(str::to_owned);
        cursor = texts.next().expect("a cursor");
        found.extend(texts);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((found.len(), found.iter().collect::<std::collections::BTreeSet<_>>().len()), (1_000, 1_000));
    assert_eq!(kv(&hosts[1], "del --prefix a:"), "(integer) 1000");
    let left = "count(array_filter(range(1, 2000), fn($i) => ephpm_kv_exists(['a:', 'b:'][$i % 2] . $i)))";
    hosts.iter().for_each(|host| becomes(&host.client(0), left, "1000"));
}

#[test]
fn keys_are_found_where_every_host_has_all() {
    finds_counts_and_deletes(&three(|plan| plan), 3);
}

#[test]
fn keys_are_found_where_each_host_has_a_part_also_over_a_leave() {
    let mut hosts = three(|plan| plan.set("copy_all_max", "1").set("replicas", "1"));
    finds_counts_and_deletes(&hosts, 3);
    let client = hosts[0].client(0);
    assert_eq!(client.eval("ephpm_kv_count_prefix('', local: true) < 900"), "true");
    let first = client.eval("ephpm_kv_scan('0', '*', 100)");
    hosts.remove(2).terminate();
    let rest = "function ($at, $all) { while ($at) { [$at, $keys] = ephpm_kv_scan($at); array_push($all, ...$keys); } return $all; }";
    assert_eq!(client.eval(&format!("count(array_unique(({rest})(...{first})))")), "1000");
}

#[test]
fn keys_and_versions_are_found_beside_the_released_module() {
    let mut plans = plans(3);
    plans[2].module = support::host::released_module(LAST_RELEASE);
    // The quotes are part of the key that a host encrypts with.
    let hosts = start_all(&plans.into_iter().map(|plan| plan.set("secret", "'hush'")).collect::<Vec<_>>());
    finds_counts_and_deletes(&hosts, 2);
    let members = kv(&hosts[0], "members");
    let versions: Vec<_> = members.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
    assert_eq!(versions, ["VERSION", env!("CARGO_PKG_VERSION"), env!("CARGO_PKG_VERSION"), LAST_RELEASE]);
}

#[test]
fn refused_clients_of_a_pool_are_listed_and_let_in() {
    let blog = Pool::new("blog", 1, "www-data")
        .line("php_admin_value[ephpm_kv.namespace] = blog")
        .line("php_admin_value[ephpm_ratelimit.limit] = 1");
    let hosts = three(|plan| plan.pools([Pool::new("www", 1, "www-data"), blog.clone()]));
    let visit = |host: &Fpm, address: &str| {
        host.client(1).send(Request::ask("info").param("REMOTE_ADDR", address)).expect("a reply").status
    };
    for address in ["2001:db8::1", "2001:db8::2", "192.0.2.7"] {
        hosts.iter().for_each(|host| _ = visit(host, address));
    }
    let listed = kv(&hosts[0], "limits");
    let first: Vec<&str> = listed.lines().nth(1).expect(&listed).split_whitespace().collect();
    assert_eq!(
        [&first[..5], &first[6..]].concat(),
        ["5", "5", "1/60s", "fixed", "0", "blog", "pool.blog", "request:1/60:2001:db8::/64"]
    );
    assert_eq!(hosts[0].client(0).eval("[ephpm_ratelimit_top(), ephpm_ratelimit_unblock('192.0.2.7')]"), "[[],0]");
    assert_eq!(kv(&hosts[1], "unblock 2001:DB8::99"), "limits reset: 1");
    assert_eq!([visit(&hosts[1], "2001:db8::1"), visit(&hosts[1], "192.0.2.7")], [200, 429]);
}

#[test]
fn all_sessions_of_a_user_end_on_all_hosts() {
    let hosts = three(|plan| plan);
    let user = |number: usize| if number < 9 { "anne" } else { "ben" };
    let ids: Vec<String> = (0..10)
        .map(|number| {
            let login =
                format!("[open_session('id{number}'), $_SESSION['in'] = 1, ephpm_kv_session_user('{}')]", user(number));
            hosts[number % 3].client(0).eval(&login);
            hosts[(number + 1) % 3]
                .client(0)
                .eval(&format!("[open_session('id{number}'), session_regenerate_id(true), session_id()][2]"))
        })
        .collect();
    assert_eq!(kv(&hosts[0], "sessions"), "sessions: 10\n\nUSER  SESSIONS\nanne  9\nben   1");
    assert_eq!(
        (kv(&hosts[1], "sessions --end anne"), kv(&hosts[1], "keys")),
        ("sessions ended: 9".into(), "(empty)".into())
    );
    let logged_in = |id: &String| hosts[2].client(0).eval(&format!("open_session({id}) ? count($_SESSION) : 9"));
    assert_eq!(ids.iter().map(logged_in).collect::<String>(), "0000000001");
}

#[test]
fn a_closed_port_is_named_by_the_answer_the_state_the_metric_and_one_line_in_namespaces() {
    need_own_namespaces();
    let nft = |rules: &str| assert!(Command::new("nft").arg(rules).status().expect("nft runs").success());
    for (verdict, label, words) in
        [("reject with tcp reset", "refused", "has refused"), ("drop", "silent", "is silent")]
    {
        let hosts = three(|plan| plan.set("log_level", "warn").set("timeout_ms", "300"));
        let (client, Plan { name, port, .. }) = (hosts[0].client(0), &hosts[2].plan);
        let key = client.keys_owned_by(name, "k", 1).remove(0);
        nft(&format!(
            "add table ip t; add chain ip t c {{ type filter hook input priority 0; }}; add rule ip t c tcp dport {port} {verdict}"
        ));
        let fault = format!("{name} at 127.0.0.1:{port} {words}");
        comes_to_say(&fault, || client.info().reason);
        assert!(
            client
                .eval(&format!("[ephpm_kv_incr('{key}'), ephpm_kv_degraded_reason()]"))
                .contains(&format!("{label}: {name} {words}"))
        );
        assert_eq!(client.metric(&format!("ephpm_kv_degraded_reasons_total{{reason=\"{label}\"}}")), 1.0);
        let why = kv(&hosts[0], "why");
        assert!(why.contains(&fault) && why.ends_with("[1]"), "{why}");
        assert_eq!(hosts[0].log().matches(&fault).count(), 1, "{}", hosts[0].log());
        nft("delete table ip t");
        becomes(&client, "ephpm_kv_info()['reason']", "\"\"");
    }
}

#[test]
fn a_paused_node_is_named_on_both_sides() {
    let hosts = start_all(
        &plans(2).into_iter().map(|plan| plan.set("log_level", "warn").set("timeout_ms", "300")).collect::<Vec<_>>(),
    );
    proc::signal(hosts[0].nodes()[0], libc::SIGSTOP);
    let answer = |host: &Fpm| host.client(0).eval("[ephpm_kv_incr('n'), ephpm_kv_degraded_reason()]");
    comes_to_say("no_node: ", || answer(&hosts[0]));
    assert!(hosts[0].client(0).info().reason.contains("node is paused"));
    assert!(kv(&hosts[0], "-c php.ini ping").contains("node is paused"));
    comes_to_say("no_quorum: ", || answer(&hosts[1]));
    comes_to_say(&format!("missing: {}", hosts[0].plan.name), || kv(&hosts[1], "why"));
}

#[test]
fn a_host_that_is_replaced_in_order_causes_no_warning() {
    let mut hosts = three(|plan| plan.set("log_level", "warn"));
    for (address, suffix) in [("127.0.0.2", ""), ("127.0.0.3", "-new"), ("127.0.0.3", "-newer")] {
        let mut plan = hosts.pop().expect("a host").terminate().plan;
        plan.name += suffix;
        hosts.push(Fpm::start(
            &plan.clone().set("node_id", &plan.name).set("bind", &format!("{address}:{}", plan.port)),
        ));
        support::fpm::ready(&hosts.iter().map(|host| host.client(0)).collect::<Vec<_>>(), 3);
        for log in hosts.iter().map(Fpm::log) {
            assert!(!log.contains("WARN") && !log.contains("ERROR"), "{address}{suffix}: {log}");
        }
    }
}

#[test]
fn a_browser_shows_keys_clients_and_graphs_and_users_text_stays_text() {
    let hosts = start_all(&plans(2));
    let fill = "ephpm_kv_set($k = \"\\\"><img src=$i>\", 'x') && ephpm_ratelimit($k, 1, 60, 2)";
    hosts[0].client(0).eval(&format!("array_map(fn($i) => {fill}, range(1, 60))"));
    let id = hosts[0].client(0).eval("[open_session(''), ephpm_kv_set('\"><' . session_id(), 'x'), session_id()][2]");
    let page = std::fs::read_to_string(root().join("examples/status.php")).expect("the page");
    std::fs::write(hosts[0].path().join("status.php"), page.replace("ADDRESSES = [];", "ADDRESSES = ['127.0.0.1'];"))
        .expect("a copy");
    let address = format!("127.0.0.1:{}", ports::free_ports(1)[0]);
    let mut server = php(hosts[0].path()).args(["-S", &address, "status.php"]).spawn().expect("php runs");
    poll("the page", PATIENCE, || std::net::TcpStream::connect(&address).map_err(|error| error.to_string()));
    let open = |link: &str| {
        let mut browser = Command::new("chromium");
        browser.args([
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--no-proxy-server",
            "--disable-background-networking",
            "--dump-dom",
        ]);
        browser
            .arg(format!("--user-data-dir={}/browser", hosts[0].path().display()))
            .arg(format!("http://{address}/{link}"));
        browser.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    };
    let first = open("?q=%22%3E%3C");
    let next = first.split("<a href=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap_or_default();
    let both = open(&next.replace("&amp;", "&")) + &first;
    let _ = (server.kill(), server.wait());
    let counts = ["data-label=\"Owner\"", "data-label=\"Rule\"", "<svg", "&lt;***", "<img", id.trim_matches('"')]
        .map(|text| both.matches(text).count());
    assert_eq!(counts, [61, 20, 24, 1, 0, 0], "{both}");
}
