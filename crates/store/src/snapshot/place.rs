//! Says where a server's snapshot is. Its default place is the state directory, or else `/var/tmp`. A link in one of the
//! two leads scripts to the snapshot of a server that is stopped, wherever that is.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::SnapshotFile;
use super::disk::{ask_disk, is_hang, unless_hang};

/// The directory of the default files, unless systemd names one.
const STATE_DIRECTORY: &str = "/var/lib/ephpm_kv";
/// Any user may write here, and a reboot keeps it.
const FALLBACK_DIRECTORY: &str = "/var/tmp";

/// The default file of a server.
pub struct DefaultPath {
    /// The file. Its directory exists.
    pub path: PathBuf,
    /// If the file is in `/var/tmp`: why, and what the operator can do.
    pub fallback: Option<String>,
}

fn state_directory() -> PathBuf {
    let of_systemd = std::env::var_os("STATE_DIRECTORY").and_then(|all| std::env::split_paths(&all).next());
    of_systemd.filter(|path| path.is_absolute()).unwrap_or_else(|| STATE_DIRECTORY.into())
}

fn fallback_of(server: &str) -> PathBuf {
    format!("{FALLBACK_DIRECTORY}/ephpm_kv-{server}").into()
}

/// The default file of the server with this name. Moves a snapshot from `/var/tmp` to the state directory, if that has
/// become writable. Errors: no directory is writable, or the disk hangs.
pub fn default_path(server: &str) -> io::Result<DefaultPath> {
    let state = state_directory();
    unless_hang(ask_disk(&state, |state| create_if_missing(state, 0o755)))?;
    let fallback = fallback_of(server);
    let own = ask_disk(&state.join(server), make_private);
    let state = state.display();
    let user = geteuid().as_raw();
    let why = match own.map(|path| (move_snapshot(&fallback, &path), path)) {
        Ok((Ok(()), path)) => return Ok(DefaultPath { path, fallback: None }),
        // In another place, the server would leave its snapshot behind.
        Ok((Err(error), _)) | Err(error) if is_hang(&error) => return Err(error),
        Ok((Err(error), _)) => format!("It cannot move to {state}: {error}. The next start tries again"),
        Err(error) => format!(
            "User {user} cannot use {state}: {error}. Give it write access there, or set ephpm_kv.snapshot to a path"
        ),
    };
    let path = ask_disk(&fallback, make_private).map_err(|_| io::Error::other(why.clone()))?;
    Ok(DefaultPath { path, fallback: Some(why) })
}

/// Whether the server with this name has written its default file. Creates nothing. Error: the disk hangs.
pub fn has_default_file(server: &str) -> io::Result<bool> {
    let fallback = fallback_of(server);
    let has_file = |private: &Path| is_own(private) && private.join("data/snapshot").exists();
    ask_disk(&state_directory().join(server), move |usual| Ok(has_file(usual) || has_file(&fallback)))
}

fn is_own(private: &Path) -> bool {
    private.symlink_metadata().is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw())
}

/// On a frozen disk, even the attempt to create an existing directory hangs.
fn create_if_missing(directory: &Path, mode: u32) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let created = DirBuilder::new().mode(mode).create(directory);
    // Another server may have been faster.
    if directory.is_dir() { Ok(()) } else { created }
}

/// Prepares the directory `private`, and returns the path of its snapshot. Only this user can enter it. Inside it, every
/// holder of the descriptor can write, whatever its pool's user.
fn make_private(private: &Path) -> io::Result<PathBuf> {
    let created = create_if_missing(private, 0o700);
    if !is_own(private) {
        // If it is missing, the error of its creation says why.
        private.symlink_metadata().map_err(|error| created.err().unwrap_or(error))?;
        return Err(io::Error::other("its directory belongs to another user"));
    }
    let data = private.join("data");
    create_if_missing(&data, 0o777)?;
    for (directory, mode) in [(private, 0o700), (&data, 0o777)] {
        if directory.metadata()?.mode() & 0o777 != mode {
            fs::set_permissions(directory, Permissions::from_mode(mode))?;
        }
    }
    Ok(data.join("snapshot"))
}

/// Moves the snapshot in the directory `private` to `to`, unless that one is newer. An error keeps both files.
fn move_snapshot(private: &Path, to: &Path) -> io::Result<()> {
    // Any user can create a directory of this name, with sessions of its choice.
    if !ask_disk(private, |private| Ok(is_own(private)))? {
        return Ok(());
    }
    let old = SnapshotFile::open(ask_disk(private, make_private)?, false)?;
    let new = SnapshotFile::open(to.into(), false)?;
    // A node from before a reload, or one that is stopping, still writes there. No segment has origin 0.
    if !old.lock(0) {
        return Err(io::Error::other("a running node still uses it"));
    }
    if let Some(mut snapshot) = old.read(None)? {
        let found = snapshot.get_ref().metadata()?;
        if unless_hang(ask_disk(to, |to| to.metadata()?.modified()))? <= Some(found.modified()?) {
            if !new.lock(0) {
                return Err(io::Error::other("a running node uses the file there"));
            }
            new.replace(Some(found.uid()), |file| io::copy(&mut snapshot, file).map(drop))?;
        }
        ask_disk(old.path(), |moved| fs::remove_file(moved))?;
    }
    // Rejected files stay for the operator, and so do their directories.
    for directory in old.path().ancestors().skip(1).take(2) {
        unless_hang(ask_disk(directory, |directory| fs::remove_dir(directory)))?;
    }
    Ok(())
}

/// The two places of the link of `host`: in the `state` directory, and in the fallback.
fn links(state: &Path, host: u64) -> [PathBuf; 2] {
    [state, FALLBACK_DIRECTORY.as_ref()].map(|directory| directory.join(format!("ephpm_kv-host-{host:016x}")))
}

/// Points the link of `host` at `snapshot`, or removes it. It creates no directory. Error: the disk hangs.
pub fn set_link(host: u64, snapshot: Option<&Path>) -> io::Result<()> {
    let snapshot = snapshot.map(Path::to_owned);
    // It writes only what differs, so a reload does not wait for a frozen disk.
    let pointed = ask_disk(&state_directory(), move |state| {
        let [usual, fallback] = links(state, host);
        for link in [&usual, &fallback] {
            if link.symlink_metadata().is_ok() && link.read_link().ok() != snapshot {
                let _ = fs::remove_file(link);
            }
        }
        let Some(snapshot) = snapshot else { return Ok(()) };
        let link = if snapshot.starts_with(FALLBACK_DIRECTORY) { fallback } else { usual };
        if link.symlink_metadata().is_ok() { Ok(()) } else { symlink(snapshot, link) }
    });
    // Without the link, a script only cannot tell that the server is stopped.
    unless_hang(pointed).map(drop)
}

/// The snapshot of `host`; `None`: it has no link. Errors: the disk hangs, or this is root, and must not follow another
/// user's link.
pub fn follow_link(host: u64) -> io::Result<Option<PathBuf>> {
    ask_disk(&state_directory(), move |state| {
        for link in links(state, host) {
            let (Ok(found), Ok(snapshot)) = (link.symlink_metadata(), link.read_link()) else { continue };
            if [0, geteuid().as_raw()].contains(&found.uid()) {
                return Ok(Some(snapshot));
            }
            if geteuid().is_root() && snapshot.exists() {
                return Err(io::Error::other(format!("{} belongs to user {}", link.display(), found.uid())));
            }
        }
        Ok(None)
    })
}
