//! To a node in another process of the segment: the host's socket, one connection per thread.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kv_net::dataplane::ConnectionError;
use kv_net::dataplane::client_blocking::Blocking;
use kv_net::dataplane::{Limits, Patience, UnixAddr};
use kv_net::wire::hello::LocalHello;
use kv_net::wire::message::{Request, Response};
use kv_store::segment::stdio;

use kv_node::{calls_address, settings_of};
use kv_store::config::Config;
use kv_store::error::NoReply::{NotApplied, Unknown};
use kv_store::error::{CallResult, Cause};
use kv_store::record::RequestId;
use kv_store::segment::Segment;

use crate::bridge::lifecycle::fork::OfProcess;

thread_local! {
    static CONNECTION: RefCell<OfProcess<Option<NodeConnection>>> = RefCell::default();
}

struct NodeConnection {
    origin: u64,
    node_pid: u32,
    blocking: Blocking,
}

/// The way to the node of a segment.
pub(crate) struct NodeSocket {
    segment: Arc<Segment>,
    address: UnixAddr,
    pub(super) hello: LocalHello,
    /// The longest frame of any connection of this process, in bytes.
    pub(super) frame_max: usize,
}

impl NodeSocket {
    /// Connects to nothing yet.
    pub(crate) fn new(config: &Config, segment: &Arc<Segment>) -> Self {
        Self {
            segment: segment.clone(),
            address: calls_address(segment),
            hello: LocalHello {
                cluster_id: config.cluster_id.clone(),
                node_id: String::new(),
                generation: 0,
                origin: segment.origin(),
                address: None,
                client: true,
                settings: settings_of(config),
                token: segment.token(),
            },
            frame_max: Limits::new(config.value_max).frame_max,
        }
    }

    /// Asks the segment's node and waits with `patience`.
    pub(crate) fn ask(&self, request: &Request, patience: impl Patience) -> CallResult<Response> {
        self.ask_or(request, patience, drop)
    }

    /// Like [`Self::ask`]. After a timeout, `abandon` gets the id of the request.
    pub(crate) fn ask_or(
        &self,
        request: &Request,
        patience: impl Patience,
        abandon: impl FnOnce(RequestId),
    ) -> CallResult<Response> {
        self.with_connection(patience, |blocking| {
            let result = blocking.call(request, patience);
            if result == Err(Unknown(Cause::TimedOut)) {
                abandon(RequestId { stream: blocking.stream(), id: blocking.id_last() });
            }
            result
        })
        .unwrap_or(Err(NotApplied(Cause::Disconnected)))
    }

    /// Sends all `requests` at once. Returns for each its response, or its id if it got none. `None`: nothing was sent.
    pub(crate) fn ask_all(
        &self,
        requests: &[Request],
        patience: impl Patience,
    ) -> Option<Vec<Result<Response, RequestId>>> {
        self.with_connection(patience, |blocking| {
            let ids = (blocking.id_last() + 1..).take(requests.len());
            let mut responses: Vec<_> = ids.map(|id| Err(RequestId { stream: blocking.stream(), id })).collect();
            if blocking.call_all(requests, false, patience, |at, response| responses[at] = Ok(response)).is_err() {
                // After a failed send, later requests would get these ids.
                blocking.give_up();
            }
            responses
        })
    }

    fn with_connection<T>(&self, patience: impl Patience, ask: impl FnOnce(&mut Blocking) -> T) -> Option<T> {
        let asked = CONNECTION.try_with(|held| {
            let mut held = held.try_borrow_mut().ok()?;
            let connection = held.own();
            let origin = self.hello.origin;
            let node_pid = self.segment.table().node_pid.load(Ordering::Acquire);
            connection.take_if(|it| it.origin != origin || it.node_pid != node_pid || it.blocking.is_lost());
            if connection.is_none() && node_pid != 0 {
                *connection = Some(NodeConnection { origin, node_pid, blocking: self.connect(node_pid, patience)? });
            }
            Some(ask(&mut connection.as_mut()?.blocking))
        });
        // A thread that is being torn down has no connection any more: it counts for itself.
        asked.ok()?
    }

    /// A missing node refuses at once. A busy one gets the call's whole timeout, which may grow meanwhile.
    fn connect(&self, node_pid: u32, patience: impl Patience) -> Option<Blocking> {
        let _stdio = stdio::reserve();
        while !patience.has_ended() {
            let timeout = patience.deadline().saturating_duration_since(Instant::now());
            match Blocking::connect(&self.address, node_pid, &self.hello, self.frame_max, timeout) {
                Err(ConnectionError::Io(error)) if error.kind() == ErrorKind::TimedOut => {}
                result => return result.ok(),
            }
        }
        None
    }
}
