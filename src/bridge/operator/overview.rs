//! Gathers what an operator asks for: the hosts' reports, the most refused clients, and the use of memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use itertools::Itertools;
use kv_node::inspect::{self, Answer, Found, Group, Query, Report, Selection, Supplement, redact};
use kv_request_limits::blocks::Target;
use kv_request_limits::secret::{self, Hide};
use kv_request_limits::{catalog, change, identity_in, with_identity};
use kv_store::error::Refusal;
use kv_store::metrics::OpKind;
use kv_store::ratelimit::{Hit, LIMIT_MAX, Policy, Rule, WINDOW_MS_MAX};
use kv_store::reason::Reason;
use kv_store::record::Key;
use kv_store::segment::refusals::Refused;

use super::limits::RefusedBy;
use super::walk::{NoAnswer, Scope, query};
use crate::bridge::calls::rules::Rules;
use crate::bridge::calls::thread_stats;
use crate::bridge::host::{Host, SegmentAccess};

/// A host of the view.
pub struct HostReport {
    /// Its node id.
    pub node_id: String,
    /// What it says, or what this host knows in its place.
    pub report: Report,
    /// Empty if it has not answered.
    pub supplement: Supplement,
}

impl SegmentAccess {
    /// The answers of this host and of all others in the view, the latter with their index in the table.
    pub(super) fn ask_all(&self, query: &Query) -> Vec<(Option<usize>, Result<Answer, NoAnswer>)> {
        let mut answers = vec![(None, inspect::answer(&self.store, query).map_err(|_| NoAnswer::Unreachable))];
        for (index, member) in self.segment.table().members.iter().enumerate().filter(|_| self.clustered) {
            let origin = member.origin();
            if member.is_present() && origin != self.segment.origin() {
                answers.push((Some(index), self.inspect_by_node(origin, query)));
            }
        }
        answers
    }

    /// The most refused keys of each host, in this namespace of limits or in all, and whether all hosts were reachable.
    pub(super) fn refusals_in(&self, namespace: Option<&[u8]>) -> (Vec<Refused>, bool) {
        let mut all = Vec::new();
        let mut has_all = true;
        for (_, answer) in self.ask_all(&Query::Refusals) {
            has_all &= answer != Err(NoAnswer::Unreachable);
            if let Ok(Answer::Refusals(refusals)) = answer {
                all.extend(refusals);
            }
        }
        all.retain(|it| namespace.is_none_or(|namespace| it.namespace == namespace));
        (all, has_all)
    }

    /// This host's zone. The running node decides, because a process that has attached may have another php.ini.
    pub(super) fn zone(&self) -> String {
        match self.segment.table().node_pid.load(Ordering::Acquire) {
            0 => self.config.zone.clone(),
            _ => self.segment.annex().zone.get(),
        }
    }

    /// Replaces the numbers of the last refusal with those of now.
    fn refresh(&self, refused: &mut Refused) {
        let key = Key { namespace: &refused.namespace, name: &refused.name };
        let Refused { limit, window_ms, .. } = *refused;
        if !refused.is_cut
            && (1..=LIMIT_MAX).contains(&limit)
            && (1..=WINDOW_MS_MAX).contains(&window_ms)
            && let Some(policy) = Policy::from_code(refused.policy)
            && let Ok(now) = self.limit(key, &Rule { limit, window_ms, policy }, Hit::PEEK)
        {
            refused.remaining = now.remaining;
            refused.retry_ms = now.retry_ms;
        }
    }

    /// Masks the session ids in its key.
    fn mask(&self, refused: &mut Refused) {
        let Refused { namespace, name, is_cut, .. } = refused;
        // The last word of a cut key could be most of a session id.
        let cut = name.iter().rev().take(40).take_while(|byte| *is_cut && byte.is_ascii_alphanumeric()).count();
        *name = redact(Some(&self.store), Key { namespace, name: &name[..name.len() - cut] }, &mut 0).into_owned();
        if *is_cut {
            name.extend(b"...");
        }
    }
}

impl Host {
    /// The reports of all hosts in the view, by node id. It does not wait for a join.
    pub fn hosts(&self) -> Vec<HostReport> {
        let Ok(access) = self.current() else { return Vec::new() };
        thread_stats::flush(&access.segment);
        let describe = |(index, answer): (Option<usize>, Result<_, _>)| {
            let member = index.map(|index| &access.segment.table().members[index]);
            let reason =
                index.and_then(|index| access.segment.annex().member_reasons[index].get()).unwrap_or(Reason::Silent);
            let supplement = match member {
                None => Supplement { zone: access.zone(), ..Supplement::of(&access.store) },
                Some(member) => {
                    match answer.is_ok().then(|| access.inspect_by_node(member.origin(), &Query::Supplement)) {
                        Some(Ok(Answer::Supplement(supplement))) => supplement,
                        _ => Supplement::default(),
                    }
                }
            };
            let reason = if access.can_ask() { format!("it {}", reason.words()) } else { String::new() };
            let report = match answer {
                Ok(Answer::Report(report)) => report,
                _ => Report { state: "unknown".into(), reason, ..Report::default() },
            };
            HostReport { node_id: member.map_or_else(|| self.node_id(), |it| it.node_id.get()), report, supplement }
        };
        access.ask_all(&Query::Report).into_iter().map(describe).sorted_by_key(|it| it.node_id.clone()).collect()
    }

    /// The `count` limits with most refusals on all hosts, in this namespace of limits or in all.
    /// `own` is what the caller's settings hide.
    pub fn most_refused(
        &self,
        namespace: Option<&[u8]>,
        count: usize,
        own: Hide,
    ) -> Result<Vec<(Refused, Option<RefusedBy>)>, Refusal> {
        let access = self.access()?;
        let had_lease = access.holds_lease();
        let (all, has_all) = access.refusals_in(namespace);
        let mut by_key = BTreeMap::<_, Refused>::new();
        for one in all {
            let add = |sum: &mut Refused| {
                sum.refused += one.refused;
                sum.recent += one.recent;
            };
            by_key.entry((one.namespace.clone(), one.name.clone())).and_modify(add).or_insert(one);
        }
        let mut top = Vec::new();
        for mut one in by_key.into_values().sorted_by_key(|one| Reverse((one.recent, one.refused))).take(count) {
            access.refresh(&mut one);
            let by = match identity_in(&one.name) {
                Some(_) => Rules::of(self, &one.namespace.clone())?.refresh(&mut one, own)?,
                None => None,
            };
            access.mask(&mut one);
            top.push((one, by));
        }
        access.record(None, OpKind::Get, had_lease && has_all);
        Ok(top)
    }

    /// Resets every limit of `client` and the key of its `block`, in this namespace of limits or in all. Returns their
    /// number.
    pub fn unblock(&self, namespace: Option<&[u8]>, client: &[u8], block: Option<&[u8]>) -> Result<u64, Refusal> {
        let revealed = match self.reveal(namespace, client)? {
            // A client has chosen this text, so it is no pattern, and no word of another client's key.
            Some(identity) if identity_in(client).is_some() => {
                let key = with_identity(client, &identity);
                let block = Target::Identity(identity).key();
                self.unblock_found(namespace, &key, Some(&block), |it| it == key || it == block)?
            }
            Some(identity) => self.unblock_found(namespace, &identity, None, |key| {
                identity_in(key).is_some_and(|it| secret::revealed(client, it).is_some())
            })?,
            None => 0,
        };
        Ok(revealed + self.unblock_found(namespace, client, block, |_| true)?)
    }

    fn unblock_found(
        &self,
        namespace: Option<&[u8]>,
        client: &[u8],
        block: Option<&[u8]>,
        is_meant: impl Fn(&[u8]) -> bool,
    ) -> Result<u64, Refusal> {
        let find = |client: &[u8]| {
            self.access()?.list_keys(query(namespace, Selection::Client(client.to_vec())), Scope::Owners)
        };
        let mut found = find(client)?;
        // A client that former counts refuse is listed under a key that does not exist yet.
        if found.is_empty() && identity_in(client).is_some() {
            let listed = self.access()?.refusals_in(namespace).0.into_iter().filter(|it| it.name == client);
            found.extend(listed.map(|it| Found { namespace: it.namespace, name: it.name, value: Vec::new() }));
        }
        // Walks again only if the key spells the client differently.
        if let Some(block) = block.filter(|block| !block.ends_with(client)) {
            found.retain(|found| found.name != block);
            found.extend(find(block)?);
        }
        found.retain(|it| {
            is_meant(&it.name)
                && [catalog::PREFIX, change::PREFIX, change::INDEX_KEY].iter().all(|own| !it.name.starts_with(own))
        });
        self.for_each(&found, |found| {
            let key = Key { namespace: namespace.unwrap_or(&found.namespace), name: &found.name };
            if found.name == client { self.reset_versions(key) } else { self.reset_limit(key) }
        })
    }

    /// See [`inspect::usage`].
    pub fn usage(&self) -> Result<Vec<Group>, Refusal> {
        inspect::usage(&self.access()?.store)
    }

    /// The name of a key for a message, with session ids masked.
    pub fn redact(&self, key: Key<'_>) -> Vec<u8> {
        redact(self.current().ok().map(|access| &access.store), key, &mut 0).into_owned()
    }
}
