//! Chooses the default place of a server's snapshot: the state directory, or else `/var/tmp`.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::SnapshotFile;
use super::disk::{ask_disk, is_hang, unless_hang};

/// The directory of the default files, unless systemd names one.
const STATE_DIRECTORY: &str = "/var/lib/ephpm_kv";
/// Any user may write here, and a reboot keeps it.
pub(super) const FALLBACK_DIRECTORY: &str = "/var/tmp";

/// The default file of a server.
#[derive(Debug)]
pub struct DefaultPath {
    /// The file. Its directory exists.
    pub path: PathBuf,
    /// If the file is in `/var/tmp`: why, and what the operator can do.
    pub fallback: Option<String>,
}

pub(super) fn state_directory() -> PathBuf {
    let of_systemd = std::env::var_os("STATE_DIRECTORY").and_then(|all| std::env::split_paths(&all).next());
    of_systemd.filter(|path| path.is_absolute()).unwrap_or_else(|| STATE_DIRECTORY.into())
}

/// The default file of the server with this name. Moves a snapshot from `/var/tmp` to the state directory, if that has
/// become writable. Errors: no directory is writable, or the disk hangs.
pub fn default_path(server: &str) -> io::Result<DefaultPath> {
    let state = state_directory();
    let to_create = state.clone();
    unless_hang(ask_disk(move || create_if_missing(&to_create, 0o755)))?;
    let fallback = Path::new(FALLBACK_DIRECTORY).join(format!("ephpm_kv-{server}"));
    let (own, state, user) = (private_path(&state.join(server)), state.display(), geteuid().as_raw());
    let why = match own.map(|path| (move_snapshot(&fallback, &path), path)) {
        Ok((Ok(()), path)) => return Ok(DefaultPath { path, fallback: None }),
        // In another place, the server would leave its snapshot behind.
        Ok((Err(error), _)) | Err(error) if is_hang(&error) => return Err(error),
        Ok((Err(error), _)) => format!("It cannot move to {state}: {error}. The next start tries again"),
        Err(error) => format!(
            "User {user} cannot use {state}: {error}. Give it write access there, or set ephpm_kv.snapshot to a path"
        ),
    };
    let path = private_path(&fallback).map_err(|_| io::Error::other(why.clone()))?;
    Ok(DefaultPath { path, fallback: Some(why) })
}

/// Whether the server with this name has written its default file. Creates nothing. Error: the disk hangs.
pub fn has_default_file(server: &str) -> io::Result<bool> {
    let places = [state_directory().join(server), Path::new(FALLBACK_DIRECTORY).join(format!("ephpm_kv-{server}"))];
    let has_file = |private: &PathBuf| is_own(private) && private.join("data/snapshot").exists();
    ask_disk(move || Ok(places.iter().any(has_file)))
}

fn is_own(private: &Path) -> bool {
    private.symlink_metadata().is_ok_and(|found| is_own_directory(&found))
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

fn is_own_directory(found: &fs::Metadata) -> bool {
    found.is_dir() && found.uid() == geteuid().as_raw()
}

/// Only this user can enter `private`. Inside it, every holder of the descriptor can write, whatever its pool's user.
fn private_path(private: &Path) -> io::Result<PathBuf> {
    let private = private.to_owned();
    ask_disk(move || make_private(&private))
}

fn make_private(private: &Path) -> io::Result<PathBuf> {
    let created = create_if_missing(private, 0o700);
    let found = private.symlink_metadata().map_err(|error| created.err().unwrap_or(error))?;
    if !is_own_directory(&found) {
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
    let directory = private.to_owned();
    if !ask_disk(move || Ok(is_own(&directory)))? {
        return Ok(());
    }
    let (old, new) = (SnapshotFile::open(private_path(private)?, false)?, SnapshotFile::open(to.into(), false)?);
    // A node from before a reload, or one that is stopping, still writes there. No segment has origin 0.
    if !old.lock(0) {
        return Err(io::Error::other("a running node still uses it"));
    }
    if let Some(mut snapshot) = old.read()? {
        let found = snapshot.get_ref().metadata()?;
        let to = to.to_owned();
        if unless_hang(ask_disk(move || to.metadata()?.modified()))? <= Some(found.modified()?) {
            if !new.lock(0) {
                return Err(io::Error::other("a running node uses the file there"));
            }
            new.replace(Some(found.uid()), |file| io::copy(&mut snapshot, file).map(drop))?;
        }
        let moved = old.path().to_owned();
        ask_disk(|| fs::remove_file(moved))?;
    }
    // Rejected files stay for the operator, and so do their directories.
    for directory in old.path().ancestors().skip(1).take(2).map(Path::to_owned) {
        unless_hang(ask_disk(|| fs::remove_dir(directory)))?;
    }
    Ok(())
}
