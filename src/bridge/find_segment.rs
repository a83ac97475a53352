//! Finds the segment of this process: its previous one, one inherited over `exec`, that of the host's node, or a new
//! one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::sapi::Sapi;
use crate::config::Config;
use crate::dataplane::attach::{Attached, attach};
use crate::error::SetupError;
use crate::node::host_address;
use crate::segment::Segment;
use crate::segment::cgroup::memory_limit;
use crate::segment::descriptors::Descriptors;

/// The environment variable that names the segment's descriptors over php-fpm's `exec`.
pub(super) const SEGMENT_VARIABLE: &str = "EPHPM_KV_SEGMENT";

/// How long the host's node may take to hand its segment out.
const ATTACH_TIMEOUT: Duration = Duration::from_millis(250);

/// The segment of the last start of the module in this process: it outlives the module (Apache's graceful restart,
/// a reload of FrankenPHP).
static KEPT: Mutex<Option<Arc<Segment>>> = Mutex::new(None);

/// Where the segment comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentSource {
    /// Made here.
    Fresh,
    /// This process had it before a reload. The settings may have changed since.
    Former,
    /// That of the host's node.
    Node,
}

/// The segment for this start of the module. `warn` gets the reason if an existing segment cannot be kept. Errors: a
/// fresh segment cannot be made.
pub(super) fn find(
    config: &Config,
    sapi: &Sapi,
    warn: &mut dyn FnMut(&str),
) -> Result<(Arc<Segment>, SegmentSource), SetupError> {
    let (segment, source) = match former(config, sapi, warn) {
        Some(segment) => (segment, SegmentSource::Former),
        None => match attach_to_node(config) {
            AttachResult::Attached(segment) => (segment, SegmentSource::Node),
            AttachResult::NoListener | AttachResult::Refused(_) => (fresh(config, warn)?, SegmentSource::Fresh),
        },
    };
    *KEPT.lock() = Some(segment.clone());
    Ok((segment, source))
}

fn fresh(config: &Config, warn: &mut dyn FnMut(&str)) -> Result<Arc<Segment>, SetupError> {
    if let Some(limit) = memory_limit().filter(|limit| *limit < config.memory) {
        let memory = config.memory;
        warn(&format!(
            "ephpm_kv.memory is {memory} bytes, but the processes here may have {limit} bytes of memory together (cgroup): \
             before the segment is full, the kernel will kill some of them"
        ));
    }
    Segment::create(config.memory)
}

fn former(config: &Config, sapi: &Sapi, warn: &mut dyn FnMut(&str)) -> Option<Arc<Segment>> {
    let kept = KEPT.lock().take();
    let handed_on = sapi.executes_itself().then(|| std::env::var(SEGMENT_VARIABLE).ok()).flatten();
    let segment = match (kept, handed_on) {
        (Some(segment), _) => segment,
        (None, Some(text)) => {
            let inherited = Descriptors::inherit(&text).map_err(|why| SetupError::new(SEGMENT_VARIABLE, why));
            match inherited.and_then(Segment::join) {
                Ok(segment) => segment,
                Err(error) => {
                    warn(&format!(
                        "cannot reuse the segment from before the reload, starting with an empty store: {error}"
                    ));
                    return None;
                }
            }
        }
        (None, None) => return None,
    };
    if segment.is_damaged() {
        warn("the host's shared memory was damaged: starting with an empty store");
        return None;
    }
    let wanted = Segment::size_of(config.memory);
    if segment.size() != wanted {
        let had = segment.size();
        warn(&format!("ephpm_kv.memory has changed ({had} bytes before, {wanted} now): starting with an empty store"));
        retire_node(&segment, Duration::from_millis(config.leave_timeout_ms));
        return None;
    }
    Some(segment)
}

/// Makes the node of an abandoned segment leave, and waits for that. The next node needs the port and the host socket.
fn retire_node(segment: &Segment, timeout: Duration) {
    let begun = Instant::now();
    segment.table().retire();
    while segment.has_node() && begun.elapsed() < timeout {
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The result of asking the host's node for its segment.
pub(super) enum AttachResult {
    /// This is it.
    Attached(Arc<Segment>),
    /// The host has no node, or its processes do not meet.
    NoListener,
    /// There is a node, but its segment is not for this process; in words for an operator.
    Refused(String),
}

/// Asks the node of this host, if one serves, for its segment.
pub(super) fn attach_to_node(config: &Config) -> AttachResult {
    let Some(address) = host_address(config) else { return AttachResult::NoListener };
    match attach(&address, ATTACH_TIMEOUT) {
        Attached::Segment(descriptors) => match Segment::join(descriptors) {
            Ok(segment) => AttachResult::Attached(segment),
            Err(error) => AttachResult::Refused(error.to_string()),
        },
        Attached::NoListener => AttachResult::NoListener,
        Attached::Refused(why) => AttachResult::Refused(why),
    }
}
