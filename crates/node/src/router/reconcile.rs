//! Exchanges copies of a session between reachable hosts while it has no owner. A request then sees the previous
//! request's write, even if that ran on another host.

use std::collections::VecDeque;

use kv_net::cluster::Phase;
use kv_net::wire::message::{Request, Response};
use kv_store::error::Cause;
use kv_store::error::NoReply::Unknown;
use kv_store::record::{KeyBuf, KeyState};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{NEIGHBOURS_MAX, Router};
use crate::wait::{Pings, Wait};

impl Router {
    /// Sends this host's copy of a session to the other nodes, and merges theirs as they answer by `deadline`.
    pub async fn reconcile(&self, key: KeyBuf, deadline: Instant) {
        let begun_at = Instant::now();
        let timeout = deadline.saturating_duration_since(begun_at);
        let ours = self.store.state(key.as_key()).ok().flatten();
        let ours = ours.and_then(|state| self.replicator.to_give(KeyState { key: key.clone(), state }));
        let mut asked = JoinSet::new();
        // The previous request may have run on a client, or the next one may.
        let view = self.peers.view();
        let clients = view.others().filter(|it| it.info.client).take(NEIGHBOURS_MAX).map(|it| it.info.node_id.clone());
        for node_id in self.replicator.likely_holders(key.slot(), NEIGHBOURS_MAX).into_iter().chain(clients) {
            if let Some(copy) = &ours {
                // Send to a silent member, too: a paused host reads the offer when it resumes.
                _ = self.peers.send(&node_id, Request::Offer(vec![copy.clone()]));
            }
            // A host that has left has delivered its writes, and may be switched off at any moment.
            let has_left = view.member(&node_id).is_some_and(|member| member.phase == Phase::Gone);
            if self.peers.is_reachable(&node_id) && !has_left {
                let peers = self.peers.clone();
                let fetch = Request::Fetch { keys: vec![key.clone()], older: false };
                asked.spawn(async move {
                    let pings = || if peers.is_silent(&node_id) { Pings::Unanswered } else { Pings::Answered };
                    let asking = peers.ask(&node_id, fetch, timeout);
                    (peers.waits().run(Wait::SessionCopy, begun_at, asking, pings).await, peers.index_of(&node_id))
                });
            }
        }
        // A host without a copy may take only a diverged write. That must meet the newer copies that came before it.
        let mut untaken = VecDeque::new();
        while let Some(Ok(answer)) = asked.join_next().await {
            match answer {
                (Some(Ok(Response::Page { copies, .. })), _) => {
                    copies.into_iter().for_each(|copy| untaken.push_front(copy));
                    untaken.retain(|copy| !self.replicator.take_session(copy));
                }
                (None | Some(Err(Unknown(Cause::TimedOut))), Some(index)) => self.peers.timed_out(index),
                _ => {}
            }
        }
    }
}
