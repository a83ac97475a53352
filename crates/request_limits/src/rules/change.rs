//! *Changes*: an amount or a mode that an operator has given a rule at run time. Each is one small key.

use itertools::{Itertools, chain};
use kv_store::named_enum;
use serde::{Deserialize, Serialize};

use super::group::NamedRule;
use super::keys::HELD;
use super::limit::{Limit, Measure, Mode};
use crate::parse::rate::{Rate, Window};
use crate::parse::typed::{self, Typed};

/// The key of the [index](crate::blocks::Index) of changes.
pub const INDEX_KEY: &[u8] = b"request:changes:";

/// How the keys of changes begin.
pub const PREFIX: &[u8] = b"request:change ";

/// Stands for every rule.
pub const ALL: &str = "all";

named_enum! {
    /// A rule has one change of each layer for a client. A later layer lies over the earlier ones, and leaves them whole.
    #[derive(PartialOrd, Ord)]
    pub enum Layer {
        /// For good.
        Standing = "0",
        /// For a time.
        Timed = "1",
        /// An amount with `observe`.
        Trial = "2",
    }
    /// Its digit in the keys of changes.
    pub fn digit;
}

/// The key of a change; an empty `client` is every client. Its colons are escaped, and it stands before the
/// key's second colon. So `unblock` does not take the key for a count of the client.
pub fn key(rule: &str, client: &[u8], layer: Layer) -> Vec<u8> {
    let mut key = [PREFIX, layer.digit().as_bytes(), rule.as_bytes(), b"\""].concat();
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
    let mut parts = key.strip_prefix(PREFIX)?.get(1..)?.strip_suffix(b":")?.splitn(2, |byte| *byte == b'"');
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
                change.mode.replace(Mode::parse(item)?).is_some()
            };
            if is_second {
                return Err("it takes one amount and one mode".into());
            }
        }
        if items.is_empty() { Err("it is empty".into()) } else { Ok(change) }
    }

    /// Where it is stored.
    pub fn layer(&self, has_ttl: bool) -> Layer {
        match (self.amount, self.mode) {
            (Some(_), Some(Mode::Observe)) => Layer::Trial,
            _ if has_ttl => Layer::Timed,
            _ => Layer::Standing,
        }
    }

    /// What replaces `earlier` in its layer. A mode alone keeps the amount, and `enforce` takes that of a `trial`.
    pub fn after(self, earlier: Option<Self>, trial: Option<Self>) -> Self {
        let all = [Some(self), trial.filter(|_| self.mode == Some(Mode::Enforce)), earlier].into_iter().flatten();
        Self { amount: all.filter(|it| it.made_for == self.made_for).find_map(|it| it.amount), ..self }
    }

    /// An amount means nothing in another window. The window of requests in flight is only a TTL.
    fn amount_for(&self, limit: &Limit) -> Option<u64> {
        let (measure, window) = self.made_for?;
        let fits = measure == limit.measure && (window == limit.rate.window || measure == Measure::Concurrency);
        self.amount.filter(|_| fits).map(u64::from)
    }

    /// The stored value.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, HELD.to_vec()).expect("a vector grows")
    }

    /// Reads the result of [`Self::encode`].
    pub fn decode(value: &[u8]) -> Option<Self> {
        postcard::from_bytes::<Self>(value.strip_prefix(HELD)?).ok().filter(|it| it.amount != Some(0))
    }

    /// As users type it. An amount that does not hold for `limit` says so.
    pub fn written(&self, limit: Option<&Limit>) -> String {
        let amount = self.amount.zip(self.made_for).map(|(amount, (measure, window))| {
            let amount = measure.written(amount.into());
            let holds = limit.is_none_or(|it| self.amount_for(it).is_some());
            if holds { amount } else { format!("{amount}/{} (not in force)", window.with_unit()) }
        });
        chain(amount.as_deref(), self.mode.map(Mode::name)).join(" ")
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
#[derive(Clone, Copy)]
pub struct Terms {
    /// What the client may use.
    pub amount: u64,
    /// What happens over that.
    pub mode: Mode,
    /// An amount that is only observed, while `amount` still holds.
    pub trial: Option<u64>,
}

impl NamedRule {
    /// The keys of the changes that it may have for `clients`. The last one wins.
    pub fn change_keys(&self, clients: &[Vec<u8>]) -> impl Iterator<Item = (Layer, Vec<u8>)> {
        clients.iter().flat_map(move |client| {
            let of_all = [Layer::Standing, Layer::Timed].map(|layer| (layer, key(ALL, client, layer)));
            chain(of_all, Layer::ALL.map(|layer| (layer, key(&self.id, client, layer))))
        })
    }

    /// The terms after the changes for `clients`, of which the last wins. `find` reads the change with a [`key`].
    pub fn terms(&self, clients: &[Vec<u8>], find: impl Fn(&[u8]) -> Option<Change>) -> Terms {
        let limit = &self.counter.limit;
        let mut terms = Terms { amount: limit.rate.amount, mode: limit.mode, trial: None };
        for (layer, key) in self.change_keys(clients) {
            let Some(change) = find(&key) else { continue };
            let mode = change.mode.unwrap_or(terms.mode);
            terms = match (layer, change.amount_for(limit)) {
                (Layer::Trial, None) => terms,
                // To try a stricter amount during an attack must not lift the limit.
                (Layer::Trial, trial) if terms.mode == Mode::Enforce => Terms { trial, ..terms },
                (_, Some(amount)) => Terms { amount, mode, trial: None },
                (_, None) => Terms { mode, ..terms },
            };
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
        let key = key("5/60 gcra", &client, Layer::Timed);
        assert_eq!(crate::identity_in(&key), Some(&b""[..]));
        assert_eq!(parse_key(&key), Some(("5/60 gcra", client)));
        let made_for = Some((Measure::Requests, Window::Ms(u64::MAX)));
        assert!(Change { amount: Some(u32::MAX), mode: Some(Mode::Off), made_for }.encode().len() <= 32);
    }
}
