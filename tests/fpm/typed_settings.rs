//! php.ini as people type it: each form is understood, or refused with a reason that names the entry.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

use support::fpm::client::Request;
use support::fpm::master::{Fpm, Plan, Pool, php};
use support::fpm::{becomes, plans, ready, standalone};
use support::size;

/// The lines of the second host, and the words of its reason; none if it must join the first host. In the lines, `ME`
/// and `PEER` are their addresses, `PORT` is the port of the first, and `FREE` is one that no host has.
const FORMS: [(&str, &str); 29] = [
    ("kv.bind=ME\nkv.join=ME PEER", ""),
    ("kv.bind=ME\nkv.join=\"ME;PEER\"", ""),
    ("kv.bind=ME\nkv.join=ME;PEER", ""),
    ("kv.bind=ME\nkv.join=ME; PEER ; both hosts", ""),
    ("kv.bind=ME\nkv.join=\"ME\r\nPEER\"", ""),
    ("kv.bind=ME\nkv.join=ME,\n  PEER", ""),
    ("kv.bind=ME\nkv.join=\nME\nPEER", ""),
    ("kv.bind=ME\nkv.join=ME,,PEER,", ""),
    ("kv.bind=ME\nkv.join[]=ME\nkv.join[]=PEER", ""),
    ("kv.bind=ME\nkv.join=“PEER”", ""),
    ("kv.bind=ME\nkv.join=tcp://PEER", ""),
    ("kv.bind=ME\nkv.join=127.0.0.2,127.0.0.1", ""),
    ("kv.bind=127.0.0.3\nkv.join=PEER", ""),
    ("kv.bind=127.0.0.2 : PORT\nkv.join=127.0.0.1 : PORT", ""),
    ("kv.bind : ME\nkv.join : PEER", ""),
    ("kv.bind=*:FREE\nkv.advertise=127.0.0.1\nkv.join=PEER", ""),
    ("kv.bind=FREE\nkv.advertise=127.0.0.1\nkv.join=PEER", ""),
    ("EPHPM_KV.BIND=ME\nEphpm_Kv.Join=LOCALHOST:PORT\nkv.role=Member\nkv.log=STDERR", ""),
    ("kv.bind=ME\nkv.join=ME,127.0.0.1:99999", "ephpm_kv.join"),
    ("kv.bind=ME\nkv.join=127.0.0.1.PORT", "ephpm_kv.join"),
    ("kv.bind=ME\nkv.join=127.0.0.1 PORT", "ephpm_kv.join"),
    ("kv.bind=ME\nkv.join=*:PORT", "ephpm_kv.join"),
    ("kv.bind=ME\nkv.join=::1:7400", "ephpm_kv.join"),
    ("kv.bind=ME\nkv.join=127.0.0.1:FREE", "ephpm_kv.join.*refused"),
    ("kv.bind=ME\nkv.seeds=PEER", "ephpm_kv.seeds is not a setting"),
    ("kv.bind=ME,PEER\nkv.join=PEER", "ephpm_kv.bind"),
    ("kv.bind=On\nkv.join=PEER", "ephpm_kv.bind"),
    ("kv.bnid=ME\nkv.join=PEER", "ephpm_kv.bind"),
    ("kv.bind=ME\nkv.join=PEER\nkv.cluster_id=Ephpm", "cluster id"),
];

/// The same for the content of the secret file. The first host has `hush`.
const SECRETS: [(&[u8], &str); 12] = [
    (b"# Ansible managed, do not edit\nhush\n; until May\n", ""),
    (b"# hush hush\n", "ephpm_kv.secret_file.*only comments"),
    (&[b'a'; 16_385], "ephpm_kv.secret_file.*more than 16384 bytes"),
    (b"\xef\xbb\xbfhush", ""),
    (b"hush\r\n", ""),
    (b"\"hush\"\n", ""),
    (b"'hush'", ""),
    (b"\n \n hush \n\n", ""),
    (b"\xef\xbb\xbf\r\n\"hush\"\r\n", ""),
    (b"\"\"\n", "ephpm_kv.secret_file"),
    (b"\xff\xfeh\0u\0s\0h\0", "ephpm_kv.secret_file"),
    (b"\"hush", "another secret .ephpm_kv.secret"),
];

/// Lines of php.ini after `limit=1`, or of the pool if they begin with `php_admin_value`. Then the words of the log if
/// the limit is unclear; none if it must count each visitor of the proxy 10.0.0.1. `rl.` is `ephpm_ratelimit.`.
const LIMITS: [(&str, &str); 22] = [
    ("rl.trusted_proxies=192.0.2.0/29 10.0.0.1", ""),
    ("rl.trusted_proxies=::1;10.0.0.1 ; the balancer", ""),
    ("rl.trusted_proxies=\"::1\",\n  10.0.0.1", ""),
    ("rl.trusted_proxies=\n::1\n10.0.0.1", ""),
    ("rl.trusted_proxies[]=10.0.0.1\nrl.trusted_proxies[]=::1", ""),
    ("rl.trusted_proxies : 10.0.0.1", ""),
    ("Ephpm_RateLimit.Trusted-Proxies=10.0.0.1\nrl.policy=GCRA\nrl.key=IP\nrl.mode=Enforce", ""),
    ("rl.trusted_proxies=10.0.0.1\nrl.limit=1;100\nrl.exclude=::1 ;198.51.100.1", ""),
    ("rl.trusted_proxies=lb\nphp_admin_value[rl.trusted_proxies] = \"::1; 10.0.0.1\"", ""),
    ("rl.trusted_proxies=10.0.0.1 lb", "rl.trusted_proxies: \"10.0.0.1 lb\" is not allowed"),
    ("rl.trusted_proxies[]=10.0.0.1\nrl.trusted_proxies[]=lb", "rl.trusted_proxies: \"10.0.0.1,lb\" is not allowed"),
    ("rl.trusted_proxy=10.0.0.1", "rl.trusted_proxy is not a setting"),
    ("rl.mode=On", "rl.mode: \"On\" is not allowed"),
    ("rl.trusted_proxies=10.0.0.1\nrl.window=1h\nrl.count_status=200|404", ""),
    ("rl.trusted_proxies=10.0.0.1\nphp_admin_value[rl.count_status] = 200 | 404 ; both", ""),
    ("php_admin_value[rl.limit] = On", "rl.limit: \"On\" is not allowed"),
    ("rl.MODE=watch", "rl.mode: \"watch\" is not allowed"),
    ("rl.mode: watch", "rl.mode: \"watch\" is not allowed"),
    ("rl.limit=1,000", "rl.limit: \"1,000\" is not allowed"),
    ("rl.window=1M", "rl.window: \"1M\" is not allowed"),
    ("php_admin_value[rl.mode] = watch", "rl.mode: \"watch\" is not allowed"),
    ("php_admin_value[rl.limit] = 1k", "rl.limit: \"1k\" is not allowed"),
];

#[test]
fn each_form_of_a_limit_counts_each_visitor_or_refuses_none_and_says_why() {
    for (lines, words) in LIMITS {
        let [lines, words] = [lines, words].map(|text| text.replace("rl.", "ephpm_ratelimit."));
        let (ini, of_pool) = lines.split_at(lines.find("php_admin_value").unwrap_or(lines.len()));
        let pool = Pool::new("www", 1, "www-data").line(of_pool);
        let host = Fpm::start(&standalone().php(&["ephpm_ratelimit.limit=1", ini]).pools([pool]));
        let replies = ["198.51.100.1", "198.51.100.2", "198.51.100.1"].map(|visitor| {
            let request = Request::new("limited.php").param("REMOTE_ADDR", "10.0.0.1");
            host.client(0).send(request.param("HTTP_X_FORWARDED_FOR", visitor)).expect("a reply")
        });
        let (statuses, log) = (replies.each_ref().map(|reply| reply.status), host.log());
        if words.is_empty() {
            assert_eq!((statuses, replies[0].errors.as_str()), ([200, 200, 429], ""), "{lines}");
            assert!(!log.contains("Warning") || !of_pool.is_empty(), "{lines}: {log}");
        } else {
            assert_eq!(statuses, [200; 3], "{lines}");
            assert!(replies[0].errors.contains(&format!("requests are not limited: {words}")), "{lines}: {replies:?}");
            assert!(log.contains(&words) || !of_pool.is_empty(), "{lines}: {log}");
        }
    }
}

#[test]
fn an_invalid_value_is_reported_under_every_spelling_of_its_name() {
    let log = Fpm::start(&standalone().php(&["EPHPM_KV.ROLE=owner", "ephpm_kv.runtime[]=fiber"])).log();
    assert!(log.contains("ephpm_kv.role: \"owner\" is not") && log.contains("ephpm_kv.runtime: \"fiber\" is"), "{log}");
}

fn joins_or_says_why(lines: &str, secret: &[u8], words: &str) {
    println!("{lines:?} with {:.60}", secret.escape_ascii().to_string());
    let [first, second] = <[Plan; 2]>::try_from(plans(2)).expect("two plans");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), secret)
        .and_then(|()| file.as_file().set_permissions(PermissionsExt::from_mode(0o600)))
        .expect("a secret");
    let lines = lines.replace("kv.", "ephpm_kv.").replace("ME", "127.0.0.2:PORT").replace("PEER", "127.0.0.1:PORT");
    let lines = lines.replace("PORT", &first.port.to_string()).replace("FREE", &second.port.to_string());
    let mut second = second.set("secret_file", &file.path().to_string_lossy()).set("join_wait_ms", "0").php(&[&lines]);
    second.ini.retain(|name, _| !["bind", "join", "log", "log_level"].contains(&name.as_str()));
    let first = Fpm::start(&first.set("join", "").set("secret", "hush"));
    first.client(0).info();
    let second = Fpm::start(&second);
    let client = second.client(0);
    if words.is_empty() {
        ready(&[first.client(0), client.clone()], 2);
        assert_eq!((first.client(0).incr("n"), client.incr("n")), ((1, false), (2, false)));
        assert!(!second.log().contains("Warning"), "{}", second.log());
    } else {
        let reasons = "[ephpm_kv_incr('n'), ephpm_kv_degraded_reason(), ephpm_kv_info()['reason']]";
        becomes(&client, &format!("count(preg_grep('/{words}/', {reasons})) === 2 ?: {reasons}"), "true");
        assert_ne!(client.info().state, "ready");
    }
}

#[test]
fn each_form_of_an_address_joins_or_says_why() {
    FORMS.iter().step_by(size(3, 1)).for_each(|(lines, words)| joins_or_says_why(lines, b"hush", words));
}

#[test]
fn each_form_of_a_secret_file_joins_or_says_why() {
    SECRETS
        .iter()
        .step_by(size(2, 1))
        .for_each(|(secret, words)| joins_or_says_why("kv.bind=ME\nkv.join=PEER", secret, words));
}

#[test]
fn one_of_two_hosts_does_not_go_on_alone_beside_one_with_another_secret() {
    let start = |plan: Plan| Fpm::start(&plan.clone().set("secret", &plan.name).set("two_host_failover", "1"));
    let mut plans = plans(2);
    let first = start(plans.remove(0));
    ready(&[first.client(0)], 1);
    let second = start(plans.remove(0));
    assert_eq!(second.client(0).incr("n"), (1, true));
    assert!(second.client(0).info().reason.contains("has another secret"));
}

#[test]
fn a_host_without_unix_sockets_is_told() {
    let dir = tempfile::TempDir::new().expect("a directory");
    plans(1).remove(0).set("runtime", "process").write(dir.path());
    let step = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let (load, unless) = (libc::BPF_LD | libc::BPF_ABS, libc::BPF_JMP | libc::BPF_JEQ);
    // As systemd's RestrictAddressFamilies does.
    let mut filter = [
        step(load, 0, 0),
        step(unless, 3, libc::SYS_socket as u32),
        step(load, 0, 16),
        step(unless, 1, libc::AF_UNIX as u32),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT as u32),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let mut command = php(dir.path());
    // SAFETY: the child makes two system calls, with a filter that the closure owns.
    unsafe {
        command.pre_exec(move || {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
            libc::prctl(
                libc::PR_SET_SECCOMP,
                libc::SECCOMP_MODE_FILTER,
                &libc::sock_fprog { len: 6, filter: filter.as_mut_ptr() },
            );
            Ok(())
        })
    };
    let output =
        command.args(["-r", "echo ephpm_kv_incr('n'), ephpm_kv_degraded_reason();"]).output().expect("php runs");
    assert!(output.stdout.starts_with(b"1settings: cannot create Unix sockets"), "{output:?}");
}
