//! Every line that the module can log, and every warning it gives PHP, is explained in `docs/LOG.md`, and nothing is
//! explained that the source no longer says.

use support::sources::{Source, product};

use crate::pages::Page;

const PAGE: &str = "docs/LOG.md";

/// What begins a message for operators: the node's log, php's start-up warnings, refusals of operations.
const SAY: &[&str] = &[
    "Failure::Warning(",
    "Failure::Warning(format!(",
    "LOG_NOTICE,",
    "LOG_WARNING,",
    "LOG_NOTICE, format_args!(",
    "LOG_WARNING, format_args!(",
    "log_throttled!(",
    "tracing::error!(",
    "tracing::warn!(",
    "tracing::info!(",
    "warn_at_startup(&format!(",
    "warn(&format!(",
    "warn_at_startup(",
    "let notice = format!(",
    "emit(format_args!(",
    "tell(format_args!(",
    "let warning = format!(",
    "warn(format_args!(",
    "let reason = format!(",
    "#[error(",
];

/// Whose `#[error]` texts are warnings of PHP functions, and whose `reason` is logged.
const REFUSALS: &str = "crates/store/src/error.rs";
const REASONS: [&str; 2] = ["crates/node/src/node/process/cluster.rs", "src/bridge/lifecycle/launcher.rs"];

/// Parts of messages shorter than this prove nothing.
const TELLING: usize = 8;

struct Message {
    place: String,
    /// The texts between what is filled in.
    constants: Vec<String>,
}

/// String literals in the brackets that have just been opened where `text` begins, each with its depth: 1 is in no
/// brackets within them.
fn literals(text: &str) -> Vec<(usize, String)> {
    let (mut found, mut depth, mut chars) = (Vec::new(), 1, text.chars());
    while let Some(c) = chars.next() {
        match c {
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            '"' => {
                let mut literal = String::new();
                while let Some(c) = chars.next() {
                    match c {
                        '"' => break,
                        // A line that goes on: the source's indentation is not part of it.
                        '\\' => match chars.next() {
                            Some('\n') => {
                                let rest = chars.as_str().trim_start();
                                chars = rest.chars();
                            }
                            Some(escaped) => literal.push(escaped),
                            None => break,
                        },
                        c => literal.push(c),
                    }
                }
                found.push((depth, literal));
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    found
}

/// The parts of a format string that stand in every line made of it.
fn constants(format: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut inside = false;
    for c in format.chars() {
        match c {
            '{' => {
                inside = true;
                parts.push(String::new());
            }
            '}' => inside = false,
            c if !inside => parts.last_mut().expect("one at least").push(c),
            _ => {}
        }
    }
    parts.into_iter().filter(|part| !part.trim().is_empty()).collect()
}

fn messages() -> Vec<Message> {
    let mut messages = Vec::new();
    for Source { path: name, text } in product() {
        // rustfmt may put the message on a line of its own.
        let parts: Vec<&str> = text.split(" format_args!(").map(str::trim_end).collect();
        let text = parts.join(" format_args!(");
        for &say in SAY {
            let elsewhere = match say {
                "#[error(" => name != REFUSALS,
                "let reason = format!(" => !REASONS.contains(&name.as_str()),
                _ => false,
            };
            for (at, _) in text.match_indices(say).filter(|_| !elsewhere) {
                let line = text[..at].lines().count();
                // Fields come first, the message last.
                let found = literals(&text[at + say.len()..]).into_iter().rfind(|(depth, _)| *depth == 1);
                let Some((_, message)) = found else { continue };
                messages.push(Message { place: format!("{name}:{line}"), constants: constants(&message) });
            }
        }
        // Why the node is in the state it is in: logged as it is.
        for function in ["fn why_joining(", "fn why_degraded("] {
            let found = text.split_once(function).and_then(|(_, function)| function.split_once(" {\n"));
            let reasons = found.into_iter().flat_map(|(_, body)| literals(body));
            for (_, reason) in reasons.filter(|(_, reason)| reason.len() >= TELLING) {
                messages.push(Message { place: format!("{name}: {function}"), constants: constants(&reason) });
            }
        }
    }
    assert!(messages.len() > 50, "the source is not being read");
    messages
}

#[test]
fn literals_and_their_constants_are_found() {
    let call = "peer = %f(\"no\"), \"it \\\"is\\\" \\\n     {x:?} long\"); \"another\"";
    assert_eq!(literals(call), [(2, "no".to_owned()), (1, "it \"is\" {x:?} long".to_owned())]);
    assert_eq!(constants("{a}: it {b} long"), [": it ", " long"]);
    assert!(constants("{reason}").is_empty());
}

#[test]
fn every_message_is_explained() {
    // The reasons of states stand in the table of states.
    let page = Page::read(PAGE).flat() + &Page::read("docs/OPERATIONS.md").flat();
    let missing: Vec<String> = messages()
        .iter()
        .filter_map(|message| message.constants.first().map(|beginning| (message, beginning.trim())))
        .filter(|(_, beginning)| !page.contains(beginning))
        .map(|(message, beginning)| format!("{}: {beginning}", message.place))
        .collect();
    assert!(missing.is_empty(), "not in {PAGE}:\n{}", missing.join("\n"));
}

#[test]
fn every_explanation_is_of_a_message() {
    let messages = messages();
    let known: Vec<&str> = messages.iter().flat_map(|message| &message.constants).map(|part| part.trim()).collect();
    let text = Page::read(PAGE).text;
    let rows = text.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let stale: Vec<&str> = rows
        .filter(|row| !known.iter().any(|part| row.contains(part) && part.len() >= TELLING.min(row.len())))
        .collect();
    assert!(stale.is_empty(), "nothing in the source says:\n{}", stale.join("\n"));
}
