//! Fuzz targets for what operators type, and for the records that hosts keep in values.

use std::collections::BTreeMap;

use kv_net::cluster::Vote;
use kv_node::drain::{Batch, Mark};
use kv_request_limits::blocks::{Index, Target};
use kv_request_limits::catalog::Secrecy;
use kv_request_limits::change::{self, Change, Layer};
use kv_request_limits::client::Client;
use kv_request_limits::group::Group;
use kv_request_limits::lineage::Hosts;
use kv_request_limits::settings::RequestLimitSettings;
use kv_store::config::ini_text;
use kv_store::segment::holder::Holder;
use kv_store::store::Ledger;

const UNIX_MS: u64 = 1_800_000_000_000;

/// Reads `name=value` lines as php.ini, as the variables of a request, and as a `change` of each rule.
pub fn settings(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let values: BTreeMap<&str, &str> = text.lines().filter_map(|line| line.split_once('=')).collect();
    for setting in kv_store::config::settings::all() {
        let Some(value) = values.get(setting.name) else { continue };
        assert!(setting.allows(value) || !setting.fault(value).contains(char::is_control));
        ini_text::as_typed(&text, setting.name, Some(value), ini_text::are_addresses);
        ini_text::before_php(&text, setting.name, "1").and_then(|typed| setting.misreading(typed, "1"));
    }
    let mut limits = RequestLimitSettings::default();
    for setting in kv_request_limits::settings::all() {
        let fault = values.get(setting.name).and_then(|value| limits.set(setting, value).err());
        assert!(!fault.unwrap_or_default().contains(char::is_control));
    }
    let given = |name: &str| values.get(name).map(|value| value.as_bytes().to_vec()).filter(|value| !value.is_empty());
    let identity = Client::of(&limits, &given).map(|client| limits.identity(&client, &given)).unwrap_or_default();
    let plan = limits.plan("www", values.get("EPHPM_RATELIMIT").unwrap_or(&""));
    assert!(!plan.faults.concat().contains(char::is_control));
    for rule in plan.rules() {
        let key = change::key(&rule.id, &identity, Layer::Timed);
        assert_eq!(change::parse_key(&key), Some((rule.id.as_str(), identity.clone())));
        if let Ok(change) = Change::parse(values.get("change").unwrap_or(&""), Some(&rule.counter.limit)) {
            assert_eq!(Change::decode(&change.encode()), Some(change));
        }
    }
    for (page, _) in plan.groups.iter().filter_map(|group| group.renewed(b"", &hosts(), UNIX_MS)) {
        assert_eq!(Group::all_in(&page, UNIX_MS).len(), 1, "the catalog reads the rules that a pool accepts");
    }
}

/// Decodes the bytes as each kind of record. Also lays them over a valid page of the catalog.
pub fn records(data: &[u8]) {
    if let Some(ledger) = Ledger::decode(data) {
        assert_eq!(Ledger::decode(&ledger.encode()), Some(ledger));
    }
    if let Some(batch) = Batch::decode(data) {
        assert_eq!(Batch::decode(&batch.encode()), Some(batch));
    }
    if let Some(index) = Index::decode(data) {
        assert_ne!(Index::decode(&index.encode()).expect("an index"), index, "each write has a new version");
    }
    if let Some(holder) = Holder::parse(data) {
        assert_eq!(Holder::parse(holder.to_string().as_bytes()), Some(holder));
    }
    _ = Change::decode(data).map(|change| change.written(None));
    _ = Target::parse(data, 64).map(|target| target.key());
    Vote::parse(&String::from_utf8_lossy(data));
    Mark::decode(data);

    let mut group = RequestLimitSettings::default().plan("www", "5/minute 100/month name=login").groups.remove(0);
    let (mut page, _) = group.renewed(b"", &hosts(), UNIX_MS).expect("room");
    for edit in data.chunks_exact(3) {
        let at = usize::from(edit[0]) % page.len();
        page.splice(at..=at, std::iter::repeat_n(edit[1], 1 + usize::from(edit[2] % 10)));
    }
    Group::all_in(&page, UNIX_MS);
    Secrecy::of(&[&page], UNIX_MS).in_key(data);
    group.follow(&page, UNIX_MS, || Some(hosts()));
    group.renewed(&page, &hosts(), UNIX_MS);
}

fn hosts() -> Hosts {
    Hosts::new("web1", ["web2".to_owned()])
}
