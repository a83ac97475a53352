//! Measures the increment throughput of one node's data plane.
//!
//! The load matches Redis's benchmark with 50 clients and 16 pipelined commands each, on one key per client. Run
//! `cargo bench -p kv_benches --bench dataplane -- ADDRESS CLUSTER_ID` against a real host. It prints two rates: with one
//! request per increment, and with a key's increments combined, as a node combines concurrent calls.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use kv_net::dataplane::Limits;
use kv_net::dataplane::link::{Link, LinkEvent, LinkTarget};
use kv_net::wire::hello::{LocalHello, Settings};
use kv_net::wire::message::{Call, Request, Response};
use kv_store::record::KeyBuf;
use kv_store::store::Op;
use tokio::sync::mpsc;

const CLIENTS: usize = 50;
const AT_ONCE: usize = 16;
const LASTING: Duration = Duration::from_secs(3);

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let [address, cluster_id] = &arguments[..] else {
        println!("needs a host without a secret: ADDRESS CLUSTER_ID");
        return Ok(());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{}", runtime.block_on(rates(address, cluster_id))?);
    Ok(())
}

async fn rates(address: &str, cluster_id: &str) -> Result<String> {
    let hello = LocalHello {
        cluster_id: cluster_id.to_owned(),
        node_id: "benchmark".to_owned(),
        generation: 1,
        origin: 1,
        address: None,
        client: true,
        settings: Settings { replicas: 2, copy_all_max: 16, slots: 16_384 },
        token: [7; 16],
    };
    let (events, mut heard) = mpsc::unbounded_channel();
    let target = LinkTarget { address: address.parse()?, expected_node_id: None };
    let link = Link::spawn(target, Arc::new(hello), None, Limits::new(1 << 20), events);
    let first = heard.recv().await;
    ensure!(matches!(first, Some(LinkEvent::Up { .. })), "no connection: {first:?}");
    let link = Arc::new(link);
    let (apart, combined) = (rate(&link, 1).await?, rate(&link, AT_ONCE).await?);
    Ok(format!("{apart} {combined}"))
}

/// Returns increments per second, with `combined` increments in each request.
async fn rate(link: &Arc<Link>, combined: usize) -> Result<f64> {
    let until = Instant::now() + LASTING;
    let clients = (0..CLIENTS).map(|client| tokio::spawn(increment(link.clone(), client, combined, until)));
    let mut done = 0;
    for client in clients.collect::<Vec<_>>() {
        done += client.await??;
    }
    Ok(done as f64 / LASTING.as_secs_f64())
}

/// One key per client; waits for all answers before it asks again.
async fn increment(link: Arc<Link>, client: usize, combined: usize, until: Instant) -> Result<usize> {
    let key = KeyBuf::from_parts(Bytes::from(format!("bench:{client:018}")), 0).context("a key")?;
    let request = Request::Call(Call { key, op: Op::Incr { deltas: vec![1; combined], ttl_ms: None, kind: None } });
    let mut done = 0;
    while Instant::now() < until {
        let asked: Vec<_> = (0..AT_ONCE / combined).map(|_| link.call(&request)).collect();
        for call in asked {
            let answer = call.ok().context("not sent")?.answer().await.ok().context("no answer")?;
            ensure!(matches!(answer, Response::Reply(_)), "{answer:?}");
            done += combined;
        }
    }
    Ok(done)
}
