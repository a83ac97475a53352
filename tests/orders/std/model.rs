//! Runs two threads on real memory in every order that Loom allows.
//!
//! Each address gets one of Loom's atomics at its first use. That atomic holds an index into the values that the address has
//! had, so it also serves for 16 bytes. The memory itself has the latest value, and is restored after each run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::{self, Relaxed, SeqCst};

use loom::sync::atomic::AtomicUsize;
use loom::sync::{Mutex, MutexGuard};

/// Loom's objects must exist before the threads that share them. A run may use so many addresses, and so many locks.
const WORDS: usize = 1_024;
const LOCKS: usize = 8;

/// How often a run switches away from a thread that could go on.
const PREEMPTIONS: usize = 2;

/// The memory of an atomic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub address: usize,
    pub len: usize,
}

impl Place {
    fn read(self) -> u128 {
        let mut bytes = [0; 16];
        // SAFETY: the place is an atomic, or a pair that holds one, in memory that outlives the model.
        unsafe { bytes.as_mut_ptr().copy_from(std::ptr::with_exposed_provenance(self.address), self.len) };
        u128::from_le_bytes(bytes)
    }

    fn write(self, value: u128) {
        let target = std::ptr::with_exposed_provenance_mut::<u8>(self.address);
        // SAFETY: as above.
        unsafe { target.copy_from(value.to_le_bytes().as_ptr(), self.len) };
    }

    /// The pair that this place is a half of, or else the place itself.
    fn whole(self) -> Self {
        let pair = Self { address: self.address & !15, len: 16 };
        if PAIRS.with_borrow(|pairs| pairs.contains(&pair)) { pair } else { self }
    }
}

/// One of Loom's atomics, and the values that its indexes stand for. The first is the value before the run.
struct Word {
    index: AtomicUsize,
    values: RefCell<Vec<u128>>,
}

impl Word {
    fn index_of(&self, value: u128) -> usize {
        let mut values = self.values.borrow_mut();
        values.iter().position(|known| *known == value).unwrap_or_else(|| {
            values.push(value);
            values.len() - 1
        })
    }
}

struct Lock {
    // It borrows `mutex`, so it is dropped first.
    guard: Cell<Option<MutexGuard<'static, ()>>>,
    mutex: Mutex<()>,
}

struct Run {
    spare_words: Vec<AtomicUsize>,
    words: BTreeMap<Place, Rc<Word>>,
    spare_locks: Vec<Mutex<()>>,
    locks: BTreeMap<usize, Rc<Lock>>,
}

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
    /// The places that were used as 16 bytes, also before the model.
    static PAIRS: RefCell<BTreeSet<Place>> = const { RefCell::new(BTreeSet::new()) };
}

loom::thread_local! {
    /// Whether the thread has made a `SeqCst` write since its last full fence.
    static HAS_WRITTEN: Cell<bool> = Cell::new(false);
}

/// Runs `first` and `second` at once on `shared`, in many orders, and gives each pair of results to `verify`. Panics if one
/// of the three does.
pub fn check<S: Send + Sync + 'static, A: 'static, B: 'static>(
    shared: S,
    first: fn(&S) -> A,
    second: fn(&S) -> B,
    verify: fn(&S, A, B),
) {
    let mut builder = loom::model::Builder::new();
    (builder.preemption_bound, builder.max_branches) = (Some(PREEMPTIONS), 100_000);
    let shared = Arc::new(shared);
    // Loom finds other orders from the one that it begins with, and misses some. So each thread begins once.
    for is_swapped in [false, true] {
        let shared = shared.clone();
        builder.check(move || {
            let (shared, theirs) = (shared.clone(), shared.clone());
            // The store needs more stack than Loom gives its first thread.
            thread(move || {
                begin_run();
                if is_swapped {
                    let (other, result) = (thread(move || first(&theirs)), second(&shared));
                    verify(&shared, other(), result);
                } else {
                    let (other, result) = (thread(move || second(&theirs)), first(&shared));
                    verify(&shared, result, other());
                }
                end_run();
            })();
        });
    }
}

fn begin_run() {
    RUN.set(Some(Run {
        spare_words: (0..WORDS).map(|_| AtomicUsize::new(0)).collect(),
        words: BTreeMap::new(),
        spare_locks: (0..LOCKS).map(|_| Mutex::new(())).collect(),
        locks: BTreeMap::new(),
    }));
}

fn end_run() {
    let run = RUN.take().expect("a run");
    run.words.iter().for_each(|(place, word)| place.write(word.values.borrow()[0]));
}

/// Starts a thread of the model. The result waits for it.
pub fn thread<T: 'static>(work: impl FnOnce() -> T + 'static) -> impl FnOnce() -> T {
    /// Loom wants `Send`, but its threads are one thread of the system.
    struct Local<T>(T);
    // SAFETY: see above.
    unsafe impl<T> Send for Local<T> {}
    let work = Local(work);
    let thread = loom::thread::Builder::new().stack_size(1 << 16).spawn(move || Local({ work }.0()));
    move || thread.expect("a thread").join().expect("no panic").0
}

/// Gives the run to `change`; `None`: there is none, or it has failed and Loom must not be called any more.
fn with_run<T>(change: impl FnOnce(&mut Run) -> T) -> Option<T> {
    RUN.with_borrow_mut(|run| run.as_mut().filter(|_| !std::thread::panicking()).map(change))
}

fn word_of(place: Place) -> Option<(Place, Rc<Word>)> {
    let is_new_pair = place.len == 16 && PAIRS.with_borrow_mut(|pairs| pairs.insert(place));
    let whole = place.whole();
    with_run(|run| {
        assert!(!is_new_pair, "use each entry and each cell once before the model");
        let word = run.words.entry(whole).or_insert_with(|| {
            Rc::new(Word { index: run.spare_words.pop().expect("more WORDS"), values: vec![whole.read()].into() })
        });
        (whole, word.clone())
    })
}

/// Loom takes `SeqCst` accesses for `AcqRel`. This adds what arm64 adds: such a read waits for the thread's earlier such writes.
fn before_read(order: Ordering) {
    if order == SeqCst && HAS_WRITTEN.with(Cell::take) {
        loom::sync::atomic::fence(SeqCst);
    }
}

fn after_write(whole: Place, value: u128, order: Ordering) {
    whole.write(value);
    if order == SeqCst {
        HAS_WRITTEN.with(|has_written| has_written.set(true));
    }
}

/// The position of `place` in the value of `whole`, and its bits there.
fn bits_of(place: Place, whole: Place) -> (usize, u128) {
    let shift = (place.address - whole.address) * 8;
    (shift, u128::MAX >> (128 - place.len * 8) << shift)
}

pub(crate) fn load(place: Place, order: Ordering) -> u128 {
    let Some((whole, word)) = word_of(place) else { return place.read() };
    before_read(order);
    let (index, (shift, bits)) = (word.index.load(order), bits_of(place, whole));
    (word.values.borrow()[index] & bits) >> shift
}

pub(crate) fn store(place: Place, value: u128, order: Ordering) {
    match word_of(place) {
        None => place.write(value),
        Some((whole, word)) if whole == place => {
            word.index.store(word.index_of(value), order);
            after_write(place, value, order);
        }
        Some(_) => _ = update(place, order, Relaxed, &mut |_| Some(value)),
    }
}

pub(crate) fn update(
    place: Place,
    set: Ordering,
    fetch: Ordering,
    change: &mut dyn FnMut(u128) -> Option<u128>,
) -> Result<u128, u128> {
    let Some((whole, word)) = word_of(place) else {
        let old = place.read();
        return change(old).map(|new| place.write(new)).map(|()| old).ok_or(old);
    };
    before_read(set);
    let (shift, bits) = bits_of(place, whole);
    // The memory has the latest value. If another thread comes between, the exchange fails and tells its value.
    let mut index = word.index_of(whole.read());
    loop {
        let old = word.values.borrow()[index];
        let Some(new) = change((old & bits) >> shift).map(|new| old & !bits | new << shift) else {
            // An exchange that cannot succeed reads the latest value, in the order for a failure.
            match word.index.compare_exchange(usize::MAX, 0, set, fetch) {
                Err(latest) if latest != index => index = latest,
                _ => return Err((old & bits) >> shift),
            }
            continue;
        };
        match word.index.compare_exchange(index, word.index_of(new), set, fetch) {
            Ok(_) => {
                after_write(whole, new, set);
                return Ok((old & bits) >> shift);
            }
            Err(latest) => index = latest,
        }
    }
}

/// The fence of the standard library.
pub fn fence(order: Ordering) {
    if with_run(|_| ()).is_some() {
        loom::sync::atomic::fence(order);
    }
}

/// Lets the other thread go on, in a loop that waits for it.
pub fn spin_loop() {
    if with_run(|_| ()).is_some() {
        loom::thread::yield_now();
    }
}

fn lock_at(address: usize) -> Option<Rc<Lock>> {
    with_run(|run| {
        let new = || Rc::new(Lock { guard: Cell::new(None), mutex: run.spare_locks.pop().expect("more LOCKS") });
        run.locks.entry(address).or_insert_with(new).clone()
    })
}

/// Takes the lock at `address`. `false`: no model runs.
pub fn lock(address: usize) -> bool {
    let Some(lock) = lock_at(address) else { return false };
    let guard = lock.mutex.lock().expect("no panic");
    // SAFETY: the guard is kept beside its mutex, which does not move, and is dropped before it.
    lock.guard.set(Some(unsafe { std::mem::transmute::<MutexGuard<'_, ()>, MutexGuard<'static, ()>>(guard) }));
    true
}

/// Releases it. `false`: no model runs.
pub fn unlock(address: usize) -> bool {
    lock_at(address).map(|lock| drop(lock.guard.take())).is_some()
}
