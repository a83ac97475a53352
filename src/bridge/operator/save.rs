//! Has every host write its snapshot now.

use std::time::Instant;

use kv_node::inspect::{self, Answer, Query, Saving};
use kv_store::snapshot::WRITE_TIMEOUT;

use super::transfer::PAUSE;
use super::walk::NoAnswer;
use crate::bridge::host::{Host, SegmentAccess};

/// The result of [`Host::save`] on one host.
pub struct Saved {
    /// Its node id.
    pub node_id: String,
    /// The path of its new snapshot, or why it has none.
    pub file: Result<String, String>,
}

impl Host {
    /// Waits until each host of the view has written a snapshot that it began after this call, for at most
    /// [`WRITE_TIMEOUT`]. Clients that write no snapshots are left out.
    pub fn save(&self) -> Vec<Saved> {
        let Ok(access) = self.access() else { return Vec::new() };
        let table = access.segment.table();
        let deadline = Instant::now() + WRITE_TIMEOUT;
        let finish = |(index, answer): (Option<usize>, Result<Answer, NoAnswer>)| {
            let member = index.map(|index| &table.members[index]);
            let is_client =
                index.or(table.self_index().map(usize::from)).is_some_and(|index| table.members[index].is_client());
            let origin = member.map(|member| member.origin());
            let file = match answer {
                Ok(Answer::Save(saving)) if saving.file.is_empty() && is_client => return None,
                answer => access.await_snapshot(origin, answer, deadline),
            };
            Some(Saved { node_id: member.map_or_else(|| self.node_id(), |member| member.node_id.get()), file })
        };
        let mut saved: Vec<Saved> = access.ask_all(&Query::Save(None)).into_iter().filter_map(finish).collect();
        saved.sort_by(|a, b| a.node_id.cmp(&b.node_id));
        saved
    }
}

impl SegmentAccess {
    /// Follows the snapshot of the host with this origin (`None`: this host), from its first `answer` on.
    fn await_snapshot(
        &self,
        origin: Option<u64>,
        mut answer: Result<Answer, NoAnswer>,
        deadline: Instant,
    ) -> Result<String, String> {
        loop {
            let Saving { request, has_ended, file, error } = match answer {
                Ok(Answer::Save(saving)) => saving,
                Err(NoAnswer::EarlierRelease) => return Err("it runs a release before 0.4".to_owned()),
                _ => return Err("it does not answer".to_owned()),
            };
            if file.is_empty() && error.is_empty() {
                return Err("it writes no snapshots (ephpm_kv.snapshot)".to_owned());
            } else if file.is_empty() || has_ended {
                return if error.is_empty() { Ok(file) } else { Err(error) };
            } else if Instant::now() >= deadline {
                return Err(format!("it has not finished within {} s", WRITE_TIMEOUT.as_secs()));
            }
            std::thread::sleep(PAUSE);
            let query = Query::Save(Some(request));
            answer = match origin {
                Some(origin) => self.inspect_by_node(origin, &query),
                None => inspect::answer(&self.store, &query).map_err(|_| NoAnswer::Unreachable),
            };
        }
    }
}
