//! Finds values in the text of php.ini that PHP's parser drops or changes without a word.
//!
//! Outside quotes, a semicolon begins a comment and a line break ends the value. A line without `=` is ignored. Each of
//! these can leave a host by itself, or a proxy untrusted.

use super::parse;

/// The value of the entry `name` as it was typed, if that is more than `parsed`, the value that PHP has. `continues`
/// says whether a text after the value consists of more items of its list.
pub fn as_typed(text: &str, name: &str, parsed: Option<&str>, continues: impl Fn(&str) -> bool) -> Option<String> {
    let lines: Vec<&str> = text.lines().map(without_comment).collect();
    let (at, rest) = lines.iter().enumerate().rev().find_map(|(at, line)| {
        let (head, rest) = line.split_at_checked(name.len())?;
        (head.eq_ignore_ascii_case(name) && rest.starts_with([' ', '\t', '=', ':'])).then(|| (at, rest.trim_start()))
    })?;
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start();
    let (first, after) = value.split_once(';').unwrap_or((value, ""));
    let first = first.replace('"', "");
    // Otherwise a later file or an option has replaced this line.
    if rest.starts_with('=').then(|| first.trim()) != parsed {
        return None;
    }
    let on_line = after.split(';').take_while(|part| !first.is_empty() && continues(part));
    let below = lines[at + 1..].iter().copied().take_while(|line| !line.starts_with(';') && continues(line));
    let parts: Vec<&str> =
        [first.trim()].into_iter().chain(on_line).chain(below).filter(|part| !part.is_empty()).collect();
    Some(parts.join(",")).filter(|typed| Some(typed.as_str()) != parsed)
}

/// The value of the entry `name` as it was typed, if PHP has computed `parsed` from it: `1` from `On`, nothing from
/// `off`, or a number from `a|b`.
pub fn before_php<'a>(text: &'a str, name: &str, parsed: &str) -> Option<&'a str> {
    let mut entries = text.lines().rev().filter_map(|line| line.split(';').next()?.split_once('='));
    let typed = entries.find(|(head, _)| head.trim().eq_ignore_ascii_case(name))?.1.trim();
    // Otherwise an option has replaced this line.
    (typed != parsed && computed(typed)? == parsed).then_some(typed)
}

/// What PHP makes of a switch, or of words and numbers with operators between them.
fn computed(typed: &str) -> Option<String> {
    const OPERATORS: [char; 3] = ['|', '&', '^'];
    if let Some(is_on) = parse::switch(typed).filter(|_| typed.bytes().all(|byte| byte.is_ascii_alphabetic())) {
        return Some(if is_on { "1" } else { "" }.into());
    }
    let leading_number = |text: &str| text.trim().split(|c: char| !c.is_ascii_digit()).next()?.parse::<i32>().ok();
    let mut numbers = typed.split(OPERATORS).map(|operand| leading_number(operand).unwrap_or(0));
    let first = numbers.next().filter(|_| typed.contains(OPERATORS))?;
    let result = typed.matches(OPERATORS).zip(numbers).fold(first, |left, (operator, right)| match operator {
        "|" => left | right,
        "&" => left & right,
        _ => left ^ right,
    });
    Some(result.to_string())
}

/// After a blank, a semicolon is a comment on purpose.
fn without_comment(line: &str) -> &str {
    let end = [" ;", "\t;"].into_iter().filter_map(|mark| line.find(mark)).min();
    line[..end.unwrap_or(line.len())].trim()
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
    use super::*;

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
            assert_eq!(as_typed(text, "join", Some("a:1"), are_addresses), None, "{text}");
        }
    }

    #[test]
    fn a_list_goes_on_until_a_comment() {
        for text in ["join=::1;b:2 ;c:3", "join = \"::1\" ; first\n  b:2\t; second host\n ;c:3\nd:4"] {
            assert_eq!(as_typed(text, "join", Some("::1"), are_addresses).as_deref(), Some("::1,b:2"), "{text}");
        }
    }
}
