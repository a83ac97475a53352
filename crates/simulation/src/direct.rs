//! PHP threads that ask owners themselves: what `bridge::direct` does over TCP. They live as long as their host's node here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use kv_net::dataplane::link::{Dialer, LinkTarget, PeerLink};
use kv_net::wire::codec::encode_unanswered;
use kv_net::wire::message::{Call, Request, Response, Unanswered};
use kv_node::caller::{direct_owner, estimate, keep_answer};
use kv_node::internals::Node;
use kv_node::internals::deadline_of;
use kv_store::placement;
use kv_store::segment::table::MemberCell;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::dial::SimulatedDialer;
use super::host::{Answers, submit};

/// Most calls on one connection while some of them are under way: an owner remembers as many.
const TOGETHER_MAX: usize = 64;

/// A connection to one life of a node.
struct Line {
    generation: u64,
    link: Arc<dyn PeerLink>,
    /// Calls without an answer, and all that were made since there was none.
    open: usize,
    made: usize,
}

/// The connections of a host's threads.
pub struct Lines {
    dialer: SimulatedDialer,
    /// By node id and number.
    lines: Arc<Mutex<BTreeMap<(String, u64), Line>>>,
}

impl Lines {
    /// None yet. `dialer` introduces processes, not the node.
    pub fn new(dialer: SimulatedDialer) -> Self {
        Self { dialer, lines: Arc::default() }
    }

    /// Asks the owner; every second call travels with others, if it can. What the owner does not decide is the node's to decide,
    /// or to find out about.
    pub fn ask(&self, node: &Arc<Node>, number: u64, call: Call, answers: &Answers) {
        let table = node.segment.table();
        let Some(index) = direct_owner(table, placement::slot(call.key.as_key().name)) else {
            return submit(node, number, call, answers);
        };
        let member = table.member(index);
        let node_id = member.node_id.get();
        let name = self.line(&node_id, number, member);
        let mut lines = self.lines.lock();
        let line = lines.get_mut(&name).expect("just found, or made");
        let Ok(in_flight) = line.link.call(&Request::Call(call.clone())) else {
            // It may stand by the next call.
            drop(lines);
            return submit(node, number, call, answers);
        };
        (line.open, line.made) = (line.open + 1, line.made + 1);
        let link = line.link.clone();
        drop(lines);
        let of = (node_id, member.origin.load(Ordering::Acquire));
        let (node, answers, lines) = (node.clone(), answers.clone(), self.lines.clone());
        let sent_ms = node.store.clock().since_boot_ms();
        let deadline = Instant::now() + deadline_of(node.config.timeout_ms);
        tokio::spawn(async move {
            let (stream, id) = (in_flight.stream, in_flight.id);
            let answer = node.router.while_open(timeout_at(deadline, in_flight.answer())).await;
            let Ok(Ok(response)) = answer else {
                // No other call follows on the connection, which lasts until the others on it have ended.
                lines.lock().remove(&name);
                drop(link);
                let reply = estimate(&node.store, &call);
                let mut message = BytesMut::new();
                let told = node.segment.hlc(node.store.clock());
                encode_unanswered(&Unanswered { call, of, stream, id, sent_ms, told }, &mut message);
                assert!(node.segment.mailbox().leave(&message), "room for a message");
                return answers.lock().push((number, Some(reply)));
            };
            if let Some(line) = lines.lock().get_mut(&name) {
                line.open -= 1;
                line.made = if line.open == 0 { 0 } else { line.made };
            }
            let Response::Reply(reply) = response else { return submit(&node, number, call, &answers) };
            keep_answer(&node.store, &call, &reply);
            answers.lock().push((number, Some(reply)));
        });
    }

    /// The name of a connection that may be used, made now if there is none.
    fn line(&self, node_id: &str, number: u64, member: &MemberCell) -> (String, u64) {
        let (mut lines, generation) = (self.lines.lock(), member.generation.load(Ordering::Acquire));
        lines.retain(|(other, _), line| other != node_id || line.generation == generation);
        let usable = |line: &Line| line.open == 0 || number.is_multiple_of(2) && line.made < TOGETHER_MAX;
        let found = lines.iter().filter(|((other, _), line)| other == node_id && usable(line));
        if let Some((name, _)) = found.max_by_key(|(_, line)| line.open) {
            return name.clone();
        }
        let address = member.address.get().parse().expect("an address");
        let target = LinkTarget { address, expected_node_id: Some(node_id.to_string()) };
        let link = self.dialer.dial(target, mpsc::unbounded_channel().0);
        let name = (node_id.to_string(), number);
        lines.insert(name.clone(), Line { generation, link, open: 0, made: 0 });
        name
    }
}
