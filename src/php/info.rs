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
    let Info {
        state,
        reason,
        node_id,
        node_pid,
        clustered,
        epoch,
        stats,
        origin,
        snapshot,
        snapshot_time,
        snapshot_error,
        cluster,
        zone,
        ..
    } = info;
    fields! {
        version: VERSION,
        state,
        reason,
        node_id,
        node_pid,
        clustered,
        epoch,
        members: list(info.members, member),
        entries: stats.entries,
        memory_used: stats.bytes_used,
        memory_total: stats.bytes_total,
        memory: Fields::from_iter(memory),
        layout: LAYOUT,
        protocol: protocol(),
        origin,
        snapshot,
        snapshot_time,
        snapshot_error,
        cluster,
        zone,
        ..hits::FIELDS.into_iter().zip(info.hits.map(PhpValue::Int))
    }
}

fn usage_of_kind(KindUsage { bytes, entries, evictions, refusals }: KindUsage) -> PhpValue {
    fields! { bytes, entries, evictions, refusals }.into()
}

fn member(MemberInfo { node_id, address, live, left, owner_slots, client }: MemberInfo) -> Fields {
    fields! { node_id, address, live, owner_slots, client, left }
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
    for MemberInfo { node_id, address, live, left, owner_slots, client } in &info.members {
        let state = if *live {
            "live"
        } else if *left {
            "left"
        } else {
            "dead"
        };
        let role = if *client { "client" } else { "member" };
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
