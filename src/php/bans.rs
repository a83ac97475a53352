//! Handlers of the functions that ban clients, list bans and lift them.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_request_limits::blocks::Target;
use kv_store::error::Refusal;

use super::args::value_error;
use super::functions::functions;
use super::handler::run;
use super::inspect::give;
use super::rules::{Failure, NamedClient, answer};
use super::ttl::{Number, milliseconds_positive};
use super::value::PhpValue::{self, Int, Map, Text};
use super::{host, ini};
use crate::bridge::Banned;

functions! {
    /// `ephpm_ratelimit_block(string $client, int|float $seconds): bool`
    fn block(args, result) {
        let given = args.by_spec(c"Sn")?;
        let client = given.key()?;
        let ttl_ms = milliseconds_positive(given.number(1).unwrap_or(Number::Int(0))).map_err(|it| value_error(2, it))?;
        answer(result, ban(client, ttl_ms), PhpValue::Bool)?;
    }

    /// `ephpm_ratelimit_unblock(string $client, bool $all_namespaces = false): int`
    fn unblock(args, result) {
        let given = args.by_spec(c"S|b")?;
        give(result, lift(given.key()?, given.flag(1)), Int);
    }

    /// `ephpm_ratelimit_bans(bool $all_namespaces = false): array`
    fn bans(args, result) {
        let namespace = (!args.by_spec(c"|b")?.flag(0)).then(ini::limit_namespace);
        give(result, host().bans(namespace), |bans| PhpValue::list(bans, banned));
    }
}

fn ban(client: &[u8], ttl_ms: u64) -> Result<bool, Failure> {
    let target = NamedClient::new(client, 1)?.target(ini::request_limits().ipv6_prefix)?;
    host().block(ini::limit_namespace(), &target, ttl_ms)?;
    Ok(true)
}

/// The search for a client's keys does not know every spelling that `block` takes, so this adds the block's own key.
fn lift(client: &[u8], all_namespaces: bool) -> Result<u64, Refusal> {
    let namespace = (!all_namespaces).then(ini::limit_namespace);
    let revealed = host().reveal(namespace, client)?;
    let client = revealed.as_deref().unwrap_or(client);
    let block = Target::parse(client, ini::request_limits().ipv6_prefix).map(|target| target.key());
    host().unblock(namespace, client, block.as_deref())
}

fn banned(Banned { namespace, client, rule, left_ms }: Banned) -> PhpValue {
    Map(vec![
        ("client", Text(client)),
        ("namespace", PhpValue::text(namespace.get(1..).unwrap_or_default())),
        ("rule", Text(rule)),
        ("retry_after", PhpValue::seconds(left_ms)),
    ])
}
