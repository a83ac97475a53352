//! Calls to other hosts that threads of this host make at the same moment. Each leaves its request in a *cell*; one of them, the
//! *combiner*, takes all that wait for the same owner along with its own and hands out the answers (flat combining: Hendler,
//! Incze, Shavit and Tzafrir, SPAA 2010).
//!
//! Any thread may be killed or paused at any point. A cell's state says which thread acts next, and changes atomically.
//! It holds the call's number, so a late write for an earlier call changes nothing. A request gets its id before it is
//! sent, so a caller that times out can have it resolved.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use portable_atomic::AtomicU128;
use rustix::thread::futex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::mutex::{Guard, RobustMutex};
use super::words::ones_of;

/// Threads that can call at once.
pub const CELLS: usize = 64;

/// Longest request in bytes.
pub const REQUEST_MAX: usize = 384;

/// Longest response in bytes.
pub const RESPONSE_MAX: usize = 1_024;

/// How long spinning is suspended among CPU-bound processes, in milliseconds. It doubles from the first to the second.
const NO_SPIN_MS: (u64, u64) = (16, 1_000);

/// The bits of a cell's state below the call's number.
const PHASE: u32 = 0b111;
/// Free, or being written.
const FREE: u32 = 0;
const WAITING: u32 = 1;
const TAKEN: u32 = 2;
const SENT: u32 = 3;
const ANSWERED: u32 = 4;
const LOST: u32 = 5;
/// The caller sleeps and must be woken.
const SLEEPS: u32 = 0b1000;
const NUMBER: u32 = 0b1_0000;

/// The state of a cell. It says which thread acts next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellState {
    /// No combiner has seen it, or its caller has given it up.
    Waiting,
    /// A combiner has it and has not sent it.
    Taken,
    /// It may have been sent, under the name that [`CellGuard::name`] has.
    Sent,
    /// The response is there.
    Answered,
    /// It was sent, and the combiner has given up waiting.
    Lost,
}

impl CellState {
    fn of(state: u32) -> Self {
        match state & PHASE {
            TAKEN => Self::Taken,
            SENT => Self::Sent,
            ANSWERED => Self::Answered,
            LOST => Self::Lost,
            _ => Self::Waiting,
        }
    }
}

fn has_ended(state: u32) -> bool {
    matches!(state & PHASE, ANSWERED | LOST)
}

/// The bytes of one numbered call. A late write for an earlier call fails validation.
#[repr(C)]
struct Message<const WORDS: usize> {
    len: AtomicU32,
    sum: AtomicU64,
    words: [AtomicU64; WORDS],
}

impl<const WORDS: usize> Message<WORDS> {
    fn set(&self, number: u32, bytes: &[u8]) {
        debug_assert!(bytes.len() <= WORDS * 8);
        self.len.store(bytes.len() as u32, Ordering::Relaxed);
        self.sum.store(xxh3_64_with_seed(bytes, number.into()), Ordering::Relaxed);
        for (word, bytes) in self.words.iter().zip(bytes.chunks(8)) {
            let mut padded = [0; 8];
            padded[..bytes.len()].copy_from_slice(bytes);
            word.store(u64::from_le_bytes(padded), Ordering::Relaxed);
        }
    }

    fn get(&self, number: u32) -> Option<Vec<u8>> {
        let len = (self.len.load(Ordering::Relaxed) as usize).min(WORDS * 8);
        let mut bytes = Vec::with_capacity(len.next_multiple_of(8));
        for word in &self.words[..len.div_ceil(8)] {
            bytes.extend_from_slice(&word.load(Ordering::Relaxed).to_le_bytes());
        }
        bytes.truncate(len);
        (xxh3_64_with_seed(&bytes, number.into()) == self.sum.load(Ordering::Relaxed)).then_some(bytes)
    }
}

#[repr(C, align(64))]
struct CallCell {
    state: AtomicU32,
    /// Segment of the host that is to be asked.
    owner: AtomicU64,
    /// After this the caller does not wait any more: coarse monotonic milliseconds.
    until_ms: AtomicU64,
    request: Message<{ REQUEST_MAX / 8 }>,
    /// Stream and id of the last request that was, or may have been, on its way.
    name: AtomicU128,
    response: Message<{ RESPONSE_MAX / 8 }>,
}

/// The cells. Zero is an empty area, but for its locks.
#[repr(C)]
pub struct Calls {
    /// Cells with a request that no combiner has taken: a hint.
    waiting: AtomicU64,
    /// Cells whose lock is held: a hint, too.
    asking: AtomicU64,
    /// The end and the length of the suspension of spinning, in coarse monotonic milliseconds.
    no_spin_until_ms: AtomicU64,
    no_spin_for_ms: AtomicU64,
    /// A thread's, while it asks.
    locks: [RobustMutex; CELLS],
    cells: [CallCell; CELLS],
}

/// Names a call that a combiner has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    cell: usize,
    number: u32,
}

/// A thread's cell, while it asks.
pub struct CellGuard<'a> {
    calls: &'a Calls,
    index: usize,
    cell: &'a CallCell,
    _lock: Guard<'a>,
}

impl Calls {
    /// Initialises the locks where they lie.
    ///
    /// # Safety
    /// As for [`RobustMutex::init`].
    pub unsafe fn init(&self) -> std::io::Result<()> {
        // SAFETY: the caller's word.
        self.locks.iter().try_for_each(|lock| unsafe { lock.init() })
    }

    /// A free cell, looked for from `near` on; `None`: all are in use.
    pub fn enter(&self, near: usize) -> Option<CellGuard<'_>> {
        (0..CELLS).find_map(|step| self.enter_at(near.wrapping_add(step) % CELLS))
    }

    fn enter_at(&self, index: usize) -> Option<CellGuard<'_>> {
        let (lock, _) = self.locks[index].try_lock()?;
        self.asking.fetch_or(1 << index, Ordering::Relaxed);
        Some(CellGuard { calls: self, index, cell: &self.cells[index], _lock: lock })
    }

    /// Threads that are asking at this moment, about.
    pub fn asking(&self) -> u32 {
        self.asking.load(Ordering::Relaxed).count_ones()
    }

    /// Whether a crowd of callers may spin at `now_ms`.
    pub fn may_spin(&self, now_ms: u64) -> bool {
        self.no_spin_until_ms.load(Ordering::Relaxed) <= now_ms
    }

    /// A yield took long, so other processes are CPU-bound. All callers then sleep for a while, because the scheduler
    /// runs spinning threads after woken ones.
    pub fn suspend_spinning(&self, now_ms: u64) {
        let until_ms = self.no_spin_until_ms.load(Ordering::Relaxed);
        if until_ms <= now_ms {
            let last_ms = self.no_spin_for_ms.load(Ordering::Relaxed);
            let again = now_ms - until_ms <= 2 * last_ms;
            let for_ms = if again { 2 * last_ms } else { 0 }.clamp(NO_SPIN_MS.0, NO_SPIN_MS.1);
            self.no_spin_for_ms.store(for_ms, Ordering::Relaxed);
            self.no_spin_until_ms.store(now_ms + for_ms, Ordering::Relaxed);
        }
    }

    /// The approximate number of requests that no combiner has taken.
    pub fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed).count_ones()
    }

    /// Gives a taken call its name; `false`: its caller has given it up, and it must not be sent.
    pub fn name(&self, ticket: Ticket, stream: u64, id: u64) -> bool {
        let cell = &self.cells[ticket.cell];
        loop {
            // Ids are unique, so a thread that is paused here cannot replace the id of a later call.
            let before = cell.name.load(Ordering::Acquire);
            if cell.state.load(Ordering::Acquire) & !SLEEPS != ticket.number | TAKEN {
                return false;
            }
            let name = u128::from(stream) << 64 | u128::from(id);
            if cell.name.compare_exchange(before, name, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
                return self.step(ticket, TAKEN, SENT).is_some();
            }
        }
    }

    /// Gives the response to a call that was sent; `false`: its caller has given it up.
    pub fn answer(&self, ticket: Ticket, response: &[u8]) -> bool {
        let cell = &self.cells[ticket.cell];
        let is_waiting = cell.state.load(Ordering::Acquire) & !SLEEPS == ticket.number | SENT;
        if is_waiting {
            cell.response.set(ticket.number, response);
        }
        is_waiting && self.end(ticket, ANSWERED)
    }

    /// Says that a call was sent and no answer will come.
    pub fn lose(&self, ticket: Ticket) {
        self.end(ticket, LOST);
    }

    fn end(&self, ticket: Ticket, phase: u32) -> bool {
        let before = self.step(ticket, SENT, phase);
        if before.is_some_and(|before| before & SLEEPS != 0) {
            let _ = futex::wake(&self.cells[ticket.cell].state, futex::Flags::empty(), 1);
        }
        before.is_some()
    }

    /// Takes a call from one phase to another; the state before, if it was in that phase.
    fn step(&self, ticket: Ticket, from: u32, to: u32) -> Option<u32> {
        let update = |state: u32| (state & !SLEEPS == ticket.number | from).then_some(state ^ from ^ to);
        self.cells[ticket.cell].state.fetch_update(Ordering::AcqRel, Ordering::Relaxed, update).ok()
    }

    /// Forgets threads that have died over a call.
    pub fn forget_dead(&self) {
        for index in ones_of(self.asking.load(Ordering::Relaxed)) {
            // Entering and leaving is all that is missing.
            drop(self.enter_at(index));
        }
    }
}

impl CellGuard<'_> {
    /// The cell, to look for one near it the next time.
    pub fn cell(&self) -> usize {
        self.index
    }

    fn number(&self) -> u32 {
        self.cell.state.load(Ordering::Relaxed) & !(PHASE | SLEEPS)
    }

    /// Notes that this thread asks the host of segment `owner`. Returns how many threads do, as an estimate.
    pub fn join_callers_of(&self, owner: u64) -> usize {
        self.begin(owner);
        let asking = self.calls.asking.load(Ordering::Relaxed);
        ones_of(asking).filter(|index| self.calls.cells[*index].owner.load(Ordering::Relaxed) == owner).count()
    }

    /// Begins a call to the host of segment `owner`, and returns its number.
    fn begin(&self, owner: u64) -> u32 {
        let number = self.number().wrapping_add(NUMBER);
        // Invalidate the cell's previous call. A combiner that sees the new owner or time must fail to take that one.
        self.cell.state.store(number | FREE, Ordering::Release);
        self.cell.owner.store(owner, Ordering::Release);
        number
    }

    /// Leaves a request of at most [`REQUEST_MAX`] bytes for the host of segment `owner`. After `until_ms` (coarse
    /// monotonic milliseconds) no combiner will take it.
    pub fn ask(&self, owner: u64, until_ms: u64, request: &[u8]) {
        let number = self.begin(owner);
        self.cell.until_ms.store(until_ms, Ordering::Release);
        self.cell.request.set(number, request);
        self.cell.state.store(number | WAITING, Ordering::Release);
        self.calls.waiting.fetch_or(1 << self.index, Ordering::Relaxed);
    }

    /// Takes all requests for `owner` that wait, this thread's among them unless another combiner has it.
    /// Returns the milliseconds for which all their callers wait.
    pub fn take(&self, owner: u64, now_ms: u64, mut take: impl FnMut(Ticket, &[u8])) -> u64 {
        let mut least_ms = u64::MAX;
        // Its own hint may have been taken for that of a call before it.
        for index in ones_of(self.calls.waiting.load(Ordering::Relaxed) | 1 << self.index) {
            let cell = &self.calls.cells[index];
            let state = cell.state.load(Ordering::Acquire);
            if state & PHASE != WAITING || cell.owner.load(Ordering::Acquire) != owner {
                continue;
            }
            // The caller was killed or paused, and a later call may have changed its key.
            let until_ms = cell.until_ms.load(Ordering::Acquire);
            let late = until_ms < now_ms;
            let next = state ^ WAITING ^ if late { FREE } else { TAKEN };
            if cell.state.compare_exchange(state, next, Ordering::AcqRel, Ordering::Relaxed).is_err() {
                continue;
            }
            self.calls.waiting.fetch_and(!(1 << index), Ordering::Relaxed);
            let number = state & !(PHASE | SLEEPS);
            if !late && let Some(request) = cell.request.get(number) {
                least_ms = least_ms.min(until_ms - now_ms);
                take(Ticket { cell: index, number }, &request);
            }
        }
        least_ms
    }

    /// How far the call is.
    pub fn progress(&self) -> CellState {
        CellState::of(self.cell.state.load(Ordering::Acquire))
    }

    /// Sleeps until the call has ended, or something else, or `most` is over.
    pub fn sleep(&self, most: Duration) {
        let state = self.cell.state.fetch_or(SLEEPS, Ordering::AcqRel) | SLEEPS;
        if !has_ended(state) {
            let _ = futex::wait(&self.cell.state, futex::Flags::empty(), state, most.try_into().ok().as_ref());
        }
    }

    /// Gives the call up unless it has ended, and returns its last state. An unsent request will not be sent.
    pub fn give_up(&self) -> CellState {
        let update = |state| (!has_ended(state)).then_some(state & !PHASE);
        self.calls.waiting.fetch_and(!(1 << self.index), Ordering::Relaxed);
        match self.cell.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, update) {
            Ok(state) | Err(state) => CellState::of(state),
        }
    }

    /// Stream and id of the request, once it may have been sent.
    pub fn name(&self) -> (u64, u64) {
        let name = self.cell.name.load(Ordering::Acquire);
        ((name >> 64) as u64, name as u64)
    }

    /// The response, once it is there.
    pub fn response(&self) -> Option<Vec<u8>> {
        self.cell.response.get(self.number())
    }
}

impl Drop for CellGuard<'_> {
    fn drop(&mut self) {
        self.calls.asking.fetch_and(!(1 << self.index), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: u64 = 7;

    fn calls() -> Box<Calls> {
        // SAFETY: atomics and pthread mutexes may be all-zero, and no thread uses the locks before `init`.
        let calls: Box<Calls> = unsafe { Box::new_zeroed().assume_init() };
        // SAFETY: the box does not move and is not shared.
        unsafe { calls.init() }.unwrap();
        calls
    }

    /// Takes the requests for `OWNER` at time 0.
    fn taken(caller: &CellGuard<'_>) -> Vec<(Ticket, Vec<u8>)> {
        let mut all = Vec::new();
        caller.take(OWNER, 0, |ticket, request| all.push((ticket, request.to_vec())));
        all
    }

    #[test]
    fn only_the_callers_of_one_owner_are_a_crowd() {
        let calls = calls();
        let callers = [0, 1, 2, 3].map(|near| calls.enter(near).unwrap());
        let crowds =
            callers.iter().zip([OWNER, OWNER + 1, OWNER, OWNER]).map(|(it, owner)| it.join_callers_of(owner) >= 3);
        assert_eq!(crowds.collect::<Vec<_>>(), [false, false, false, true]);
    }

    #[test]
    fn one_takes_all_that_wait_for_an_owner_and_hands_out_the_answers() {
        let calls = calls();
        let (first, second, other) =
            (calls.enter(70).unwrap(), calls.enter(usize::MAX).unwrap(), calls.enter(6).unwrap());
        assert_eq!((first.cell(), second.cell(), other.cell(), calls.asking()), (6, 63, 7, 3));
        first.ask(OWNER, 0, b"one");
        second.ask(OWNER, 0, &[9; REQUEST_MAX]);
        other.ask(OWNER + 1, 0, b"elsewhere");
        let asked = taken(&second);
        assert_eq!([&asked[0].1[..], &asked[1].1], [b"one", &[9; REQUEST_MAX][..]]);
        assert!(taken(&first).is_empty() && calls.waiting() == 1);
        assert_eq!(first.progress(), CellState::Taken);
        assert!(!calls.answer(asked[0].0, b"not sent yet"));
        assert!(calls.name(asked[0].0, u64::MAX, 12) && calls.name(asked[1].0, u64::MAX, 13));
        assert_eq!((first.progress(), first.name()), (CellState::Sent, (u64::MAX, 12)));
        assert!(calls.answer(asked[0].0, &[7; RESPONSE_MAX]));
        calls.lose(asked[1].0);
        assert_eq!((first.progress(), first.response()), (CellState::Answered, Some(vec![7; RESPONSE_MAX])));
        assert_eq!((second.give_up(), second.name()), (CellState::Lost, (u64::MAX, 13)));
        assert_eq!(other.progress(), CellState::Waiting);
    }

    #[test]
    fn what_was_given_up_is_not_sent_and_a_late_answer_reaches_nobody() {
        let calls = calls();
        let caller = calls.enter(0).unwrap();
        caller.ask(OWNER, 0, b"given up at once");
        assert_eq!(caller.give_up(), CellState::Waiting);
        assert!(taken(&caller).is_empty());
        caller.ask(OWNER, 0, b"given up before it is sent");
        let late = taken(&caller)[0].0;
        assert_eq!(caller.give_up(), CellState::Taken);
        assert!(!calls.name(late, 1, 1));
        caller.ask(OWNER, 0, b"given up on its way");
        let late = taken(&caller)[0].0;
        assert!(calls.name(late, 1, 2));
        assert_eq!((caller.give_up(), caller.name()), (CellState::Sent, (1, 2)));
        assert!(!calls.answer(late, b"too late"));
        caller.ask(OWNER, 0, b"new");
        assert!(!calls.answer(late, b"too late"));
        let ticket = taken(&caller)[0].0;
        assert!(!calls.name(late, 1, 2) && calls.name(ticket, 1, 3));
        // A paused combiner writes its reply to an earlier call.
        calls.cells[0].response.set(late.number, b"too late");
        assert_eq!((caller.response(), caller.name()), (None, (1, 3)));
        assert!(calls.answer(ticket, b"to this one"));
        assert_eq!(caller.response(), Some(b"to this one".to_vec()));
    }

    #[test]
    fn what_a_killed_caller_has_left_is_taken_in_time_or_never() {
        let calls = calls();
        std::thread::scope(|scope| {
            // The threads end without leaving.
            let threads = [(1, 5), (2, 6)].map(|(cell, until_ms)| {
                let calls = &calls;
                scope.spawn(move || {
                    let caller = calls.enter(cell).unwrap();
                    caller.ask(OWNER, until_ms, &[cell as u8]);
                    std::mem::forget(caller);
                })
            });
            // The scope waits for the closures, not for the threads to exit.
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        });
        assert_eq!((calls.asking(), calls.waiting()), (2, 2));
        calls.forget_dead();
        let caller = calls.enter(3).unwrap();
        assert_eq!(calls.asking(), 1);
        let mut all = Vec::new();
        caller.take(OWNER, 6, |_, request| all.push(request.to_vec()));
        assert_eq!((all, calls.waiting()), (vec![vec![2]], 0));
        let all: Vec<CellGuard<'_>> = std::iter::from_fn(|| calls.enter(3)).collect();
        assert_eq!((all.len(), calls.asking()), (CELLS - 1, CELLS as u32));
    }

    #[test]
    fn each_of_many_gets_his_own_answer() {
        let calls = calls();
        std::thread::scope(|scope| {
            for thread in 0..6_u64 {
                let calls = &calls;
                scope.spawn(move || {
                    for call in 0..2_000 {
                        let (caller, request) = (calls.enter(thread as usize).unwrap(), thread << 32 | call);
                        caller.ask(OWNER, 0, &request.to_le_bytes());
                        std::thread::yield_now();
                        let asked = taken(&caller);
                        asked.iter().for_each(|(ticket, _)| assert!(calls.name(*ticket, thread, call)));
                        for (ticket, request) in asked {
                            let request = u64::from_le_bytes(request.try_into().unwrap());
                            assert!(calls.answer(ticket, &(!request).to_le_bytes()));
                        }
                        while caller.progress() != CellState::Answered {
                            caller.sleep(Duration::from_secs(1));
                        }
                        assert_eq!(caller.response(), Some((!request).to_le_bytes().to_vec()));
                    }
                });
            }
        });
    }
}
