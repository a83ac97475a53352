//! Finds the segment of this process: its previous one, one inherited over `exec`, that of the host's node, or a new
//! one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_net::dataplane::attach::{Attached, attach};
use kv_net::dataplane::{UnixAddr, is_served};
use kv_node::{host_address, open_store};
use kv_store::clock::Clock;
use kv_store::config::{Config, SnapshotPath};
use kv_store::error::SetupError;
use kv_store::segment::Segment;
use kv_store::segment::annex::Maker;
use kv_store::segment::cgroup::memory_limit;
use kv_store::segment::descriptors::{Descriptors, Notice};
use kv_store::segment::stdio;
use kv_store::segment::table::NodeState;
use parking_lot::Mutex;

use super::identity::settings_hash;
use super::sapi::Sapi;
use super::snapshot::{end_node, move_entries, open_file};
use super::sockets::Sockets;
use super::{restraints, wait_until};

/// The environment variable that names the segment's descriptors over php-fpm's `exec`.
pub(crate) const SEGMENT_VARIABLE: &str = "EPHPM_KV_SEGMENT";

/// How long the host's node may take to hand its segment out.
const ATTACH_TIMEOUT: Duration = Duration::from_millis(250);

/// The segment of the last start of the module in this process: it outlives the module (Apache's graceful restart,
/// a reload of FrankenPHP).
static KEPT: Mutex<Option<Arc<Segment>>> = Mutex::new(None);

/// Where the segment comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentSource {
    /// Made here, and empty.
    Fresh,
    /// Made here, with the entries of this process's previous segment, which had another size or layout 7.
    Resized,
    /// This process had it before a reload. The settings may have changed since.
    Former,
    /// That of the host's node.
    Node,
}

/// The segment for this start of the module. `warn` gets the reason if an existing segment cannot be kept. Errors: a
/// fresh segment cannot be made.
pub(crate) fn find(config: &Config, sapi: &Sapi, warn: fn(&str)) -> Result<(Arc<Segment>, SegmentSource), SetupError> {
    // Without a cluster, each master is a host.
    let addresses: Vec<UnixAddr> = match sapi.is_cli() {
        true => Sockets::of(config, sapi).of_servers,
        false => host_address(config).into_iter().collect(),
    };
    let (segment, source) = match former(config, sapi, warn) {
        Some(segment) if segment.size() == Segment::size_of(config.memory) && !segment.is_outdated() => {
            (segment, SegmentSource::Former)
        }
        Some(segment) => resize(&segment, config, sapi, warn)?,
        None => match attach_to_node(config, sapi, &addresses) {
            Ok(Some(segment)) => (segment, SegmentSource::Node),
            _ => (fresh(config, sapi.maker(), warn)?, SegmentSource::Fresh),
        },
    };
    *KEPT.lock() = Some(segment.clone());
    Ok((segment, source))
}

/// An empty segment. Errors: those of [`Segment::create`].
pub(crate) fn fresh(config: &Config, maker: Maker, warn: fn(&str)) -> Result<Arc<Segment>, SetupError> {
    if let Some(limit) = memory_limit().filter(|limit| *limit < config.memory) {
        let memory = config.memory;
        warn(&format!(
            "ephpm_kv.memory is {memory} bytes, but the processes here may have {limit} bytes of memory together (cgroup): \
             before the segment is full, the kernel will kill some of them"
        ));
    }
    Segment::create(config.memory).inspect(|segment| _ = segment.annex().change_maker(Maker::Master, maker))
}

fn former(config: &Config, sapi: &Sapi, warn: fn(&str)) -> Option<Arc<Segment>> {
    let kept = KEPT.lock().take();
    let segment = kept.or_else(|| {
        let text = std::env::var(SEGMENT_VARIABLE).ok().filter(|_| sapi.executes_itself())?;
        inherit(&text, config).map_err(|error| warn_of_loss(error, config, warn)).ok()
    })?;
    if segment.is_damaged() {
        abandon(segment.descriptors(), config);
        warn(&format!("the host's shared memory was damaged: {}", fallback(config)));
        return None;
    }

    Some(segment)
}

/// Maps the segment that `text` names. If this module cannot read it, its node exits.
fn inherit(text: &str, config: &Config) -> Result<Arc<Segment>, SetupError> {
    let descriptors = Descriptors::inherit(text).map_err(|why| SetupError::new(SEGMENT_VARIABLE, why))?;
    let again = descriptors.duplicate();
    Segment::inherit(descriptors).inspect_err(|_| _ = again.map(|descriptors| abandon(&descriptors, config)))
}

fn warn_of_loss(error: impl std::fmt::Display, config: &Config, warn: fn(&str)) {
    warn(&format!("cannot reuse the segment from before the reload, {}: {error}", fallback(config)));
}

fn fallback(config: &Config) -> &'static str {
    if config.snapshot == SnapshotPath::Off { "starting with an empty store" } else { "starting from the snapshot" }
}

/// Has the node of a segment that this module cannot read write its snapshot and exit. Waits for its host socket.
fn abandon(descriptors: &Descriptors, config: &Config) {
    descriptors.notify(Notice::Abandoned);
    let is_free = || !host_address(config).is_some_and(|address| is_served(&address));
    wait_until(4 * ATTACH_TIMEOUT, Duration::from_millis(5), is_free);
}

/// A segment of the configured size, with the entries of `old`.
fn resize(
    old: &Arc<Segment>,
    config: &Config,
    sapi: &Sapi,
    warn: fn(&str),
) -> Result<(Arc<Segment>, SegmentSource), SetupError> {
    let segment = fresh(config, sapi.maker(), warn)?;
    if old.annex().snapshot.must_load.is_set() {
        return Ok((segment, SegmentSource::Fresh));
    }
    segment.table().set_keyring(&old.table().keyring());
    match move_entries(old, &open_store(&segment, config.wants_cluster(), config)?, config) {
        Ok((0, _)) => {}
        Ok((left_out, whole)) => {
            let file = open_file(config, sapi, false, |_| ());
            let kept = match file.map(|file| file.keep_rejected(Clock::System.wall_ms(), &whole)) {
                Some(Ok(path)) => format!("all keys are in {}", path.display()),
                Some(Err(error)) => format!("cannot keep them in a file: {error}"),
                None => "no file has them".to_owned(),
            };
            warn(&format!("ephpm_kv.memory has become too small: {left_out} keys are left out; {kept}"));
        }
        Err(error) => {
            warn_of_loss(error, config, warn);
            return Ok((segment, SegmentSource::Fresh));
        }
    }
    Ok((segment, SegmentSource::Resized))
}

/// The result of asking the host's node for its segment. `None`: the host has no node, or its processes do not meet.
/// The error tells an operator why the node's segment is not for this process.
pub(crate) type AttachResult = Result<Option<Arc<Segment>>, String>;

/// Asks the first node that listens at one of `addresses` for its segment.
pub(super) fn attach_to_node(config: &Config, sapi: &Sapi, addresses: &[UnixAddr]) -> AttachResult {
    let _stdio = stdio::reserve();
    for address in addresses {
        let segment = match attach(address, ATTACH_TIMEOUT) {
            Attached::Segment(descriptors) => Segment::join(descriptors).map_err(|error| error.to_string())?,
            Attached::NoListener => continue,
            Attached::Refused(why) => return Err(why),
        };
        if !replace_if_idle(&segment, config, sapi) {
            return Ok(Some(segment));
        }
    }
    Ok(None)
}

/// Ends a node that only waits for the next process, if this one has other settings or fewer restraints.
/// Returns whether it did.
fn replace_if_idle(segment: &Segment, config: &Config, sapi: &Sapi) -> bool {
    let annex = segment.annex();
    // Only a node that has reached its cluster is sure to have delivered its counts.
    let is_restrained = || {
        let table = segment.table();
        annex.maker() == Maker::Script
            && table.state() == NodeState::Ready
            && table.shares_pending.load(Ordering::Relaxed) == 0
            && restraints::are_tighter_in(table.node_pid.load(Ordering::Acquire))
    };
    let is_replaced = annex.is_idle.swap(0, Ordering::AcqRel) != 0
        && (annex.settings_hash.load(Ordering::Acquire) != settings_hash(config) || is_restrained())
        && (!sapi.is_script() || annex.maker() == Maker::Script);
    if is_replaced {
        end_node(segment, config, Notice::Abandoned);
    }
    is_replaced
}
