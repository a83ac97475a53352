//! The samples of `ephpm_kv_outcomes_total`.

use crate::named_enum;

named_enum! {
    /// How a call has ended.
    #[allow(missing_docs, reason = "the labels say it")]
    pub enum CallOutcome {
        LockGranted = "lock granted",
        LockTaken = "lock taken",
        LockUndecided = "lock undecided",
        WithinBounds = "incr_within counted",
        OutOfBounds = "incr_within out_of_bounds",
        BoundsUndecided = "incr_within undecided",
        DrainNew = "drain new",
        DrainRepeated = "drain repeated",
        DrainEmpty = "drain empty",
        DrainFailed = "drain failed",
        ConcurrencyAllowed = "concurrency allowed",
        ConcurrencyRefused = "concurrency refused",
        ConcurrencyUndecided = "concurrency undecided",
        StatusCounted = "count_status counted",
        StatusRefunded = "count_status refunded",
        TimeAllowed = "worker_time allowed",
        TimeRefused = "worker_time refused",
        TimeUncharged = "worker_time failed",
        BanAutomatic = "ban automatic",
        BanByHand = "ban by_hand",
        BanRefused = "ban refused",
    }
    /// Its labels `of` and `outcome`, with a space between them.
    pub fn labels;
}
