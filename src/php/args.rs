//! Parses arguments by PHP's rules for weak and strict typing.
//!
//! Arguments that have exactly the declared type are read in place. All others go through `zend_parse_parameters`,
//! which converts or throws as it does for PHP's own functions.

use std::ffi::{CStr, c_int};
use std::ptr;

use ext_php_rs::ffi::{HashTable, IS_ARRAY, IS_DOUBLE, IS_LONG, IS_STRING, zend_string};
use ext_php_rs::types::Zval;
use ext_php_rs::zend::ExecuteData;
use kv_store::kind::Kind;
use kv_store::ratelimit::{LIMIT_MAX, Policy, Rule};
use kv_store::record::{KEY_LEN_MAX, Key};

use super::ffi;
use super::ffi::bytes_of;
use super::ttl::{self, ArgError, Number};

/// A PHP exception is pending, so the handler must return to PHP.
pub struct Thrown;

/// The result of parsing arguments.
pub type Parsed<T> = Result<T, Thrown>;

/// The arguments of the running call.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    first: *mut Zval,
    count: usize,
    call: std::marker::PhantomData<&'a ExecuteData>,
}

/// The arguments that [`Args::by_spec`] has parsed. Indexes begin with 0. An argument that is omitted, null or of another
/// type is `None`.
pub struct Given<'a> {
    args: Args<'a>,
    /// What the parser has written for each. It converts strings and numbers in their frame, but not these.
    ints: [ffi::Long; ARGUMENTS_MAX],
}

const ARGUMENTS_MAX: usize = 5;

impl<'a> Given<'a> {
    /// The first argument as a key.
    pub fn key(&self) -> Parsed<&'a [u8]> {
        check_key(self.text(0).unwrap_or_default())
    }

    /// The argument of an `S`.
    pub fn text(&self, index: usize) -> Option<&'a [u8]> {
        self.args.bytes(index)
    }

    /// The argument of a required `S`, within the limit of a value.
    pub fn value(&self, index: usize) -> Parsed<&'a [u8]> {
        let value = self.text(index).unwrap_or_default();
        check_value(index as u32 + 1, value).map(|()| value)
    }

    /// The argument of an `l`.
    pub fn int(&self, index: usize) -> Option<i64> {
        (index < self.args.count).then_some(self.ints[index])
    }

    /// The argument of a `b`.
    pub fn flag(&self, index: usize) -> bool {
        self.ints[index] != 0
    }

    /// The argument of an `n`.
    pub fn number(&self, index: usize) -> Option<Number> {
        self.args.number(index)
    }

    /// The seconds of an `n` in milliseconds, 0 as `None`.
    pub fn milliseconds(&self, index: usize) -> Parsed<Option<u64>> {
        ttl::milliseconds_or_none(self.number(index).unwrap_or(Number::Int(0)))
            .map_err(|wrong| value_error(index as u32 + 1, wrong))
    }

    /// The argument of a required `h`.
    pub fn table(&self, index: usize) -> *mut HashTable {
        // SAFETY: the value is an array.
        unsafe { self.args.exact(index, IS_ARRAY).expect("a parsed array").value.arr }
    }
}

/// zvals that a call's frame takes before its arguments (`ZEND_CALL_FRAME_SLOT`).
const FRAME_SLOTS: usize = size_of::<ExecuteData>().div_ceil(size_of::<Zval>());

impl<'a> Args<'a> {
    /// The arguments of the call that `frame` belongs to.
    pub fn of(frame: &'a mut ExecuteData) -> Self {
        // SAFETY: all members of the union are the same 32 bits.
        let count = unsafe { frame.This.u2.num_args } as usize;
        // SAFETY: the engine puts the arguments right behind the frame, in whole zvals.
        let first = unsafe { ptr::from_mut(frame).cast::<Zval>().add(FRAME_SLOTS) };
        Self { first, count, call: std::marker::PhantomData }
    }

    /// The argument at `index` if it was given and is exactly of `kind`.
    #[inline]
    fn exact(&self, index: usize, kind: u32) -> Option<&'a Zval> {
        if index >= self.count {
            return None;
        }
        // SAFETY: `index` is below the number of arguments, and the frame outlives the call.
        let value = unsafe { &*self.first.add(index) };
        // SAFETY: all members of the union are views of the same type word.
        let found = unsafe { value.u1.v.type_ };
        (u32::from(found) == kind).then_some(value)
    }

    #[inline]
    fn bytes(&self, index: usize) -> Option<&'a [u8]> {
        // SAFETY: the value is a string, so its pointer is one, kept alive by the frame.
        self.exact(index, IS_STRING).map(|value| unsafe { bytes_of(value.value.str_) })
    }

    /// The argument at `index`, if it is an int before any conversion.
    #[inline]
    pub fn int(&self, index: usize) -> Option<i64> {
        // SAFETY: the value is an int.
        self.exact(index, IS_LONG).map(|value| unsafe { value.value.lval })
    }

    #[inline]
    fn number(&self, index: usize) -> Option<Number> {
        // SAFETY: the value is a float.
        let float = || self.exact(index, IS_DOUBLE).map(|value| unsafe { value.value.dval });
        self.int(index).map(Number::Int).or_else(|| float().map(Number::Float))
    }

    /// Parses a function whose last parameter, at `index`, is `?string $kind = null`. `parse` gets the arguments before it.
    #[inline(always)]
    pub fn with_kind<T>(&self, index: usize, parse: impl FnOnce(&Self) -> Parsed<T>) -> Parsed<(T, Option<Kind>)> {
        if self.count <= index {
            return Ok((parse(self)?, None));
        }
        if self.count > index + 1 {
            // This throws the error for too many arguments.
            self.kind(index)?;
        }
        Ok((parse(&Self { count: index, ..*self })?, self.kind(index)?))
    }

    /// Like [`Self::with_kind`], after two required parameters. The error for too few arguments says "at least".
    #[inline(always)]
    pub fn two_with_kind<T>(&self, parse: impl FnOnce(&Self) -> Parsed<T>) -> Parsed<(T, Option<Kind>)> {
        if self.count < 2 {
            self.kind(2)?;
        }
        self.with_kind(2, parse)
    }

    #[cold]
    fn kind(&self, index: usize) -> Parsed<Option<Kind>> {
        let name = match self.bytes(index) {
            Some(name) if self.count == index + 1 => name,
            _ => {
                let spec = [c"zz|S!", c"zzz|S!", c"zzzz|S!", c"zzzzz|S!"][index - 2];
                let (mut skipped, mut name) = (ptr::null_mut::<Zval>(), ptr::null_mut::<zend_string>());
                let mut targets = [(&raw mut skipped).cast::<std::ffi::c_void>(); 6];
                targets[index] = (&raw mut name).cast();
                let [a, b, c, d, e, f] = targets;
                // SAFETY: "z" takes the address of a zval pointer, "S!" that of a string pointer (NULL for null).
                self.done(unsafe { ffi::zend_parse_parameters(self.given(), spec.as_ptr(), a, b, c, d, e, f) })?;
                if name.is_null() {
                    return Ok(None);
                }
                // SAFETY: parsed, hence a string that the frame keeps alive.
                unsafe { bytes_of(name) }
            }
        };
        let wrong = ArgError(c"must be \"cache\", \"keep\", \"limit\", \"lock\", \"marker\" or null");
        Kind::asked_as(name).map(Some).ok_or_else(|| value_error(index as u32 + 1, wrong))
    }

    /// No arguments.
    pub fn none(&self) -> Parsed<()> {
        if self.count == 0 {
            return Ok(());
        }
        // SAFETY: called from within a function call, as it must be.
        unsafe { ffi::zend_wrong_parameters_none_error() };
        Err(Thrown)
    }

    /// `string $key`
    #[inline]
    pub fn key(&self) -> Parsed<&'a [u8]> {
        let key = match self.bytes(0) {
            Some(key) if self.count == 1 => key,
            _ => {
                let mut key = ptr::null_mut::<zend_string>();
                // SAFETY: "S" takes the address of a string pointer.
                self.done(unsafe { ffi::zend_parse_parameters(self.given(), c"S".as_ptr(), &raw mut key) })?;
                // SAFETY: parsed, hence a string that the frame keeps alive.
                unsafe { bytes_of(key) }
            }
        };
        check_key(key)
    }

    /// `string $key, int $by = 1`
    #[inline]
    pub fn key_and_optional_int(&self) -> Parsed<(&'a [u8], i64)> {
        let (key, int) = match (self.count, self.bytes(0), self.int(1)) {
            (1, Some(key), None) => (key, 1),
            (2, Some(key), Some(int)) => (key, int),
            _ => self.key_and_int_slow(c"S|l")?,
        };
        Ok((check_key(key)?, int))
    }

    /// `string $key, int $by`
    #[inline]
    pub fn key_and_int(&self) -> Parsed<(&'a [u8], i64)> {
        let (key, int) = match (self.count, self.bytes(0), self.int(1)) {
            (2, Some(key), Some(int)) => (key, int),
            _ => self.key_and_int_slow(c"Sl")?,
        };
        Ok((check_key(key)?, int))
    }

    #[cold]
    fn key_and_int_slow(&self, spec: &CStr) -> Parsed<(&'a [u8], i64)> {
        let mut key = ptr::null_mut::<zend_string>();
        let mut int: ffi::Long = 1;
        // SAFETY: "S" takes the address of a string pointer, "l" that of an integer.
        self.done(unsafe { ffi::zend_parse_parameters(self.given(), spec.as_ptr(), &raw mut key, &raw mut int) })?;
        // SAFETY: parsed, hence a string that the frame keeps alive.
        Ok((unsafe { bytes_of(key) }, int))
    }

    /// `string $key, int $by, int|float $ttl`, the TTL positive, in milliseconds.
    #[inline]
    pub fn key_int_and_ttl(&self) -> Parsed<(&'a [u8], i64, u64)> {
        let (key, int, ttl) = match (self.count, self.bytes(0), self.int(1), self.number(2)) {
            (3, Some(key), Some(int), Some(ttl)) => (key, int, ttl),
            // With the optional part, the error for too few arguments says "at least".
            _ => self.key_int_and_ttl_slow(c"Sln|z")?,
        };
        let key = check_key(key)?;
        Ok((key, int, ttl::milliseconds_positive(ttl).map_err(|wrong| value_error(3, wrong))?))
    }

    /// `string $key, int $by = 1, int|float $ttl = 0`, the TTL in milliseconds, 0 as `None`.
    #[inline]
    pub fn key_optional_int_and_ttl(&self) -> Parsed<(&'a [u8], i64, Option<u64>)> {
        let (key, int, ttl) = match (self.count, self.bytes(0), self.int(1), self.number(2)) {
            (1, Some(key), ..) => return Ok((check_key(key)?, 1, None)),
            (2, Some(key), Some(int), _) => return Ok((check_key(key)?, int, None)),
            (3, Some(key), Some(int), Some(ttl)) => (key, int, ttl),
            _ => self.key_int_and_ttl_slow(c"S|ln")?,
        };
        let key = check_key(key)?;
        Ok((key, int, ttl::milliseconds_or_none(ttl).map_err(|wrong| value_error(3, wrong))?))
    }

    #[cold]
    fn key_int_and_ttl_slow(&self, spec: &CStr) -> Parsed<(&'a [u8], i64, Number)> {
        let mut key = ptr::null_mut::<zend_string>();
        let mut int: ffi::Long = 1;
        let mut ttl = ptr::null_mut::<Zval>();
        // SAFETY: "S" takes the address of a string pointer, "l" of an integer, "n" of a zval pointer.
        self.done(unsafe {
            ffi::zend_parse_parameters(self.given(), spec.as_ptr(), &raw mut key, &raw mut int, &raw mut ttl)
        })?;
        // SAFETY: parsed, hence a string and a number (or none given) that the frame keeps alive.
        Ok(unsafe { (bytes_of(key), int, if ttl.is_null() { Number::Int(0) } else { number_of(ttl) }) })
    }

    /// `string $key, int|float $ttl`, the TTL in milliseconds, 0 as `None`.
    pub fn key_and_ttl(&self) -> Parsed<(&'a [u8], Option<u64>)> {
        let (key, ttl) = match (self.count, self.bytes(0), self.number(1)) {
            (2, Some(key), Some(ttl)) => (key, ttl),
            _ => {
                let mut key = ptr::null_mut::<zend_string>();
                let mut ttl = ptr::null_mut::<Zval>();
                // SAFETY: "S" takes the address of a string pointer, "n" of a zval pointer.
                self.done(unsafe {
                    ffi::zend_parse_parameters(self.given(), c"Sn".as_ptr(), &raw mut key, &raw mut ttl)
                })?;
                // SAFETY: parsed, hence a string and a number that the frame keeps alive.
                unsafe { (bytes_of(key), number_of(ttl)) }
            }
        };
        let key = check_key(key)?;
        Ok((key, ttl::milliseconds_or_none(ttl).map_err(|wrong| value_error(2, wrong))?))
    }

    /// `string $key, string $value, int|float $ttl = 0`, the value within its limit, the TTL in milliseconds, 0 as
    /// `None`.
    #[inline]
    pub fn key_value_and_ttl(&self) -> Parsed<(&'a [u8], &'a [u8], Option<u64>)> {
        let (key, value, ttl) = match (self.count, self.bytes(0), self.bytes(1), self.number(2)) {
            (2, Some(key), Some(value), None) => (key, value, Number::Int(0)),
            (3, Some(key), Some(value), Some(ttl)) => (key, value, ttl),
            _ => {
                let mut key = ptr::null_mut::<zend_string>();
                let mut value = ptr::null_mut::<zend_string>();
                let mut ttl = ptr::null_mut::<Zval>();
                // SAFETY: "S" takes the address of a string pointer, "n" of a zval pointer.
                self.done(unsafe {
                    let spec = c"SS|n".as_ptr();
                    ffi::zend_parse_parameters(self.given(), spec, &raw mut key, &raw mut value, &raw mut ttl)
                })?;
                // SAFETY: parsed, hence strings and a number (or none given) that the frame keeps alive.
                unsafe { (bytes_of(key), bytes_of(value), if ttl.is_null() { Number::Int(0) } else { number_of(ttl) }) }
            }
        };
        let key = check_key(key)?;
        check_value(2, value)?;
        Ok((key, value, ttl::milliseconds_or_none(ttl).map_err(|wrong| value_error(3, wrong))?))
    }

    /// `string $key, string $value`, the value within its limit.
    pub fn key_and_value(&self) -> Parsed<(&'a [u8], &'a [u8])> {
        let (key, value) = match (self.count, self.bytes(0), self.bytes(1)) {
            (2, Some(key), Some(value)) => (key, value),
            _ => {
                let mut key = ptr::null_mut::<zend_string>();
                let mut value = ptr::null_mut::<zend_string>();
                // SAFETY: "S" takes the address of a string pointer.
                self.done(unsafe {
                    ffi::zend_parse_parameters(self.given(), c"SS".as_ptr(), &raw mut key, &raw mut value)
                })?;
                // SAFETY: parsed, hence strings that the frame keeps alive.
                unsafe { (bytes_of(key), bytes_of(value)) }
            }
        };
        let key = check_key(key)?;
        check_value(2, value)?;
        Ok((key, value))
    }

    /// `string $key, ?string $expected, ?string $new, int|float $ttl = 0`, the values within their limit, the TTL in
    /// milliseconds, 0 as `None`.
    #[allow(clippy::type_complexity, reason = "four arguments are four things")]
    pub fn key_two_values_and_ttl(&self) -> Parsed<(&'a [u8], Option<&'a [u8]>, Option<&'a [u8]>, Option<u64>)> {
        let mut key = ptr::null_mut::<zend_string>();
        let mut expected = ptr::null_mut::<zend_string>();
        let mut new = ptr::null_mut::<zend_string>();
        let mut ttl = ptr::null_mut::<Zval>();
        // SAFETY: "S" takes the address of a string pointer, "S!" too (NULL for null), "n" that of a zval pointer.
        self.done(unsafe {
            let spec = c"SS!S!|n".as_ptr();
            let (key, ttl) = (&raw mut key, &raw mut ttl);
            ffi::zend_parse_parameters(self.given(), spec, key, &raw mut expected, &raw mut new, ttl)
        })?;
        // SAFETY: parsed, hence null or a string that the frame keeps alive.
        let optional = |string: *mut zend_string| (!string.is_null()).then(|| unsafe { bytes_of(string) });
        // SAFETY: parsed, hence a string and a number (or none given) that the frame keeps alive.
        let (key, ttl) = unsafe { (bytes_of(key), if ttl.is_null() { Number::Int(0) } else { number_of(ttl) }) };
        let (key, expected, new) = (check_key(key)?, optional(expected), optional(new));
        for (argument, value) in [(2, expected), (3, new)] {
            check_value(argument, value.unwrap_or_default())?;
        }
        Ok((key, expected, new, ttl::milliseconds_or_none(ttl).map_err(|wrong| value_error(4, wrong))?))
    }

    /// `array $deltas, int|float|null $ttl = null`, the TTL positive, in milliseconds.
    pub fn table_and_optional_ttl(&self) -> Parsed<(*mut HashTable, Option<u64>)> {
        let (table, ttl) = match (self.count, self.exact(0, IS_ARRAY)) {
            // SAFETY: the value is an array.
            (1, Some(table)) => (unsafe { table.value.arr }, None),
            _ => {
                let mut table = ptr::null_mut::<HashTable>();
                let mut ttl = ptr::null_mut::<Zval>();
                // SAFETY: "h" takes the address of a table pointer, "n!" of a zval pointer, NULL for null.
                self.done(unsafe {
                    ffi::zend_parse_parameters(self.given(), c"h|n!".as_ptr(), &raw mut table, &raw mut ttl)
                })?;
                // SAFETY: parsed, hence a number that the frame keeps alive, or none.
                (table, if ttl.is_null() { None } else { Some(unsafe { number_of(ttl) }) })
            }
        };
        let ttl = ttl.map(ttl::milliseconds_positive).transpose().map_err(|wrong| value_error(2, wrong))?;
        Ok((table, ttl))
    }

    /// `string $key, int $limit, int|float $window, int $cost = 1, string $policy = "fixed"`
    pub fn key_rule_and_cost(&self) -> Parsed<(&'a [u8], Rule, i64)> {
        let given = (self.bytes(0), self.int(1), self.number(2), self.int(3), self.bytes(4));
        let exact = match (self.count, given) {
            (3, (Some(key), Some(limit), Some(window), None, None)) => Some((key, limit, window, 1, None)),
            (4, (Some(key), Some(limit), Some(window), Some(cost), None)) => Some((key, limit, window, cost, None)),
            (5, (Some(key), Some(limit), Some(window), Some(cost), policy @ Some(_))) => {
                Some((key, limit, window, cost, policy))
            }
            _ => None,
        };
        if let Some((key, limit, window, cost, policy)) = exact {
            let (key, rule) = self.check_rule(key, limit, window, policy)?;
            return Ok((key, rule, cost));
        }
        let mut cost: ffi::Long = 1;
        let (key, rule) = self.key_and_rule_by(|given, key, limit, window, policy| {
            // SAFETY: "S" takes the address of a string pointer, "l" of an integer, "n" of a zval pointer.
            unsafe { ffi::zend_parse_parameters(given, c"Sln|lS".as_ptr(), key, limit, window, &raw mut cost, policy) }
        })?;
        Ok((key, rule, cost))
    }

    /// `string $key, int $limit, int|float $window, string $policy = "fixed"`
    pub fn key_and_rule(&self) -> Parsed<(&'a [u8], Rule)> {
        self.key_and_rule_by(|given, key, limit, window, policy| {
            // SAFETY: "S" takes the address of a string pointer, "l" of an integer, "n" of a zval pointer.
            unsafe { ffi::zend_parse_parameters(given, c"Sln|S".as_ptr(), key, limit, window, policy) }
        })
    }

    /// Parses key and rule with `parse`. The policy must be the last argument.
    fn key_and_rule_by(
        &self,
        parse: impl FnOnce(u32, *mut *mut zend_string, *mut ffi::Long, *mut *mut Zval, *mut *mut zend_string) -> c_int,
    ) -> Parsed<(&'a [u8], Rule)> {
        let (mut key, mut policy) = (ptr::null_mut::<zend_string>(), ptr::null_mut::<zend_string>());
        let (mut limit, mut window): (ffi::Long, _) = (0, ptr::null_mut::<Zval>());
        self.done(parse(self.given(), &raw mut key, &raw mut limit, &raw mut window, &raw mut policy))?;
        // SAFETY: parsed, hence strings and a number that the frame keeps alive; the policy may not have been given.
        let (key, window, policy) =
            unsafe { (bytes_of(key), number_of(window), (!policy.is_null()).then(|| bytes_of(policy))) };
        self.check_rule(key, limit, window, policy)
    }

    #[inline]
    fn check_rule(&self, key: &'a [u8], limit: i64, window: Number, policy: Option<&[u8]>) -> Parsed<(&'a [u8], Rule)> {
        let key = check_key(key)?;
        let rule = checked_rule(limit, window, policy).map_err(|(argument, wrong)| {
            // The policy is the last one, if it was given.
            value_error(argument.min(self.given()), wrong)
        })?;
        Ok((key, rule))
    }

    /// Parses up to five arguments of a function that is not on a hot path. `spec` has the letters `S`, `S!`, `l`, `b`, `n`
    /// and `h`, and `|` before the optional ones.
    pub fn by_spec(&self, spec: &CStr) -> Parsed<Given<'a>> {
        let mut ints = [0; ARGUMENTS_MAX];
        let [a, b, c, d, e] = ints.each_mut().map(ptr::from_mut::<ffi::Long>);
        // SAFETY: each of these letters takes one address, and writes at most a word there.
        self.done(unsafe { ffi::zend_parse_parameters(self.given(), spec.as_ptr(), a, b, c, d, e) })?;
        Ok(Given { args: *self, ints })
    }

    /// Two integers of 32 bits without a sign.
    #[inline]
    pub fn two_counts(&self) -> Parsed<[u32; 2]> {
        let [first, second] = match (self.count, self.int(0), self.int(1)) {
            (2, Some(first), Some(second)) => [first, second],
            _ => self.by_spec(c"ll").map(|given| [given.ints[0], given.ints[1]])?,
        };
        let refuse = |argument| value_error(argument, ArgError(c"must be between 0 and 4294967295"));
        Ok([first.try_into().map_err(|_| refuse(1))?, second.try_into().map_err(|_| refuse(2))?])
    }

    /// An array.
    pub fn table(&self) -> Parsed<*mut HashTable> {
        match (self.count, self.exact(0, IS_ARRAY)) {
            // SAFETY: the value is an array.
            (1, Some(table)) => Ok(unsafe { table.value.arr }),
            _ => {
                let mut table = ptr::null_mut::<HashTable>();
                // SAFETY: "h" takes the address of a table pointer.
                self.done(unsafe { ffi::zend_parse_parameters(self.given(), c"h".as_ptr(), &raw mut table) })?;
                Ok(table)
            }
        }
    }

    fn given(&self) -> u32 {
        self.count as u32
    }

    fn done(&self, code: std::ffi::c_int) -> Parsed<()> {
        if code == ffi::SUCCESS { Ok(()) } else { Err(Thrown) }
    }
}

/// Builds a rule from the arguments of `ephpm_ratelimit`. Errors: the position of the invalid one, and the message.
#[inline]
pub fn checked_rule(limit: i64, window: Number, policy: Option<&[u8]>) -> Result<Rule, (u32, ArgError)> {
    let limit = u64::try_from(limit).ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
    let limit = limit.ok_or((2, ArgError(c"must be between 1 and 4294967295")))?;
    let window_ms = ttl::milliseconds_positive(window).map_err(|wrong| (3, wrong))?;
    let policy = policy.map_or(Some(Policy::Fixed), Policy::of);
    let policy = policy.ok_or((5, ArgError(c"must be \"fixed\", \"sliding\", \"gcra\" or \"allowance\"")))?;
    Ok(Rule { limit, window_ms, policy })
}

/// # Safety
/// `value` is an int or a float.
unsafe fn number_of(value: *const Zval) -> Number {
    // SAFETY: the caller vouches for the value; the type word says which member of the union holds it.
    unsafe {
        match u32::from((*value).u1.v.type_) {
            IS_DOUBLE => Number::Float((*value).value.dval),
            _ => Number::Int((*value).value.lval),
        }
    }
}

/// Returns the error message if `key` is invalid.
pub fn key_error(key: &[u8]) -> Option<ArgError> {
    match key.len() {
        0 => Some(ArgError(c"must not be empty")),
        1..=KEY_LEN_MAX => None,
        _ => Some(ArgError(c"must be at most 1024 bytes long")),
    }
}

/// Throws unless the first argument is a valid key.
#[inline]
pub fn check_key(key: &[u8]) -> Parsed<&[u8]> {
    match key_error(key) {
        None => Ok(key),
        Some(wrong) => Err(value_error(1, wrong)),
    }
}

#[inline]
fn check_value(argument: u32, value: &[u8]) -> Parsed<()> {
    let limit = super::ini::value_max();
    if value.len() <= limit {
        return Ok(());
    }
    // SAFETY: called from within a function call; the format takes one size_t.
    unsafe { ffi::zend_argument_value_error(argument, c"must be at most %zu bytes long".as_ptr(), limit) };
    Err(Thrown)
}

/// Throws a `ValueError` about the argument at this position, from 1.
#[cold]
pub fn value_error(argument: u32, ArgError(message): ArgError) -> Thrown {
    // SAFETY: called from within a function call; the format has no conversions.
    unsafe { ffi::zend_argument_value_error(argument, message.as_ptr()) };
    Thrown
}

/// `key` in the namespace of this pool.
#[inline]
pub fn in_namespace(key: &[u8]) -> Key<'_> {
    Key { namespace: super::ini::namespace(), name: key }
}
