//! Keeps the plan of each location that this thread has served, so that a request parses and formats no rule.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ptr;
use std::rc::Rc;

use kv_request_limits::plan::Plan;
use kv_request_limits::settings::RequestLimitSettings;

use super::ini;
use crate::bridge::pool_name;

/// Most plans of a thread. A web server can make `EPHPM_RATELIMIT` of a request's own words.
const PLANS_MAX: usize = 256;

/// Do not call Zend while it is borrowed: after a `longjmp` it would stay so.
pub type SharedPlan = Rc<RefCell<Plan>>;

thread_local! {
    static PLANS: RefCell<BTreeMap<Vec<u8>, SharedPlan>> = const { RefCell::new(BTreeMap::new()) };
    /// The settings that they were made of.
    static SETTINGS: Cell<*const RequestLimitSettings> = const { Cell::new(ptr::null()) };
}

/// The name of the rules of a pool of php-fpm, or of another server if `pool` is empty.
pub fn name_of_pool(pool: &str) -> String {
    let letters = pool.chars().take(64).map(|c| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' });
    if pool.is_empty() { "pool".into() } else { "pool.".chars().chain(letters).collect() }
}

/// The plan for this value of `EPHPM_RATELIMIT`.
pub fn at(location: &[u8]) -> SharedPlan {
    let settings = ini::request_limits();
    PLANS.with_borrow_mut(|plans| {
        if !ptr::eq(SETTINGS.replace(settings), settings) || plans.len() > PLANS_MAX {
            plans.clear();
        }
        plans.get(location).cloned().unwrap_or_else(|| {
            let plan = settings.plan(&name_of_pool(&pool_name()), &String::from_utf8_lossy(location));
            plans.entry(location.into()).or_insert(Rc::new(plan.into())).clone()
        })
    })
}
