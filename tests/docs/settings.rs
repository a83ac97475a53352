//! `docs/CONFIGURATION.md` is written from the tables of settings, and what other pages say of settings is true.

use kv_request_limits::settings as limits;
use kv_store::config::settings::{self, Setting};
use support::sources::root;

use crate::pages::{self, Page};

const PAGE: &str = "docs/CONFIGURATION.md";

/// What PHP warns of when it starts with this value, if it does.
type Complaint = Box<dyn Fn(&str) -> Option<String>>;

/// A setting of either table.
struct Entry {
    name: &'static str,
    default: &'static str,
    row: String,
    complaint: Complaint,
}

fn entry<D: Default>(setting: &'static Setting<D>) -> Entry {
    let Setting { name, default, meaning, allowed, .. } = setting;
    let shown = if default.is_empty() { String::new() } else { format!("`{default}`") };
    let complaint = |value: &str| (!setting.allows(value)).then(|| setting.fault(value));
    Entry {
        name,
        default,
        row: format!("| `{name}` | {shown} | {allowed} | {meaning} |\n"),
        complaint: Box::new(complaint),
    }
}

fn entries() -> Vec<Entry> {
    settings::all().map(entry).chain(limits::all().iter().map(entry)).collect()
}

/// The page as it should be.
fn page() -> String {
    let table = |prefix: &str| {
        let rows = entries().into_iter().filter(|entry| entry.name.starts_with(prefix)).map(|entry| entry.row);
        format!("| entry | default | allowed | meaning |\n|---|---|---|---|\n{}", rows.collect::<String>())
    };
    format!(
        "<!-- Written by tests/docs/settings.rs. After a change in src/: EPHPM_KV_WRITE_DOCS=1 make test ONLY=settings:: -->\n\
         # Configuration\n\n\
         Read this page when you edit php.ini. PHP reads the entries at its start, so reload it after a change.\n\
         [Operations](OPERATIONS.md) helps to choose: [memory](MEMORY.md#how-much-memory-you-need), [ports](OPERATIONS.md#the-network),\n\
         [the secret](OPERATIONS.md#the-secret), [pools](OPERATIONS.md#several-pools-users-masters), [the log](OPERATIONS.md#the-log),\n\
         [changes on a running cluster](OPERATIONS.md#planned-work).\n\n\
         ## Words and lists\n\n\
         - Capitals do not matter in a word such as `observe` or in an entry's name, and neither do blanks or quotes around a word.\n\
         - Commas, semicolons, blanks or line breaks separate the items of a list. Several lines of `name[]=item` are a list too.\n  \
         Outside quotes, a semicolon after a blank begins a comment. In a pool's file, put a list in quotes and on one line.\n\
         - Paths, ids and the namespace are taken as they are typed. Only commas separate secrets.\n\
         - An invalid value gives a [warning](LOG.md#warnings-of-phps-start-up), and the default applies. But with an invalid `bind`, `join`\n  \
         or secret no cluster starts, and [a limit with unclear settings](LIMITS.md#unclear-settings) refuses no request.\n\n\
         ## Sizes and durations\n\n\
         - A size is `268435456`, `256M`, `256MB`, `256Mi` or `0.25G`. Every unit is a power of 1,024, in capitals or not.\n\
         - A duration is `250ms`, `90s`, `5m`, `1h30m`, `1.5d` or `2 weeks`. A number alone has the unit that its row names.\n\
         - `off` is 0, where 0 is allowed. After `php -d`, write 0: PHP passes `off` on as an empty value.\n\
         - What has two readings is invalid, and the warning says why: `1,500`, `1h30`, `On`, or `5M` as a duration.\n\n\
         ## The cluster\n\n{}\n\
         ## Limits for requests\n\n\
         [How they work](LIMITS.md). These can be set for each php-fpm pool.\n\n{}",
        table("ephpm_kv."),
        table("ephpm_ratelimit.")
    )
}

#[test]
fn the_configuration_page_is_as_the_tables_say() {
    if std::env::var_os("EPHPM_KV_WRITE_DOCS").is_some() {
        std::fs::write(root().join(PAGE), page()).expect(PAGE);
    }
    assert_eq!(Page::read(PAGE).text, page(), "its first line says how it is written anew");
}

/// What else begins like a setting.
const FILES: [&str; 5] = ["", "ini", "so", "stub", "token"];

/// What is wrong where a page names a setting, with what it says of it: `=VALUE`, or a warning about a value.
fn fault(name: &str, after: &str) -> Option<String> {
    let Some(entry) = entries().into_iter().find(|entry| entry.name == name) else {
        return Some("there is none".into());
    };
    if let Some(quoted) = after.strip_prefix(": \"") {
        let complaint = (entry.complaint)(quoted.split('"').next()?)?;
        return (!format!("{name}{after}").starts_with(&complaint)).then_some(complaint);
    }
    let value = after.strip_prefix('=').filter(|value| !value.starts_with('<'))?;
    let (value, after) = match value.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"')?,
        None => value.split_at(value.find([' ', '`']).unwrap_or(value.len())),
    };
    // An address that comes from the environment.
    let complaint = (entry.complaint)(&value.replace("${POD_IP}", "192.0.2.1"));
    let is_default = !after.starts_with("` (the default)") || value == entry.default;
    complaint.or_else(|| (!is_default).then(|| format!("the default is {}", entry.default)))
}

#[test]
fn settings_on_other_pages_exist_and_their_values_are_allowed() {
    let mut wrong = Vec::new();
    let mut seen = 0;
    for page in pages::all().iter().filter(|page| page.name != PAGE) {
        let text = page.flat();
        for (at, prefix) in ["ephpm_kv.", "ephpm_ratelimit."].iter().flat_map(|prefix| text.match_indices(prefix)) {
            let rest = &text[at + prefix.len()..];
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
            if FILES.contains(&&rest[..end]) {
                continue;
            }
            seen += 1;
            let name = format!("{prefix}{}", &rest[..end]);
            if let Some(fault) = fault(&name, &rest[end..]) {
                wrong.push(format!("{}: {name}: {fault}", page.name));
            }
        }
    }
    assert!(seen > 50, "the pages are not being read");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
