//! Finds addresses in the text of php.ini that PHP's parser drops without a word.
//!
//! Outside quotes, a semicolon begins a comment and a line break ends the value. A line without `=` is ignored. Each of
//! these can leave a host by itself.

use super::parse;

/// The value of the entry `name` as it was typed, if that is more than `parsed`, the value that PHP has.
pub fn as_typed(text: &str, name: &str, parsed: Option<&str>) -> Option<String> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let (at, rest) = lines.iter().enumerate().rev().find_map(|(at, line)| {
        let (head, rest) = line.split_at_checked(name.len())?;
        (head.eq_ignore_ascii_case(name) && rest.starts_with([' ', '\t', '=', ':'])).then(|| (at, rest.trim_start()))
    })?;
    let value = rest.trim_start_matches(['=', ':']).trim_start();
    let (first, after) = value.split_once(';').unwrap_or((value, ""));
    // Otherwise a later file or an option has replaced this line.
    if rest.starts_with('=').then(|| first.trim()) != parsed {
        return None;
    }
    // After a blank, a semicolon is a comment on purpose.
    let on_line =
        after.split(';').take_while(|part| !first.is_empty() && !first.ends_with([' ', '\t']) && are_addresses(part));
    let below = lines[at + 1..].iter().copied().take_while(|line| !line.starts_with(';') && are_addresses(line));
    let parts: Vec<&str> =
        [first.trim()].into_iter().chain(on_line).chain(below).filter(|part| !part.is_empty()).collect();
    Some(parts.join(",")).filter(|typed| Some(typed.as_str()) != parsed)
}

/// Whether the text is a list of addresses. Any word is a valid host name, so each must have a digit or a dot.
pub fn are_addresses(text: &str) -> bool {
    let is_address = |seed: &super::HostPort| {
        seed.port != 0 || seed.host.trim_end_matches('.').contains(|c: char| c == '.' || c.is_ascii_digit())
    };
    parse::seeds(text).is_some_and(|seeds| !seeds.is_empty() && seeds.iter().all(is_address))
}

#[cfg(test)]
mod tests {
    use super::as_typed;

    #[test]
    fn comments_and_later_values_stay_as_php_reads_them() {
        for text in [
            "join=a:1 ;b:2",
            "join=a:1; the first host",
            "join=a:1\n;b:2",
            "join=a:1\nx=1",
            "join=c:3;b:2",
            "join_wait=1;b:2",
        ] {
            assert_eq!(as_typed(text, "join", Some("a:1")), None, "{text}");
        }
    }
}
