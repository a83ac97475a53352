//! Finds out which calls of a host go to other hosts. The host must get no other requests meanwhile.

use support::fpm::client::{Client, Request};

/// Writes the keys that [`remote_calls`] reads.
pub fn prepare(host: &Client) {
    let write = "fn($n) => ephpm_kv_set(\"small:$n\", '1') && ephpm_ratelimit_block(\"192.0.2.$n\", 3600)";
    assert_eq!(host.eval(&format!("array_sum(array_map({write}, range(1, 50)))")), "50");
}

/// The calls to other hosts for 50 small reads, 50 hits with `allowance`, and 50 requests of banned clients.
pub fn remote_calls(host: &Client) -> [u64; 3] {
    let during = |op: &str, work: &dyn Fn()| {
        let calls = || host.metric(&format!("ephpm_kv_ops_total{{op=\"{op}\",path=\"remote\"}}")) as u64;
        let before = calls();
        work();
        calls() - before
    };
    let each = |call: &str| {
        let sum = host.eval(&format!("array_sum(array_map(fn($n) => {call}, range(1, 50)))"));
        assert_eq!(sum, "50", "{call} on {}", host.name);
    };
    let knock = |number: u8| {
        let reply = host.send(Request::new("limited.php").param("REMOTE_ADDR", format!("192.0.2.{number}")));
        assert!(reply.as_ref().is_ok_and(|it| it.body.starts_with("You are blocked")), "{}: {reply:?}", host.name);
    };
    [
        during("get", &|| each("ephpm_kv_get(\"small:$n\")")),
        during("ratelimit", &|| each("ephpm_ratelimit(uniqid('', true), 1000, 5, 1, 'allowance')['allowed']")),
        during("get", &|| (1..=50).for_each(knock)),
    ]
}
