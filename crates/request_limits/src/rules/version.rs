//! A *version*: the limits that have one name at one time.

use itertools::{Itertools, iproduct};
use serde::{Deserialize, Serialize};

use super::limit::Limit;
use super::secret::{Hide, is_secret_variable};
use crate::parse::settings::{Part, RequestLimitSettings};

/// What a process with other settings must know of a rule's clients.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    /// `ephpm_ratelimit.ipv6_prefix`
    pub ipv6_prefix: u8,
    /// `ephpm_ratelimit.key` has several parts.
    pub has_parts: bool,
    /// One of them may be a secret.
    pub is_secret: bool,
}

impl Clients {
    /// What a log line about one of them hides.
    pub fn hide(self) -> Hide {
        if self.is_secret { Hide::Values } else { Hide::Tokens }
    }
}

impl RequestLimitSettings {
    /// What other processes must know of its clients.
    pub fn clients(&self) -> Clients {
        let is_secret = self.key.iter().any(|part| matches!(part, Part::Variable(name) if is_secret_variable(name)));
        Clients { ipv6_prefix: self.ipv6_prefix, has_parts: self.key.len() > 1, is_secret }
    }
}

/// The limits of one name, as some hosts have them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub name: String,
    pub limits: Vec<Limit>,
    pub clients: Clients,
}

impl Version {
    /// Whether one of its limits has the keys of `limit`.
    pub fn has(&self, limit: &Limit) -> bool {
        self.limits.iter().any(|it| it.stem(None) == limit.stem(None))
    }

    /// Such versions share an entry. They may differ in modes, order and clients.
    pub fn has_keys_of(&self, other: &Self) -> bool {
        self.limits.len() == other.limits.len() && other.limits.iter().all(|it| self.has(it))
    }

    /// Pairs its limits with those that they are in `other`, by their indexes: the same ones, and then the most alike.
    pub fn pairs(&self, other: &Self) -> Vec<(usize, usize)> {
        let all = iproduct!(self.limits.iter().enumerate(), other.limits.iter().enumerate())
            .filter(|((_, new), (_, old))| new.measure == old.measure)
            .sorted_by_cached_key(|((_, new), (_, old))| (new.stem(None) != old.stem(None), new.distance(old)));
        let mut pairs: Vec<(usize, usize)> = Vec::new();
        for ((new, _), (old, _)) in all {
            if pairs.iter().all(|taken| taken.0 != new && taken.1 != old) {
                pairs.push((new, old));
            }
        }
        pairs
    }

    /// The [pairs](Self::pairs) that an operator takes for one rule: the only one of its name, or one that is much alike.
    pub fn edits_of(&self, other: &Self) -> impl Iterator<Item = (usize, usize)> {
        let is_only = self.limits.len() == 1 && other.limits.len() == 1;
        self.pairs(other)
            .into_iter()
            .filter(move |(new, old)| is_only || self.limits[*new].resembles(&other.limits[*old]))
    }

    /// For each limit, its name in lists and commands.
    pub fn names(&self) -> Vec<String> {
        let Self { name, limits, .. } = self;
        let name_of = |limit: &Limit| {
            let window = limit.rate.window.with_unit();
            if limits.len() == 1 {
                name.clone()
            } else if limits.iter().filter(|it| it.rate.window == limit.rate.window).count() == 1 {
                format!("{name}/{window}")
            } else if limits.iter().filter(|it| it.rate == limit.rate).count() == 1 {
                format!("{name}/{window}/{}", limit.measure.written(limit.rate.amount))
            } else {
                format!("{name}/{}", limit.stem(None))
            }
        };
        limits.iter().map(name_of).collect()
    }
}
