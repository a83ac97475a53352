//! A link in the state directory that leads scripts to the snapshot of a server that is stopped.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::place::{FALLBACK_DIRECTORY, state_directory};

fn places(host: u64) -> [PathBuf; 2] {
    [state_directory(), FALLBACK_DIRECTORY.into()].map(|directory| directory.join(format!("ephpm_kv-host-{host:016x}")))
}

/// Points the link of `host` at `snapshot`, or removes it. It creates no directory.
pub fn set(host: u64, snapshot: Option<&Path>) {
    for link in places(host).iter().filter(|link| link.read_link().ok().as_deref() != snapshot) {
        let _ = std::fs::remove_file(link);
    }
    let Some(snapshot) = snapshot else { return };
    let [usual, fallback] = places(host);
    // Without the link, a script only cannot tell that the server is stopped.
    let _ =
        std::os::unix::fs::symlink(snapshot, if snapshot.starts_with(FALLBACK_DIRECTORY) { fallback } else { usual });
}

/// The snapshot of `host`; `None`: it has no link. Error: this is root, and must not follow another user's link.
pub fn get(host: u64) -> io::Result<Option<PathBuf>> {
    for link in places(host) {
        let (Ok(found), Ok(snapshot)) = (link.symlink_metadata(), link.read_link()) else { continue };
        if [0, geteuid().as_raw()].contains(&found.uid()) {
            return Ok(Some(snapshot));
        }
        if geteuid().is_root() && snapshot.exists() {
            return Err(io::Error::other(format!("{} belongs to user {}", link.display(), found.uid())));
        }
    }
    Ok(None)
}
