//! A link in the state directory that leads scripts to the snapshot of a server that is stopped.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::disk::{ask_disk, unless_hang};
use super::place::{FALLBACK_DIRECTORY, state_directory};

fn places(host: u64) -> [PathBuf; 2] {
    [state_directory(), FALLBACK_DIRECTORY.into()].map(|directory| directory.join(format!("ephpm_kv-host-{host:016x}")))
}

/// Points the link of `host` at `snapshot`, or removes it. It creates no directory. Error: the disk hangs.
pub fn set(host: u64, snapshot: Option<&Path>) -> io::Result<()> {
    let places = places(host);
    let snapshot = snapshot.map(Path::to_owned);
    // Without the link, a script only cannot tell that the server is stopped.
    unless_hang(ask_disk(move || point(places, snapshot.as_deref()))).map(drop)
}

/// It writes only what differs, so a reload does not wait for a frozen disk.
fn point(places: [PathBuf; 2], snapshot: Option<&Path>) -> io::Result<()> {
    let exists = |link: &Path| link.symlink_metadata().is_ok();
    for link in places.iter().filter(|link| exists(link) && link.read_link().ok().as_deref() != snapshot) {
        let _ = std::fs::remove_file(link);
    }
    let Some(snapshot) = snapshot else { return Ok(()) };
    let [usual, fallback] = places;
    let link = if snapshot.starts_with(FALLBACK_DIRECTORY) { fallback } else { usual };
    if exists(&link) { Ok(()) } else { std::os::unix::fs::symlink(snapshot, link) }
}

/// The snapshot of `host`; `None`: it has no link. Errors: the disk hangs, or this is root, and must not follow another
/// user's link.
pub fn get(host: u64) -> io::Result<Option<PathBuf>> {
    let places = places(host);
    ask_disk(|| follow(places))
}

fn follow(places: [PathBuf; 2]) -> io::Result<Option<PathBuf>> {
    for link in places {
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
