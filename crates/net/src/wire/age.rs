//! Subtracts a message's time in transit from the TTLs that it carries.

use kv_store::record::{KeyState, State};

use super::message::{HandoffResult, Request, Response};

fn shorten(state: &mut State, ms: u64) {
    state.ttl_ms = state.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(ms));
}

fn shorten_all(copies: &mut [KeyState], ms: u64) {
    copies.iter_mut().for_each(|copy| shorten(&mut copy.state, ms));
}

impl Request {
    /// Subtracts `ms` from the TTL of each copy in the request.
    pub fn shorten_ttls(&mut self, ms: u64) {
        match self {
            Self::Replicate(batch) => shorten_all(&mut batch.copies, ms),
            Self::Handoff(copies) | Self::Offer(copies) | Self::Witness(copies, _) | Self::Fold { copies, .. } => {
                shorten_all(copies, ms)
            }
            _ => {}
        }
    }
}

impl Response {
    /// Subtracts `ms` from the TTL of each state in the response.
    pub fn shorten_ttls(&mut self, ms: u64) {
        match self {
            Self::Page { copies, .. } => shorten_all(copies, ms),
            Self::Reply(reply) => reply.state.iter_mut().for_each(|state| shorten(state, ms)),
            Self::Direct(direct) => {
                direct.replies.iter_mut().flat_map(|(reply, _)| &mut reply.state).for_each(|state| shorten(state, ms))
            }
            Self::Shares(results) => {
                for result in results {
                    if let HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) = result {
                        shorten(state, ms);
                    }
                }
            }
            _ => {}
        }
    }
}
