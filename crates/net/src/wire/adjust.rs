//! Adjusts a message to its way: subtracts its time in transit from its TTLs, or leaves out what its receiver lacks.

use std::borrow::Cow;

use kv_store::record::{Body, Series, Stamp, State, Term};
use kv_store::store::Op;

use super::message::{HandoffResult, Request, Response};

/// The first protocol with the stamps of calls, the series of diverged writes, raised terms, and the reach of results.
const WITH_SERIES: u16 = 4;

fn shorten(state: &mut State, ms: u64) {
    state.ttl_ms = state.ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(ms));
}

fn for_protocol_3(state: &mut State) {
    state.term = Term::from_bits(state.term.to_bits());
    state.diverged.iter_mut().for_each(|write| write.series = Series::default());
    if let Body::Counter(shares) = &mut state.body {
        shares.confirm_all();
    }
}

impl Request {
    fn for_each_state(&mut self, change: impl FnMut(&mut State)) {
        let copies = match self {
            Self::Replicate(batch) => &mut batch.copies,
            Self::Handoff(copies) | Self::Offer(copies) | Self::Witness(copies, _) => copies,
            Self::Check { copies, .. } => copies,
            Self::Seal(_, folds) => return folds.iter_mut().map(|fold| &mut fold.copy.state).for_each(change),
            _ => return,
        };
        copies.iter_mut().map(|copy| &mut copy.state).for_each(change);
    }

    /// Subtracts `ms` from the TTL of each copy and receipt, and of a write whose caller may have applied it already.
    #[inline]
    pub fn shorten_ttls(&mut self, ms: u64) {
        self.for_each_state(|state| shorten(state, ms));
        if let Self::Receipt(receipt) = self {
            *receipt = receipt.aged(ms);
        }
        if let Self::Call(call) | Self::CallWithin(_, call) = self
            && call.stamp != Stamp::NONE
            && let Op::Incr { ttl_ms, .. } | Op::Set { ttl_ms, .. } | Op::Expire { ttl_ms } = &mut call.op
        {
            *ttl_ms = ttl_ms.map(|ttl_ms| ttl_ms.saturating_sub(ms).max(1));
        }
    }

    /// The request as a peer of this protocol understands it.
    #[inline]
    pub fn in_protocol(&self, protocol: u16) -> Cow<'_, Self> {
        if protocol >= WITH_SERIES {
            return Cow::Borrowed(self);
        }
        let mut request = self.clone();
        request.for_each_state(for_protocol_3);
        match &mut request {
            Self::Call(call) | Self::CallWithin(_, call) | Self::Undo(_, call) => call.stamp = Stamp::NONE,
            Self::Direct(direct) => direct.calls.iter_mut().for_each(|call| call.stamp = Stamp::NONE),
            _ => {}
        }
        Cow::Owned(request)
    }
}

impl Response {
    fn for_each_state(&mut self, mut change: impl FnMut(&mut State)) {
        match self {
            Self::Page { copies, .. } => copies.iter_mut().map(|copy| &mut copy.state).for_each(change),
            Self::Reply(reply) => reply.state.iter_mut().for_each(change),
            Self::Direct(direct) => direct.replies.iter_mut().flat_map(|(reply, _)| &mut reply.state).for_each(change),
            Self::Shares(results) => {
                for result in results {
                    if let HandoffResult::Merged(state) | HandoffResult::Ended(Some(state)) = result {
                        change(state);
                    }
                }
            }
            _ => {}
        }
    }

    /// Subtracts `ms` from the TTL of each state in the response.
    #[inline]
    pub fn shorten_ttls(&mut self, ms: u64) {
        self.for_each_state(|state| shorten(state, ms));
    }

    /// The response as a peer of this protocol understands it.
    #[inline]
    pub fn in_protocol(&self, protocol: u16) -> Cow<'_, Self> {
        if protocol >= WITH_SERIES {
            return Cow::Borrowed(self);
        }
        let mut response = self.clone();
        response.for_each_state(for_protocol_3);
        if let Self::Results { kept_from, .. } = &mut response {
            *kept_from = Stamp::NONE;
        }
        Cow::Owned(response)
    }
}
