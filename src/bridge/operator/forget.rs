//! An operator's word that hosts are dead.

use std::time::{Duration, Instant};

use kv_net::wire::message::{Request, Response};

use crate::bridge::host::Host;

/// How long the node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Host {
    /// Removes dead hosts from the voters, without a quorum. The error says why not.
    pub fn forget(&self, node_ids: Vec<String>) -> Result<(), String> {
        let access = self.access().map_err(|refusal| refusal.to_string())?;
        if !access.clustered {
            return Err("no cluster is configured".to_owned());
        }
        match access.socket.ask(&Request::Forget(node_ids), Instant::now() + TIMEOUT) {
            Ok(Response::Done) => Ok(()),
            Ok(Response::Error(why)) => Err(why),
            _ => Err("this host's node does not answer".to_owned()),
        }
    }
}
