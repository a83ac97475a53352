//! Holds `README.md` and `docs/` to the code: what they show is run, what they name exists, and what the module says is explained.
//!
//! They need `php` and the module built for tests: `make test-module`.

mod changelog;
mod design;
mod functions;
mod links;
mod messages;
mod pages;
mod settings;
mod snippets;
mod upgrading;
