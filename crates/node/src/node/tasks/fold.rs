//! Folds the counters that this host owns, so that each has one share again. See `docs/design/folding.md`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::{Phase, View};
use kv_net::dataplane::age::CHANGE_AGE_MAX;
use kv_net::wire::message::{Request, Response};
use kv_store::placement;
use kv_store::record::{Body, KeyBuf, KeyState, Term};
use kv_store::store::Urgency;
use tokio::time::{Instant, sleep};

use crate::node::parts::Node;
use crate::node::parts::rest::every;
use crate::node::requests::fold::{consent, note_fold};
use crate::replicator::weight;

/// How often the node looks for work.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// About so many bytes of states are folded at a time. Calls share the links with them.
const ROUND_BYTES: usize = 128 * 1024;

/// A search collects so many keys before it folds them.
const KEYS_MIN: usize = 512;

/// The shortest pause within a round. Above it, the pause is as long as the round's first half.
const PAUSE_MIN: Duration = Duration::from_millis(4);

/// The next pass waits so many times as long as the last search took, so searches use about 5% of a processor.
const SEARCH_PAUSE_FACTOR: u32 = 20;

/// What the task remembers between two passes.
struct Folder {
    node: Arc<Node>,
    /// The highest urgency of the counters that may be left.
    due: Option<Urgency>,
    /// The sum of the terms of this host's slots. New slots may have counters to fold.
    terms: u64,
}

/// Runs for as long as the node does.
pub async fn fold_counters(node: Arc<Node>) {
    let mut folder = Folder { node, due: None, terms: 0 };
    let mut tick = every(LOOK_EVERY);
    let mut last_obstacle = None;
    loop {
        tick.tick().await;
        report_missed_folds(&folder.node);
        folder.look();
        let obstacle = folder.fold_due().await.err();
        if let Some(why) = obstacle.as_ref().filter(|_| obstacle != last_obstacle) {
            tracing::debug!(%why, "counters cannot be folded yet");
        }
        last_obstacle = obstacle;
    }
}

/// No host knows the amount, so `ephpm_kv_lost_total` cannot show it.
fn report_missed_folds(node: &Node) {
    let counters = node.segment.annex().missed_folds.swap(0, Relaxed);
    if counters != 0 {
        tracing::warn!(
            counters,
            "the cluster had given this host up: increments that it made as an owner and could not send are lost"
        );
    }
}

impl Folder {
    fn look(&mut self) {
        let node = &self.node;
        let by_term = node.peers.owners().by_term(&node.peers.owned());
        let sums = by_term.iter().map(|(term, slots)| term.to_bits().wrapping_mul(slots.len() as u64));
        let terms = sums.fold(0, u64::wrapping_add);
        let has_other_slots = std::mem::replace(&mut self.terms, terms) != terms;
        self.due = self.due.max(node.store.take_urgency()).max(has_other_slots.then_some(Urgency::Normal));
    }

    async fn fold_due(&mut self) -> Result<(), String> {
        let Some(urgency) = self.due else { return Ok(()) };
        let mut pass = Pass { node: &self.node, urgency, found: 0, folded: 0, searched: Duration::ZERO };
        let result = pass.run().await;
        if pass.folded != 0 {
            tracing::debug!(keys = pass.folded, "folded the shares of counters");
        }
        sleep(pass.searched * SEARCH_PAUSE_FACTOR).await;
        result?;
        let is_any_left = pass.folded < pass.found || urgency == Urgency::Crowded;
        self.due = is_any_left.then_some(Urgency::Normal);
        Ok(())
    }
}

/// One walk over the store. An error says why it has stopped.
struct Pass<'a> {
    node: &'a Arc<Node>,
    urgency: Urgency,
    found: usize,
    folded: usize,
    searched: Duration,
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<(), String> {
        self.view()?;
        let mut keys = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let begun = Instant::now();
            let (found, next) = self.node.store.unfolded(from, self.urgency).map_err(|why| why.to_string())?;
            self.searched += begun.elapsed();
            if self.found == 0 && !found.is_empty() {
                // Records take more memory than shares, so none is written while a node refuses.
                self.ask_all(&[]).await?;
            }
            self.found += found.len();
            keys.extend(found);
            cursor = next;
            while keys.len() >= KEYS_MIN || cursor.is_none() && !keys.is_empty() {
                self.round(&mut keys).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The view, if this host may fold.
    fn view(&self) -> Result<Arc<View>, String> {
        let table = self.node.segment.table();
        let view = self.node.peers.view();
        if !table.holds_lease(self.node.now_ms()) || !table.is_lease_status_held() {
            return Err("this host has no lease".to_owned());
        }
        if view.members.iter().any(|member| member.phase == Phase::Leaving) || self.node.ownership.is_claiming() {
            return Err("slots are moving".to_owned());
        }
        consent(self.node, self.urgency).map(|()| view)
    }

    fn own_term(&self, key: &KeyBuf) -> Option<Term> {
        self.node.segment.table().own_term(placement::slot(key.as_key().name))
    }

    /// Folds some of `keys`, and removes them.
    async fn round(&mut self, keys: &mut Vec<KeyBuf>) -> Result<(), String> {
        let store = &self.node.store;
        let view = self.view()?;
        let begun = Instant::now();
        let mut copies = Vec::new();
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(key) = keys.pop()
        {
            let copy = self.own_term(&key).and_then(|term| store.begin_fold(key.as_key(), term));
            bytes += copy.as_ref().map_or(0, weight);
            copies.extend(copy);
        }
        let objections = self.ask_all(&copies).await?;
        sleep(begun.elapsed().max(PAUSE_MIN)).await;
        if self.view()?.epoch != view.epoch {
            return Err("the members have changed".to_owned());
        }
        copies.retain(|copy| !objections.contains(&copy.key) && self.own_term(&copy.key) == Some(copy.state.term));
        let folded: Vec<KeyState> = copies.iter().filter_map(|copy| store.end_fold(copy)).collect();
        self.folded += folded.len();
        note_fold(self.node);
        if !self.node.segment.table().copies_all() {
            // No batch reaches a host that keeps a counter only for its own share.
            self.ask_all(&folded).await?;
        }
        Ok(())
    }

    /// Has every other node store `copies`. Returns the keys to which any has objected.
    async fn ask_all(&self, copies: &[KeyState]) -> Result<BTreeSet<KeyBuf>, String> {
        let mut asked = tokio::task::JoinSet::new();
        for member in self.view()?.members.iter().filter(|member| !member.is_me) {
            let peers = self.node.peers.clone();
            let node_id = member.info.node_id.clone();
            let request = Request::Fold { copies: copies.to_vec(), urgency: self.urgency };
            asked.spawn(async move {
                match peers.ask(&node_id, request, CHANGE_AGE_MAX).await {
                    Ok(Response::Page { copies, .. }) => Ok(copies),
                    Ok(Response::Error(why)) => Err(why),
                    _ => Err(format!("{node_id} does not answer")),
                }
            });
        }
        let mut keys = BTreeSet::new();
        while let Some(answer) = asked.join_next().await {
            for objection in answer.map_err(|error| error.to_string())?? {
                self.take_records(&objection, copies);
                keys.insert(objection.key);
            }
        }
        Ok(keys)
    }

    /// Merges the state of a node that may have records which this host lacks. The next pass then finds them equal.
    fn take_records(&self, objection: &KeyState, sent: &[KeyState]) {
        let KeyState { key, state } = objection;
        let is_same = sent.iter().any(|copy| copy.state.incarnation == state.incarnation && copy.key == *key);
        let is_clean_counter = matches!(state.body, Body::Counter(_)) && state.diverged.is_none();
        if let Some(term) = self.own_term(key).filter(|term| is_same && is_clean_counter && state.term <= *term) {
            self.node.store.merge_handoff(objection, term);
        }
    }
}
