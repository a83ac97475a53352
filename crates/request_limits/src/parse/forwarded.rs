//! Splits the headers in which proxies name the peers that a request came from.

use itertools::Itertools;

/// The name of `X-Forwarded-For` in `$_SERVER`.
pub const X_FORWARDED_FOR: &str = "HTTP_X_FORWARDED_FOR";

/// The name of `Forwarded` (RFC 7239) in `$_SERVER`.
pub const FORWARDED: &str = "HTTP_FORWARDED";

/// The peers in `value` from right to left, so the nearest comes first. `header` is its name in `$_SERVER`. A peer may
/// be any text, such as `unknown`. Servers join several headers of one name with commas.
pub fn hops<'a>(header: &str, value: &'a str) -> Vec<&'a str> {
    if header == FORWARDED {
        split_from_right(value, b',').into_iter().map(|element| peer_of(element).unwrap_or("unknown")).collect()
    } else {
        value.rsplit([',', ' ', '\t']).filter(|hop| !hop.is_empty()).collect()
    }
}

/// The parameter `for`. If there are two, the client may have injected one through `host`.
fn peer_of(element: &str) -> Option<&str> {
    let pairs = split_from_right(element, b';').into_iter().filter_map(|pair| pair.split_once('='));
    let (_, peer) = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case("for")).exactly_one().ok()?;
    Some(peer.trim())
}

/// Splits outside quoted strings, and drops empty parts. It starts at the right, because the client writes the left
/// end: a quote that it leaves open must not swallow what a proxy appends.
fn split_from_right(text: &str, separator: u8) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut end = text.len();
    let mut is_quoted = false;
    for (at, byte) in text.bytes().enumerate().rev() {
        let is_escaped = || text.as_bytes()[..at].iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1;
        if byte == b'"' && !is_escaped() {
            is_quoted = !is_quoted;
        } else if byte == separator && !is_quoted {
            parts.push(text[at + 1..end].trim());
            end = at;
        }
    }
    parts.push(text[..end].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_is_read_from_the_right() {
        let cases: [(&str, &[&str]); 9] = [
            ("for=192.0.2.60;proto=http;by=203.0.113.43", &["192.0.2.60"]),
            ("For=\"[2001:db8:cafe::17]:4711\"", &["\"[2001:db8:cafe::17]:4711\""]),
            ("for=192.0.2.43,, proto=https; for=_hidden ,", &["_hidden", "192.0.2.43"]),
            ("for=192.0.2.43, proto=https", &["unknown", "192.0.2.43"]),
            ("for=\", for=192.0.2.7", &["192.0.2.7", "\""]),
            ("for=192.0.2.7;host=\"a,for=10.0.0.1;for=10.0.0.1\"", &["192.0.2.7"]),
            (r#"for=192.0.2.7;host="a\",for=10.0.0.1;b=\"\\""#, &["192.0.2.7"]),
            ("for=192.0.2.7;host=a;for=10.0.0.1", &["unknown"]),
            ("é\"é", &["unknown"]),
        ];
        for (value, expected) in cases {
            assert_eq!(hops(FORWARDED, value), expected, "{value}");
        }
    }
}
