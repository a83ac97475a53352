//! `portable_atomic` under Loom.

pub use loom_std::sync::atomic::AtomicU128;
