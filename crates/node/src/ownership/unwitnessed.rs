//! Finds the slots whose takeover has heard no witness of their last writes, and names them to all nodes. See
//! `docs/design/witnesses.md`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kv_net::cluster::View;
use kv_net::wire::message::{Request, Response, SlotRange};
use kv_store::segment::unwitnessed::{REMEMBERED_MS, Unwitnessed};

use super::{ASK_TIMEOUT, Ownership};
use crate::slots::SlotSet;

impl Ownership {
    fn unwitnessed(&self) -> &Unwitnessed {
        &self.store.annex().unwitnessed
    }

    /// This host is dropping its copies after an absence. It is no witness of a slot until that has a sure owner again.
    pub fn note_drop(&self) {
        self.state.lock().holders.dropped = SlotSet::all();
    }

    /// This node is about to answer for `slots` with the copies of the `heard` members. Flags the slots that may lack a
    /// confirmed write, and waits until the connected nodes know of them.
    pub(super) async fn flag_unwitnessed(&self, view: &View, heard: &BTreeSet<String>, slots: &SlotSet) {
        let now_ms = self.store.now_ms();
        let scope = self.replicator.scope();
        // A claim leaves out a ready member if that member has only just joined.
        let present = self.peers.view();
        let well = present.members.iter().filter(|it| it.is_ready() && self.peers.is_reachable(&it.info.node_id));
        let well = well.map(|member| member.info.voter()).collect();
        let slots = self.decide(|state, facts| state.holders.unwitnessed(facts, view, heard, &well, &scope, slots));
        if slots.is_empty() {
            return;
        }
        let new = slots.minus(&self.state.lock().counted_as_lost).len();
        self.state.lock().counted_as_lost.add(&slots);
        if new != 0 {
            self.unwitnessed().taken.fetch_add(new as u64, Relaxed);
            tracing::error!(
                slots = new,
                "no witness of these slots has answered: their last locks and writes may be lost (ephpm_kv_lost_total)"
            );
        }
        self.unwitnessed().add(slots.iter(), REMEMBERED_MS, now_ms);
        let Some(request) = self.list_unwitnessed(&slots) else { return };
        let mut asked = self.peers.asking();
        for node_id in self.peers.up() {
            // A silent node reads the list before any announcement that follows.
            let timeout = if self.peers.is_reachable(&node_id) { ASK_TIMEOUT } else { Duration::ZERO };
            asked.ask(&node_id, request.clone(), timeout);
        }
        asked.all().await;
    }

    /// The request that names the unwitnessed slots `among` these. `None`: there are none.
    fn list_unwitnessed(&self, among: &SlotSet) -> Option<Request> {
        let now_ms = self.store.now_ms();
        let left_ms = Some(self.unwitnessed().left_ms(now_ms) as u32).filter(|left_ms| *left_ms != 0)?;
        let slots: SlotSet =
            among.iter().filter(|it| self.unwitnessed().may_lack(*it, Some(REMEMBERED_MS), now_ms)).collect();
        (!slots.is_empty()).then(|| Request::Unwitnessed { slots: slots.ranges(), left_ms })
    }

    /// Names the unwitnessed slots `among` these to `node_id`. If the list is lost with the connection, the next one names all.
    pub(super) fn name_unwitnessed(&self, node_id: &str, among: &SlotSet) {
        if let Some(request) = self.list_unwitnessed(among) {
            let _ = self.peers.send(node_id, request);
        }
    }

    /// Serves [`Request::Unwitnessed`].
    pub fn take_unwitnessed(&self, slots: &[SlotRange], left_ms: u32) -> Response {
        self.unwitnessed().add(SlotSet::of(slots).iter(), left_ms.into(), self.store.now_ms());
        Response::Done
    }
}
