//! Tests links: ordering, reconnection and refusals.

use kv_store::error::Cause;
use kv_store::error::NoReply::{NotApplied, Unknown};

use super::*;
use crate::wire::hello::RefusalCode;

#[tokio::test]
async fn later_answers_find_their_callers_in_any_order() {
    let node = Node::sealed("node", limits()).await;
    let link = node.linked().await;
    let slow = link.call(&get("slow")).unwrap();
    let slower = link.call(&get("slower")).unwrap();
    let quick = link.call(&incr(5)).unwrap();
    assert_eq!((slow.id, slower.id, quick.id), (1, 2, 3));
    assert_eq!(in_time(quick.answer()).await, Ok(value(5)));
    until(|| node.handler.waiting() == 2).await;
    node.handler.release("slower", value(22));
    assert_eq!(in_time(slower.answer()).await, Ok(value(22)));
    node.handler.release("slow", value(11));
    assert_eq!(in_time(slow.answer()).await, Ok(value(11)));
}

#[tokio::test]
async fn a_handler_that_closes_a_connection_gets_none_of_its_later_requests() {
    let node = Node::sealed("node", limits()).await;
    let (link, mut events) = node.link();
    up(&mut events).await;
    for unanswered in [link.call(&call("k", Op::Del)).unwrap(), link.call(&incr(5)).unwrap()] {
        assert_eq!(in_time(unanswered.answer()).await, Err(Unknown(Cause::Disconnected)));
    }
    let Some(LinkEvent::Down { was_up: true, .. }) = in_time(events.recv()).await else { panic!("not down") };
    up(&mut events).await;
    assert_eq!(ask(&link, incr(1)).await, value(1));
}

#[tokio::test]
async fn a_peer_restart_fails_pending_calls_and_starts_a_new_stream() {
    let node = Node::sealed("node", limits()).await;
    let address = node.address;
    let (link, mut events) = node.link();
    let first = up(&mut events).await;
    assert_eq!((first.node_id.as_str(), first.generation, first.origin, first.local), ("node", 7, 8, false));
    assert!(link.is_up());
    assert_eq!(ask(&link, incr(1)).await, value(1));
    let unanswered = [link.call(&get("nothing")).unwrap(), link.call(&get("later")).unwrap()];
    assert_eq!((unanswered[0].stream, unanswered[0].id, unanswered[1].id), (first.stream, 2, 3));
    until(|| node.handler.waiting() == 1).await;
    node.stop().await;
    for unanswered in unanswered {
        assert_eq!(in_time(unanswered.answer()).await, Err(Unknown(Cause::Disconnected)));
    }
    let Some(LinkEvent::Down { was_up: true, .. }) = in_time(events.recv()).await else { panic!("not down") };
    assert!(!link.is_up());
    assert_eq!(link.call(&Request::Ping).err(), Some(NotApplied(Cause::Disconnected)));
    let Some(LinkEvent::Down { was_up: false, reason, .. }) = in_time(events.recv()).await else { panic!("not down") };
    assert!(reason.contains("refused"), "{reason}");

    let node = Node::start_at(address, "node", seals("hush"), limits()).await;
    let second = loop {
        match in_time(events.recv()).await.unwrap() {
            LinkEvent::Up { peer } => break peer,
            LinkEvent::Down { was_up: false, .. } => {}
            other => panic!("{other:?}"),
        }
    };
    assert_ne!(second.stream, first.stream);
    let again = link.call(&incr(1)).unwrap();
    assert_eq!((again.stream, again.id), (second.stream, 1));
    assert_eq!(in_time(again.answer()).await, Ok(value(1)));
    assert_eq!(node.handler.peers.lock()[0].stream, second.stream);
}

/// Delays the first request of a link, or else its response, by more than a call may take.
async fn delay_first(request: Request, delays_request: bool) -> (Node, Link, Response) {
    let limits = limits().with_timeout(50);
    let (node, between) = (Node::start("node", limits).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (target, address) = (between.local_addr().unwrap(), node.address);
    let (hold, mut held) = watch::channel(false);
    tokio::spawn(async move {
        let (mut caller, mut served) = (between.accept().await.unwrap().0, TcpStream::connect(address).await.unwrap());
        if !delays_request {
            std::mem::swap(&mut caller, &mut served);
        }
        let ((mut asked, mut answers), (mut answered, mut asks)) = (caller.split(), served.split());
        let there = async {
            let mut bytes = BytesMut::new();
            while matches!(asked.read_buf(&mut bytes).await, Ok(1..)) && held.wait_for(|held| !held).await.is_ok() {
                asks.write_all(&bytes.split()).await.unwrap();
            }
        };
        tokio::join!(there, tokio::io::copy(&mut answered, &mut answers))
    });
    let (events, mut received) = mpsc::unbounded_channel();
    let target = LinkTarget { address: target, expected_node_id: None };
    let begun = std::time::Instant::now();
    let link = TcpDialer { hello: Arc::new(local("caller")), seals: None, limits }.dial(target, events);
    up(&mut received).await;
    // The node takes the delay of the handshake for the usual one.
    let usual = begun.elapsed();
    hold.send(true).unwrap();
    let call = link.call(&request).unwrap();
    tokio::time::sleep(usual + limits.late_max + Duration::from_millis(50)).await;
    hold.send(false).unwrap();
    (node, link, in_time(call.answer()).await.unwrap())
}

#[tokio::test]
async fn a_delayed_first_response_has_shorter_ttls() {
    let (.., Response::Page { copies, .. }) =
        delay_first(Request::Sync { cursor: 1, slots: vec![], owned: true, wants: None }, false).await
    else {
        panic!("no page")
    };
    assert!(copies[0].state.ttl_ms.unwrap() < 60_000);
}

#[tokio::test]
async fn a_delayed_first_request_is_refused() {
    let (node, link, response) = delay_first(incr(1), true).await;
    assert_eq!(response, Response::Voided);
    assert_eq!(*node.handler.total.lock(), 0);
    // A stall can void further calls.
    in_time(async { while ask(&link, incr(1)).await == Response::Voided {} }).await;
    assert_eq!(*node.handler.total.lock(), 1);
}

#[tokio::test]
async fn unsendable_requests_fail_at_once() {
    let node = Node::sealed("node", limits()).await;
    let (link, mut events) = node.link_as(local("caller"), Limits { pending_max: 2, ..limits() }, None);
    assert_eq!(link.call(&Request::Ping).err(), Some(NotApplied(Cause::Disconnected)));
    up(&mut events).await;
    let large = call("k", Op::Set { value: vec![0; 3 << 20].into(), ttl_ms: None, kind: None, over: None });
    assert_eq!(link.call(&large).err(), Some(NotApplied(Cause::TooLarge)));
    let first = link.call(&get("first")).unwrap();
    // An abandoned request still counts as pending.
    drop(link.call(&get("nothing")).unwrap());
    assert_eq!(link.call(&Request::Ping).err(), Some(NotApplied(Cause::QueueFull)));
    until(|| node.handler.waiting() == 1).await;
    node.handler.release("first", value(1));
    assert_eq!((first.id, in_time(first.answer()).await), (1, Ok(value(1))));
    let third = link.call(&Request::Ping).unwrap();
    assert_eq!((third.id, in_time(third.answer()).await), (3, Ok(Response::Pong { vouches: true })));
}

#[tokio::test]
async fn ids_rise_on_the_wire_whichever_threads_call() {
    const THREADS: i64 = 4;
    const CALLS: i64 = 500;
    let node = Node::sealed("node", limits()).await;
    let link = node.linked().await;
    let threads: Vec<_> = (0..THREADS)
        .map(|_| {
            let link = link.clone();
            std::thread::spawn(move || {
                (0..CALLS)
                    .map(|_| {
                        let reply = link.call(&incr(1)).unwrap().reply.blocking_recv().unwrap().unwrap();
                        let Response::Reply(Reply { outcome: Outcome::Values(values), .. }) = reply else {
                            panic!("{reply:?}");
                        };
                        values[0].unwrap()
                    })
                    .collect::<Vec<i64>>()
            })
        })
        .collect();
    until(|| threads.iter().all(std::thread::JoinHandle::is_finished)).await;
    let mut values: Vec<i64> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, (1..=THREADS * CALLS).collect::<Vec<_>>());
    let ids = node.handler.ids.lock();
    let ids: Vec<_> = ids.values().next().unwrap().clone();
    assert_eq!(ids, (1..=(THREADS * CALLS) as u64).collect::<Vec<_>>());
}

#[tokio::test]
async fn both_sides_refuse() {
    let node = Node::sealed("node", limits()).await;
    let refused = async |hello: LocalHello, expected| {
        let (_link, mut events) = node.link_as(hello, limits(), expected);
        match in_time(events.recv()).await {
            Some(LinkEvent::Refused { code, reason }) => (code, reason),
            other => panic!("{other:?}"),
        }
    };
    let (code, reason) = refused(LocalHello { cluster_id: "other".into(), ..local("caller") }, None).await;
    assert_eq!((code, reason.as_str()), (RefusalCode::ClusterId, "cluster id \"test\" here, \"other\" at caller"));
    let settings = Settings { replicas: 1, ..local("caller").settings };
    let (code, reason) = refused(LocalHello { settings, ..local("caller") }, None).await;
    assert_eq!(
        (code, reason.as_str()),
        (RefusalCode::Settings, "ephpm_kv.replicas must agree: 2 at node, 1 at caller")
    );
    let (code, _) = refused(local("node"), None).await;
    assert_eq!(code, RefusalCode::NodeId);
    let (code, reason) = refused(local("caller"), Some("somebody")).await;
    assert_eq!((code, reason), (RefusalCode::OtherNode, format!("node is at {}", node.address)));
    let (_link, mut events) = node.link_as(local("caller"), limits(), Some("node"));
    up(&mut events).await;
}

#[tokio::test]
async fn a_secret_mismatch_is_refused_with_a_reason() {
    let (sealed, plain) = (Node::sealed("node", limits()).await, Node::start("node", limits()).await);
    for (node, with, says) in [
        (&sealed, None, "ephpm_kv.secret is missing"),
        (&sealed, seals("guess"), "as this node does"),
        (&plain, seals("hush"), "as this node does"),
    ] {
        let (events, mut received) = mpsc::unbounded_channel();
        let target = LinkTarget { address: node.address, expected_node_id: None };
        let _link = TcpDialer { hello: Arc::new(local("caller")), seals: with, limits: limits() }.dial(target, events);
        let Some(LinkEvent::Refused { code, reason }) = in_time(received.recv()).await else { panic!("not refused") };
        assert_eq!(code, RefusalCode::Secret, "{reason}");
        assert!(reason.contains(says), "{reason}");
        assert!(node.handler.peers.lock().is_empty());
    }
}

#[tokio::test]
async fn closing_fails_pending_calls_and_disconnects() {
    let node = Node::sealed("node", limits()).await;
    let link = node.linked().await;
    let unanswered = link.call(&get("nothing")).unwrap();
    drop(link);
    assert_eq!(in_time(unanswered.answer()).await, Err(Unknown(Cause::Disconnected)));
    until(|| node.handler.gone.lock().len() == 1).await;
    let dropped = node.linked().await;
    drop(dropped);
    until(|| node.handler.gone.lock().len() == 2).await;
}

#[tokio::test]
async fn an_invalid_frame_ends_the_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (events, mut received) = mpsc::unbounded_channel();
    let target = LinkTarget { address: listener.local_addr().unwrap(), expected_node_id: None };
    let link = TcpDialer { hello: Arc::new(local("caller")), seals: None, limits: limits() }.dial(target, events);
    let (mut socket, _) = in_time(listener.accept()).await.unwrap();
    let mut out = BytesMut::new();
    crate::wire::hello::encode_answer(&Ok(local("node").hello(0, false)), &mut out);
    socket.write_all(&out).await.unwrap();
    up(&mut received).await;
    let unanswered = link.call(&Request::Ping).unwrap();
    // A response with an unknown id is skipped. A frame length of 4 GiB ends the connection.
    let mut out = BytesMut::new();
    crate::wire::encode_response(77, &Response::Pong { vouches: true }, &mut out);
    out.extend_from_slice(b"\xff\xff\xff\xff");
    socket.write_all(&out).await.unwrap();
    assert_eq!(in_time(unanswered.answer()).await, Err(Unknown(Cause::Disconnected)));
    let Some(LinkEvent::Down { reason, was_up: true, .. }) = in_time(received.recv()).await else { panic!("not down") };
    assert!(reason.starts_with("a frame of 4294967295 bytes"), "{reason}");
}

/// Run by hand in release: `cargo test --release -- --ignored --nocapture throughput`.
#[tokio::test]
#[ignore = "a measurement"]
async fn throughput() {
    const CALLS: u32 = 1_000_000;
    for seals in [None, seals("hush")] {
        let sealed = seals.is_some();
        let node = Node::start_at("127.0.0.1:0".parse().unwrap(), "node", seals, limits()).await;
        let link = node.linked().await;
        for window in [1_u32, 16, 256, 2_000] {
            let calls = if window == 1 { CALLS / 10 } else { CALLS };
            let start = std::time::Instant::now();
            for _ in 0..calls / window {
                let replies: Vec<_> = (0..window).map(|_| link.call(&incr(1)).unwrap()).collect();
                for reply in replies {
                    assert!(matches!(reply.answer().await, Ok(Response::Reply(_))));
                }
            }
            let per_second = f64::from(calls / window * window) / start.elapsed().as_secs_f64();
            println!("{window} in flight, sealed: {sealed}: {per_second:.0} requests/s (both ends on one thread)");
        }
    }
}
