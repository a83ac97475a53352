//! Handlers of the functions that ban clients, list bans and lift them.

use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_request_limits::blocks::Target;
use kv_request_limits::secret::Hide;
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
        give(result, host().bans(namespace, ini::request_limits().clients().hide()), |bans| PhpValue::list(bans, banned));
    }
}

fn ban(client: &[u8], ttl_ms: u64) -> Result<bool, Failure> {
    let (namespace, ipv6_prefix) = (ini::limit_namespace(), ini::request_limits().ipv6_prefix);
    let literal = NamedClient::Literal(client.into(), 1).target(ipv6_prefix)?;
    if let Some(revealed) = NamedClient::revealed(client)? {
        host().block(namespace, &revealed.target(ipv6_prefix)?, ttl_ms)?;
        // A client must not escape by sending another's fingerprint as its key.
        if NamedClient::revealed(&Hide::Values.in_identity(&literal.identity()))?.is_none() {
            return Ok(true);
        }
    }
    host().block(namespace, &literal, ttl_ms)?;
    Ok(true)
}

/// The search for a client's keys does not know every spelling that `block` takes, so this adds the block's own key.
fn lift(client: &[u8], all_namespaces: bool) -> Result<u64, Refusal> {
    let namespace = (!all_namespaces).then(ini::limit_namespace);
    let block = Target::parse(client, ini::request_limits().ipv6_prefix).map(|target| target.key());
    host().unblock(namespace, client, block.as_deref())
}

fn banned(Banned { namespace, client, rule, name, left_ms }: Banned) -> PhpValue {
    let mut row = vec![
        ("client", Text(client)),
        ("namespace", PhpValue::text(namespace.get(1..).unwrap_or_default())),
        ("rule", Text(rule)),
        ("retry_after", PhpValue::seconds(left_ms)),
    ];
    row.extend(name.map(|it| ("name", PhpValue::text(it))));
    Map(row)
}
