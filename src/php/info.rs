//! Builds the output of `ephpm_kv_info()` and phpinfo.

use ext_php_rs::ffi::{php_info_print_table_end, php_info_print_table_row, php_info_print_table_start};
use ext_php_rs::zend::ModuleEntry;
use kv_net::wire::hello::protocol;
use kv_store::kind::Kind;
use kv_store::metrics::KindUsage;
use kv_store::segment::{LAYOUT, hits};

use super::ffi;
use super::text::StackText;
use super::value::{Fields, PhpValue, fields, list};
use crate::bridge::{Info, MemberInfo};

/// The version of the module.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The array that `ephpm_kv_info()` returns.
pub fn as_fields(info: Info) -> Fields {
    let memory = Kind::SHOWN.iter().map(|kind| kind.label()).zip(info.memory.map(usage_of_kind));
    let mut fields = fields! {
        "version": VERSION,
        "state": info.state,
        "reason": info.reason,
        "node_id": info.node_id,
        "node_pid": info.node_pid,
        "clustered": info.clustered,
        "epoch": info.epoch,
        "members": list(info.members, member),
        "entries": info.stats.entries,
        "memory_used": info.stats.bytes_used,
        "memory_total": info.stats.bytes_total,
        "memory": Fields::from_iter(memory),
        "layout": LAYOUT,
        "protocol": protocol(),
        "origin": info.origin,
        "snapshot": info.snapshot,
        "snapshot_time": info.snapshot_time,
        "snapshot_error": info.snapshot_error,
        "cluster": info.cluster,
        "zone": info.zone,
    };
    fields.extend(hits::FIELDS.into_iter().zip(info.hits.map(PhpValue::Int)));
    fields
}

fn usage_of_kind(KindUsage { bytes, entries, evictions, refusals }: KindUsage) -> PhpValue {
    fields! { "bytes": bytes, "entries": entries, "evictions": evictions, "refusals": refusals }.into()
}

fn member(member: MemberInfo) -> Fields {
    fields! {
        "node_id": member.node_id,
        "address": member.address,
        "live": member.live,
        "owner_slots": member.owner_slots,
        "client": member.client,
        "left": member.left,
    }
}

/// Prints the module's part of phpinfo.
pub fn print(info: &Info, module: *mut ModuleEntry) {
    // SAFETY: PHP is printing its info; these calls bracket the rows.
    unsafe { php_info_print_table_start() };
    row(c"ephpm_kv", VERSION);
    row(c"State", info.state);
    row(c"Reason", &info.reason);
    row(c"Node", &info.node_id);
    row(c"Node process", info.node_pid);
    for member in &info.members {
        let state = if member.live {
            "live"
        } else if member.left {
            "left"
        } else {
            "dead"
        };
        let role = if member.client { "client" } else { "member" };
        let MemberInfo { node_id, address, owner_slots, .. } = member;
        row(c"Member", format_args!("{node_id} at {address}: {state}, {role}, owns {owner_slots} slots"));
    }
    row(c"Entries", info.stats.entries);
    row(c"Memory", format_args!("{} of {} bytes", info.stats.bytes_used, info.stats.bytes_total));
    row(c"Segment layout", LAYOUT);
    row(c"Protocol", protocol());
    // SAFETY: as above; `module` is this module's entry, which PHP passed.
    unsafe {
        php_info_print_table_end();
        ffi::display_ini_entries(module);
    }
}

fn row(name: &std::ffi::CStr, value: impl std::fmt::Display) {
    let value = StackText::<512>::new(value);
    // SAFETY: two columns, both C strings.
    unsafe { php_info_print_table_row(2, name.as_ptr(), value.as_ptr()) };
}
