//! The values of every php.ini entry as people type them: each is understood, or refused with the cause.
//!
//! The forms that PHP's own parser changes are in `tests/fpm/typed_settings.rs`.

use std::fmt::Debug;

use kv_request_limits::settings as limits;
use kv_store::config::settings::{self, Setting};

/// An entry, the spellings of one value that is not its default, and values that it refuses.
type Row = (&'static str, &'static [&'static str], &'static [&'static str]);

const ON: &[&str] = &["1", "On", "YES", " true ", "'on'"];
const OFF: &[&str] = &["0", "", "Off", "NO", " false ", "“none”"];
const NO_SWITCH: &[&str] = &["2", "-1", "maybe", " ", "''", "on off"];
const MILLISECONDS: &[&str] = &["500", "0500", "500ms", "0.5s", " '500 MS' "];
const SECONDS: &[&str] = &["300", "300s", "5m", "5 Minutes", "4m60s", "300000ms"];
const ZERO: &[&str] = &["0", "0s", "off", "None"];
const NO_MILLISECONDS: &[&str] = &["", "-1", "1.5", "1.000", "50.5ms", "2m", "on", "1e3", "1,000", "60001"];
const NO_SECONDS: &[&str] = &["", "-1", "1.5", "1500ms", "5M", "25h", "on", "never", "86401"];
const TOO_LONG: &str = "nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn";
const NETWORKS: &[&str] = &[
    "10.0.0.0/8,2001:db8::,::1",
    "10.0.0.0/8 2001:db8:: ::1",
    "10.0.0.0/8;2001:DB8::/128; [::1]",
    " 10.0.0.0/8 ,, 2001:db8::,::1, ",
    "10.0.0.0/8\r\n\t2001:db8:: \\\n::1",
    "“10.0.0.0/8”, '2001:db8::', \"::1\"",
    "::ffff:10.0.0.0/104,2001:db8::,::1",
];

const CLUSTER: &[Row] = &[
    ("enabled", OFF, NO_SWITCH),
    ("memory", &["1G", "1g", "1024M", "1073741824", "1 G", "1GB", "1.0Gi"], &["", "1M", "65G", "1,5G", "off"]),
    ("bind", &["0.0.0.0:7401", "*:7401", ":7401", "7401", " 'TCP://* : 7401' "], &["a:1,b:2", "a:0", "::1:7401", " "]),
    ("advertise", &["web1:7401", "WEB1 : 7401", "“tcp://web1:7401”"], &["0.0.0.0:7401", "*", "a b"]),
    ("join", &["a:1,b:2", "a:1 b:2", "A : 1;b:2", "a:1,,\r\n b:2,", "'a:1' “b:2”"], &["a:1,b:", "*:1", "a:99999"]),
    ("join_wait_ms", MILLISECONDS, NO_MILLISECONDS),
    ("two_host_failover", ON, NO_SWITCH),
    ("failover_after", SECONDS, &["", "4", "4s", "never", "86401"]),
    ("node_id", &["Web1"], &["web 1", "hüte", TOO_LONG]),
    ("cluster_id", &["Shop"], &["", "my shop", "“shop”", TOO_LONG]),
    ("insecure", ON, NO_SWITCH),
    ("role", &["member", "Member", " MEMBER ", "“member”"], &["", "owner", "member,client"]),
    ("runtime", &["thread", "Thread", " 'thread' "], &["", "threads", "fiber"]),
    ("timeout_ms", MILLISECONDS, NO_MILLISECONDS),
    ("conditional_timeout_ms", MILLISECONDS, NO_MILLISECONDS),
    ("gossip_interval_ms", MILLISECONDS, NO_MILLISECONDS),
    ("replicate_ms", MILLISECONDS, NO_MILLISECONDS),
    ("replicas", &["3"], &["", "17", "all"]),
    ("copy_all_max", &["3"], &["", "0", "257"]),
    ("zone", &["eu-west-1a"], &["rack 7"]),
    ("small_value_max", &["1K", "1k", "1024", "1KB"], &["31", "65K", "1Kbit"]),
    ("value_max", &["2M", "2m", "2048K", "2 M"], &["0", "17M", "16.1MB"]),
    ("sweep_interval", SECONDS, NO_SECONDS),
    ("socket", &["off", "", "OFF", " 'off' "], &["kv.sock", "@", " "]),
    ("snapshot", OFF, &["kv.snapshot", "/var/lib/", " "]),
    ("snapshot_interval", SECONDS, NO_SECONDS),
    ("leave_timeout_ms", MILLISECONDS, NO_MILLISECONDS),
    ("namespace", &["Blog "], &[TOO_LONG, "\0blog"]),
    ("session_lock_ttl", SECONDS, NO_SECONDS),
    ("session_lock_wait", SECONDS, NO_SECONDS),
    ("session_read_renews", OFF, NO_SWITCH),
    ("session_lock_ttl", ZERO, NO_SECONDS),
    ("snapshot_interval", ZERO, NO_SECONDS),
    ("join_wait_ms", ZERO, NO_MILLISECONDS),
    ("log", &["syslog", "Syslog", " “SYSLOG” "], &["", "kv.log"]),
    ("log_level", &["debug", "DEBUG", " 'Debug' "], &["", "2", "loud"]),
    ("secret", &["hush,still", " hush , still "], &["hush,,still", "hush,", "\"\"", "hush,b,c,d,e"]),
    ("secret_file", &["/etc/Hush"], &["hush", "~/hush"]),
];

const LIMITS: &[Row] = &[
    ("limit", &["100", "0100"], &["", "-1", "1,000", "100/60", "1k", "4294967296"]),
    ("window", &["1.5", "1.500", "1.5s", "1500 ms"], &["", "0", "1,5", "0.0001", "1M"]),
    ("policy", &["gcra", "GCRA", " 'Gcra' "], &["", "leaky", "gcra,fixed"]),
    (
        "key",
        &[
            "ip,header:X-Api-Key,server:PHP_AUTH_USER",
            "IP Header:x-api-key SERVER:PHP_AUTH_USER",
            "ip; header: X_API_KEY;\nserver : PHP_AUTH_USER,",
            "'ip',,“header:X-Api-Key” server:PHP_AUTH_USER",
        ],
        &["", ",", "header:", "X-Api-Key", "header:X Api", "cookie:a", "header:A+header:B"],
    ),
    ("trusted_proxies", NETWORKS, &["*", "lb.example.org", "10.0.0.0/33", "10.0.0.*", "10.0.0.1-10.0.0.9", "::1 10.0"]),
    ("trusted_proxies", &["unix", "UNIX", "unix:"], &["unix:/run/lb.sock"]),
    ("address_header", &["X-Real-IP", "x-real-ip", " 'X_REAL_IP' "], &["", "X-Real-IP:", "X-Real-IP,Forwarded", "a b"]),
    ("ipv6_prefix", &["56"], &["", "0", "129", "/56"]),
    ("exclude", NETWORKS, &["unix", "localhost", "10.0.0.0 / 8"]),
    ("status", &["503"], &["", "200", "429 Too Many Requests"]),
    ("mode", &["observe", "Observe", " OBSERVE ", "“observe”"], &["", "1", "log", "dry-run"]),
    ("degraded", &["open", "Open", " 'open' "], &["", "1", "allow"]),
    ("headers", OFF, NO_SWITCH),
    ("count_preflights", ON, NO_SWITCH),
    ("window", &["day", " 'Day' "], &["d", "1 month"]),
    ("window", &["3600", "1h", " 'Hour' "], &["hourly"]),
    ("mode", &["off"], &["on"]),
    ("timezone", &["Europe/Berlin", " 'europe/berlin' "], &["Berlin", "+01:00", "../../../etc/passwd"]),
    ("rules", &["10/1,9/month", "10/1.0 9/Month;", "10/s, 9 per month"], &["10", "0/1", "1,500/s", "ban=5", "observe"]),
    ("count_status", &["401,5xx", "5XX 401 401", "401|500-599"], &["40", "600", "40x", "403-401", "1"]),
    ("concurrency", &["4", "04"], &["-1", "1001", "4/1"]),
    ("concurrency_ttl", &["1.5", "1500ms"], &["", "0", "1M"]),
    ("worker_time", &["1.5/60", " '1.50/60' ", "1.5s/minute"], &["30", "0/60", "2000001/month"]),
    ("ban", &["60,600", "60 600.0", "1m, 10 minutes"], &["On", "60,0", "1 2 3 4 5 6 7 8 9"]),
    ("ban_after", &["3/10", " '3/10' "], &["", "3", "0/10", "3/day"]),
];

fn check<D: Default + Debug + PartialEq>(entries: Vec<&Setting<D>>, rows: &[Row]) {
    let mut checked = 0;
    for setting @ Setting { name, allowed, .. } in entries {
        let rows: Vec<&Row> = rows.iter().filter(|row| name.ends_with(&format!(".{}", row.0))).collect();
        assert!(!rows.is_empty(), "{name} has no row");
        checked += rows.len();
        let read = |value: &str| {
            let mut read = D::default();
            ((setting.apply)(&mut read, value).is_ok(), read)
        };
        for (_, spellings, refused) in rows {
            let (_, meant) = read(spellings[0]);
            assert!(meant != D::default() && !refused.is_empty(), "the row of {name} proves nothing");
            for value in *spellings {
                let (is_allowed, read) = read(value);
                assert!(is_allowed && read == meant, "{name}={value:?}: {read:?}");
            }
            for value in *refused {
                let (is_allowed, read) = read(value);
                assert!(!is_allowed && read == D::default(), "{name}={value:?}: {read:?}");
                let shown =
                    if setting.is_hidden() { "the value".into() } else { format!("\"{}\"", value.escape_default()) };
                assert_eq!(setting.fault(value), format!("{name}: {shown} is not allowed ({allowed})"));
            }
        }
    }
    assert_eq!(checked, rows.len(), "a row has no entry");
}

#[test]
fn every_entry_of_the_cluster_understands_or_refuses_each_form() {
    check(settings::all().collect(), CLUSTER);
}

#[test]
fn every_entry_of_the_limits_understands_or_refuses_each_form() {
    check(limits::all().iter().collect(), LIMITS);
}
