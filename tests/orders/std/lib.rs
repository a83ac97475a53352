//! The standard library with atomics that Loom sees. Unlike Loom's own they have the usual size, so they can lie in a segment.

pub use std::*;

pub mod model;

pub mod hint {
    pub use std::hint::*;

    pub use crate::model::spin_loop;
}

pub mod sync {
    pub use std::sync::*;

    pub mod atomic {
        use std::cell::UnsafeCell;
        // No segment has an `AtomicBool` or an `AtomicI64`, so Loom need not see them.
        pub use std::sync::atomic::{AtomicBool, AtomicI64, Ordering, compiler_fence};

        pub use crate::model::fence;
        use crate::model::{Place, load, store, update};

        macro_rules! atomics {
            ($($name:ident: $int:ty),*) => {$(
                #[derive(Debug, Default)]
                #[repr(transparent)]
                pub struct $name(UnsafeCell<$int>);

                // SAFETY: the threads of a model take turns on one thread of the system, and no other uses its memory.
                unsafe impl Sync for $name {}

                impl $name {
                    pub const fn new(value: $int) -> Self {
                        Self(UnsafeCell::new(value))
                    }

                    pub const fn is_lock_free() -> bool {
                        true
                    }

                    fn place(&self) -> Place {
                        Place { address: self.0.get().expose_provenance(), len: size_of::<$int>() }
                    }

                    pub fn load(&self, order: Ordering) -> $int {
                        load(self.place(), order) as $int
                    }

                    pub fn store(&self, value: $int, order: Ordering) {
                        store(self.place(), value as u128, order);
                    }

                    pub fn fetch_update(
                        &self,
                        set: Ordering,
                        fetch: Ordering,
                        mut change: impl FnMut($int) -> Option<$int>,
                    ) -> Result<$int, $int> {
                        update(self.place(), set, fetch, &mut |old| change(old as $int).map(|new| new as u128))
                            .map(|old| old as $int)
                            .map_err(|old| old as $int)
                    }

                    pub fn compare_exchange(&self, old: $int, new: $int, set: Ordering, fetch: Ordering) -> Result<$int, $int> {
                        self.fetch_update(set, fetch, |now| (now == old).then_some(new))
                    }

                    pub fn compare_exchange_weak(&self, old: $int, new: $int, set: Ordering, fetch: Ordering) -> Result<$int, $int> {
                        self.compare_exchange(old, new, set, fetch)
                    }

                    atomics!(@changes $int, swap: |_, new| new, fetch_add: <$int>::wrapping_add, fetch_sub: <$int>::wrapping_sub,
                        fetch_and: |old, bits| old & bits, fetch_or: |old, bits| old | bits, fetch_xor: |old, bits| old ^ bits, fetch_max: <$int>::max);
                }
            )*};
            (@changes $int:ty, $($method:ident: $change:expr),*) => {$(
                pub fn $method(&self, operand: $int, order: Ordering) -> $int {
                    let change: fn($int, $int) -> $int = $change;
                    self.fetch_update(order, Ordering::Relaxed, |old| Some(change(old, operand))).unwrap_or_else(|old| old)
                }
            )*};
        }

        atomics!(AtomicU8: u8, AtomicU16: u16, AtomicU32: u32, AtomicU64: u64, AtomicU128: u128);

        /// For the futex calls.
        impl std::ops::Deref for AtomicU32 {
            type Target = std::sync::atomic::AtomicU32;

            fn deref(&self) -> &Self::Target {
                // SAFETY: the word is aligned, and one thread of the system uses it.
                unsafe { Self::Target::from_ptr(self.0.get()) }
            }
        }
    }
}
