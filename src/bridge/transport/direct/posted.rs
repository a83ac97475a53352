//! Direct calls whose replies a thread reads later, or never.

use std::rc::Rc;

use kv_net::dataplane::Patience;
use kv_net::dataplane::client_blocking::Blocking;
use kv_net::wire::message::{DirectCalls, Reply, Request};
use kv_node::direct::{self, Target};
use kv_store::metrics::Path;

use super::{CallLinks, Deadline, DirectLink, OwnerConnection, run_blocking};
use crate::bridge::calls::thread_stats;
use crate::bridge::host::SegmentAccess;
use crate::bridge::lifecycle::fork::pid;

/// A message on its way to an owner.
struct Posted<'a> {
    /// Its position among the messages.
    at: usize,
    direct: DirectCalls,
    deadline: Deadline<'a>,
    /// It gets the connection back after the reply.
    link: Rc<DirectLink>,
    connection: OwnerConnection,
}

impl SegmentAccess {
    /// Sends `direct` to its owner, and does not wait. Returns whether it has left, and then counts its first call.
    pub(crate) fn post_directly(&self, direct: DirectCalls) -> bool {
        let Some(Target::Owner(index)) = direct::target(&self.store, &direct) else { return false };
        let kind = direct.calls[0].op.kind();
        let deadline = self.deadline();
        self.with_connection(index, false, deadline, |connection, _| connection.post(direct, deadline))
            .inspect(|()| thread_stats::record(self.segment.metrics(), kind, Path::Remote))
            .is_some()
    }

    /// Sends `messages` of independent calls to the owners with these indices, all at once. `answered` gets the position, the
    /// replies and the deadline of each, unless the node must decide it.
    pub(crate) fn ask_at_once(
        &self,
        mut messages: Vec<(u16, DirectCalls)>,
        mut answered: impl FnMut(usize, Vec<Reply>, Deadline<'_>),
    ) {
        if messages.len() == 1 {
            // A single call may spin.
            let deadline = self.deadline();
            if let Ok(replies) = self.ask_directly(messages.remove(0).1, deadline) {
                answered(0, replies, deadline);
            }
            return;
        }
        // The handshakes come first, so that they take no time from a message.
        let links: Vec<_> = messages.iter().map(|(index, direct)| self.connected_link(*index, direct)).collect();
        // A leaving node waits for the cell.
        let _cell = self.segment.calls().enter(pid() as usize);
        let messages = messages.into_iter().zip(links).enumerate();
        let mut posted: Vec<_> =
            messages.filter_map(|(at, ((_, direct), link))| self.post_on(link?, at, direct)).collect();
        while let Some(oldest) = posted.first() {
            // A silent owner must not keep the other replies unread until their deadlines.
            let connections = posted.iter().map(|one| &one.connection.blocking);
            let next = Blocking::first_readable(connections, oldest.deadline.for_node().deadline()).unwrap_or(0);
            let Posted { at, direct, deadline, link, mut connection } = posted.remove(next);
            let OwnerConnection { blocking, owner, .. } = &mut connection;
            let links = CallLinks { access: self, blocking, first: owner, deadline, is_posted: true };
            let replies = run_blocking(direct::ask(&self.store, owner, direct, links));
            link.take_back(connection, true);
            if let Ok(replies) = replies {
                answered(at, replies, deadline);
            }
        }
    }

    fn connected_link(&self, index: u16, direct: &DirectCalls) -> Option<Rc<DirectLink>> {
        let link = self.link(index)?;
        self.connection(&mut link.state.borrow_mut(), index, direct.calls.len() > 1, self.deadline())?;
        Some(link)
    }

    fn post_on(&self, link: Rc<DirectLink>, at: usize, direct: DirectCalls) -> Option<Posted<'_>> {
        let mut connection = link.state.borrow_mut().connection.take()?;
        let deadline = self.deadline();
        let is_owner = direct::target(&self.store, &direct) == Some(Target::Owner(connection.owner.index));
        if is_owner && connection.post(direct.clone(), deadline).is_some() {
            return Some(Posted { at, direct, deadline, link, connection });
        }
        link.take_back(connection, false);
        None
    }
}

impl DirectLink {
    fn take_back(&self, connection: OwnerConnection, is_answered: bool) {
        let mut state = self.state.borrow_mut();
        state.connection = Some(connection);
        state.end_call(is_answered);
    }
}

impl OwnerConnection {
    /// `None`: the owner will not apply `direct`.
    fn post(&mut self, direct: DirectCalls, deadline: Deadline<'_>) -> Option<()> {
        let until = deadline.for_node();
        let within_ms = until.left().as_millis() as u32;
        self.blocking.stamp_next();
        self.blocking.post(&Request::Direct(DirectCalls { within_ms, ..direct }), until).ok()
    }
}
