//! Cuts one host of a cluster on loopback off from the others, for TCP and UDP.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::cluster::{Cluster, specs};
use crate::fpm::need_own_namespaces;
use crate::host::Host;

/// Three hosts that can be [cut](Cut) off, with these further settings. They share an address, so each runs in the
/// group that has the number of its port.
pub fn cluster(settings: &[(&str, &str)]) -> Cluster {
    need_own_namespaces();
    let mut cluster = Cluster::new(0);
    for mut spec in specs(3, cluster.path()) {
        spec.ini.extend(settings.iter().map(|&(name, value)| (name.into(), value.into())));
        cluster.hosts.push(Host::start_with(&spec, |command| _ = command.gid(spec.port.into())));
    }
    cluster.wait_ready();
    cluster
}

/// Drops all packets of a host, and all to its port, until this is dropped.
pub struct Cut(u16);

impl Cut {
    /// The host must come from [`cluster`].
    pub fn off(host: &Host) -> Self {
        let port = host.spec.port;
        // A packet that is dropped on its way out gives its sender an error, which a real cut does not.
        let rules = format!(
            "table ip cut{port} {{
                chain sent {{ type filter hook output priority 0; meta skgid {port} meta mark set {port}; }}
                chain received {{ type filter hook input priority 0; meta mark {port} drop; tcp dport {port} drop; udp dport {port} drop; }}
            }}"
        );
        assert!(Command::new("nft").arg(rules).status().expect("nft").success());
        Self(port)
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        _ = Command::new("nft").arg(format!("delete table ip cut{}", self.0)).status();
    }
}
