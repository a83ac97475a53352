//! *Changes*: an amount or a mode that an operator has given a rule at run time. Each is one small key.

use serde::{Deserialize, Serialize};

use super::blocks::HELD;
use super::group::NamedRule;
use super::limit::{Limit, Measure, Mode};
use super::rate::{Rate, Window};
use super::typed::{self, Typed};

/// The key of the [index](crate::blocks::Index) of changes.
pub const INDEX_KEY: &[u8] = b"request:changes:";

/// How the keys of changes begin.
pub const PREFIX: &[u8] = b"request:change ";

/// Stands for every rule.
pub const ALL: &str = "all";

/// The key of a change; an empty `client` is every client. Its colons are escaped, and it stands before the
/// key's second colon. So `unblock` does not take the key for a count of the client, also on release 0.3.0.
pub fn key(rule: &str, client: &[u8]) -> Vec<u8> {
    let mut key = [PREFIX, rule.as_bytes(), b"\""].concat();
    for byte in client {
        match byte {
            b':' | b'\\' => key.extend([b'\\', byte + 1]),
            _ => key.push(*byte),
        }
    }
    key.push(b':');
    key
}

/// The rule and the client of a [`key`].
pub fn parse_key(key: &[u8]) -> Option<(&str, Vec<u8>)> {
    let mut parts = key.strip_prefix(PREFIX)?.strip_suffix(b":")?.splitn(2, |byte| *byte == b'"');
    let rule = str::from_utf8(parts.next()?).ok()?;
    let mut bytes = parts.next()?.iter();
    let unescaped = || match bytes.next()? {
        b'\\' => bytes.next()?.checked_sub(1),
        byte => Some(*byte),
    };
    Some((rule, std::iter::from_fn(unescaped).collect()))
}

/// One change. With [`HELD`] it fits the least `ephpm_kv.small_value_max`, so every host has a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    amount: Option<u32>,
    mode: Option<Mode>,
    /// What its rule was at the time; `None`: it is for [`ALL`].
    made_for: Option<(Measure, Window)>,
}

impl Change {
    /// Parses an amount, a mode or both, for `limit` or for [`ALL`].
    pub fn parse(text: &str, limit: Option<&Limit>) -> Typed<Self> {
        let mut change = Self { made_for: limit.map(|it| (it.measure, it.rate.window)), ..Self::default() };
        let items = typed::items(text);
        for item in &items {
            let is_second = if typed::begins_with_digit(item) {
                change.amount.replace(amount(item, limit.ok_or("an amount needs one rule")?)?).is_some()
            } else {
                change.mode.replace(typed::mode(item)?).is_some()
            };
            if is_second {
                return Err("it takes one amount and one mode".into());
            }
        }
        if items.is_empty() { Err("it is empty".into()) } else { Ok(change) }
    }

    /// What replaces `earlier`. A mode alone keeps the amount, so that `enforce` can follow `20 observe`.
    pub fn after(self, earlier: Option<Self>) -> Self {
        Self { amount: self.amount.or(earlier.and_then(|it| it.amount)), ..self }
    }

    /// The stored value.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, HELD.to_vec()).expect("a vector grows")
    }

    /// Reads the result of [`Self::encode`].
    pub fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes::<Self>(value.strip_prefix(HELD)?).ok().filter(|it| it.amount != Some(0))
    }

    /// As users type it.
    pub fn written(&self) -> String {
        let amount = self.amount.zip(self.made_for).map(|(amount, (measure, _))| measure.written(amount.into()));
        amount.as_deref().into_iter().chain(self.mode.map(Mode::name)).collect::<Vec<_>>().join(" ")
    }
}

fn amount(text: &str, limit: &Limit) -> Typed<u32> {
    let amount_of = match limit.measure {
        Measure::Requests => typed::requests,
        Measure::WorkerTime => typed::budget,
        Measure::Concurrency => typed::places,
        Measure::Ban => return Err("a ban takes only a mode".into()),
    };
    let window = limit.rate.window;
    let rate = Rate::parse(&if text.contains('/') { text.into() } else { format!("{text}/{window}") }, amount_of)?;
    if rate.window != window {
        return Err(format!("the rule's window is {}, and only a reload changes it", window.with_unit()));
    }
    Ok(rate.amount as u32)
}

/// What holds for one client under one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// What the client may use.
    pub amount: u64,
    /// What happens over that.
    pub mode: Mode,
    /// An amount that is only observed, while `amount` still holds.
    pub trial: Option<u64>,
}

impl NamedRule {
    /// The terms after the changes for `clients`, of which the last wins. `find` reads the change with a [`key`].
    pub fn terms(&self, clients: &[Vec<u8>], find: impl Fn(&[u8]) -> Option<Change>) -> Terms {
        let limit = &self.counter.limit;
        let mut terms = Terms { amount: limit.rate.amount, mode: limit.mode, trial: None };
        for client in clients {
            let is_same = |it: &Change| it.made_for == Some((limit.measure, limit.rate.window));
            let own = find(&key(&self.name, client)).or_else(|| find(&key(&self.alias, client)).filter(is_same));
            for change in find(&key(ALL, client)).into_iter().chain(own) {
                let mode = change.mode.unwrap_or(terms.mode);
                terms = match change.amount.map(u64::from) {
                    // To try a stricter amount during an attack must not lift the limit.
                    trial @ Some(_) if (terms.mode, mode) == (Mode::Enforce, Mode::Observe) => Terms { trial, ..terms },
                    Some(amount) => Terms { amount, mode, trial: None },
                    None => Terms { mode, ..terms },
                };
            }
        }
        terms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_holds_any_client_and_a_change_is_small() {
        let client: Vec<u8> = (0..=255).collect();
        let key = key("5/60 gcra", &client);
        assert_eq!(crate::identity_in(&key), Some(&b""[..]));
        assert_eq!(parse_key(&key), Some(("5/60 gcra", client)));
        let made_for = Some((Measure::Requests, Window::Ms(u64::MAX)));
        assert!(Change { amount: Some(u32::MAX), mode: Some(Mode::Off), made_for }.encode().len() <= 32);
    }
}
