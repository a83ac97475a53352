//! Handlers of the functions that ban clients, list bans and lift them.

use kv_request_limits::blocks::Target;
use kv_request_limits::secret::Hide;

use super::handler::{Fallible, handlers, value_error};
use super::rules::NO_NETWORK;
use super::value::{Fields, fields, give, list, seconds};
use super::{host, ini};
use crate::bridge::Banned;

handlers! {
    /// `ephpm_ratelimit_block(string $client, int|float $seconds): bool`
    fn ephpm_ratelimit_block(args, result) {
        ban(args.name(0)?, args.positive_milliseconds(1)?.unwrap_or_default())?;
        result.set_bool(true);
    }

    /// `ephpm_ratelimit_unblock(string $client, bool $all_namespaces = false): int`
    fn ephpm_ratelimit_unblock(args, result) {
        let client = args.name(0)?;
        // The search for a client's keys does not know every spelling that a block takes, so this adds the block's key.
        let block = Target::parse(client, ini::request_limits().ipv6_prefix).map(|target| target.key());
        give(result, host().unblock(args.limit_namespace(1), client, block.as_deref())?);
    }

    /// `ephpm_ratelimit_bans(bool $all_namespaces = false): array`
    fn ephpm_ratelimit_bans(args, result) {
        give(result, list(host().bans(args.limit_namespace(0), ini::hide())?, banned));
    }
}

fn ban(client: &[u8], ttl_ms: u64) -> Fallible {
    let namespace = ini::limit_namespace();
    let literal = Target::parse(client, ini::request_limits().ipv6_prefix).ok_or_else(|| value_error(1, NO_NETWORK))?;
    if let Some(identity) = host().reveal(Some(namespace), client)? {
        host().block(namespace, &Target::Identity(identity), ttl_ms)?;
        // A client must not escape by sending another's fingerprint as its key.
        if host().reveal(Some(namespace), &Hide::Values.in_identity(&literal.identity()))?.is_none() {
            return Ok(());
        }
    }
    Ok(host().block(namespace, &literal, ttl_ms)?)
}

fn banned(Banned { client, rule, namespace, name, left_ms }: Banned) -> Fields {
    fields! {
        client,
        namespace: namespace.get(1..).unwrap_or_default(),
        rule,
        retry_after: seconds(left_ms),
        ..name.map(|name| ("name", name.into()))
    }
}
