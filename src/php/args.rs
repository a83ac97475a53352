//! Parses arguments by PHP's rules for weak and strict typing.
//!
//! An argument that has a declared type of its parameter is read in place. Any other goes through
//! `zend_parse_parameters`, which converts or throws as it does for PHP's own functions.

use std::ptr;

use ext_php_rs::ffi::zend_wrong_parameters_count_error;
use ext_php_rs::types::{ZendEmptyArray, ZendHashTable, Zval};
use ext_php_rs::zend::ExecuteData;
use kv_store::kind::Kind;
use kv_store::record::{KEY_LEN_MAX, Key};

use super::arg_info::{ARRAY, BOOL, FLOAT, INT, Mask, NULL, Parameter, STRING};
use super::handler::{Failure, Fallible, value_error};
use super::ttl::{self, Number};
use super::{ffi, ini};

const ARGUMENTS_MAX: usize = 6;

/// zvals that a call's frame takes before its arguments (`ZEND_CALL_FRAME_SLOT`).
const FRAME_SLOTS: usize = size_of::<ExecuteData>().div_ceil(size_of::<Zval>());

/// The arguments of the running call. Indexes begin with 0. An argument that is omitted or null is `None`.
///
/// The methods for hot paths are always inlined, and the cold ones take a copy. So the compiler can
/// keep the fields in registers.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    first: *mut Zval,
    count: usize,
    /// The ints and bools that PHP has made of other types. PHP converts only strings and `int|float`
    /// within the frame.
    converted: [ffi::Long; ARGUMENTS_MAX],
    call: std::marker::PhantomData<&'a ExecuteData>,
}

impl<'a> Args<'a> {
    /// Checks the number and the types of the arguments in `frame`. `None`: PHP has thrown.
    #[inline(always)]
    pub fn parse(frame: &'a mut ExecuteData, parameters: &[Parameter]) -> Option<Self> {
        // SAFETY: all members of the union are the same 32 bits.
        let count = unsafe { frame.This.u2.num_args } as usize;
        // SAFETY: the engine puts the arguments right behind the frame, in whole zvals.
        let first = unsafe { ptr::from_mut(frame).cast::<Zval>().add(FRAME_SLOTS) };
        let mut args = Self { first, count, converted: [0; ARGUMENTS_MAX], call: std::marker::PhantomData };
        if !args.are_as_declared(parameters) {
            args.converted = args.convert_all(parameters)?;
        }
        Some(args)
    }

    /// The `parameters` are a constant, so the compiler unrolls the loop into a few comparisons.
    #[inline(always)]
    fn are_as_declared(&self, parameters: &[Parameter]) -> bool {
        let is_as_declared = |(index, parameter): (usize, &Parameter)| match index < self.count {
            true => self.of_type(index, parameter.types).is_some(),
            false => !parameter.default.is_empty(),
        };
        self.count <= parameters.len() && parameters.iter().enumerate().all(is_as_declared)
    }

    #[cold]
    fn convert_all(self, parameters: &[Parameter]) -> Option<[ffi::Long; ARGUMENTS_MAX]> {
        let required = Parameter::count_required(parameters);
        if !(required..=parameters.len()).contains(&self.count) {
            // SAFETY: called from within a function call, as it must be.
            unsafe { zend_wrong_parameters_count_error(required as u32, parameters.len() as u32) };
            return None;
        }
        let mut converted = [0; ARGUMENTS_MAX];
        for (index, parameter) in parameters[..self.count].iter().enumerate() {
            // `Self::kind` converts its own argument, so that a handler can report a wrong value before it.
            if parameter.name != "kind" {
                converted[index] = self.convert(index, parameter.types)?;
            }
        }
        Some(converted)
    }

    /// Has PHP convert a given argument to one of `types`. Returns the result if it is an int or
    /// a bool. `None`: PHP has thrown.
    fn convert(&self, index: usize, types: Mask) -> Option<ffi::Long> {
        if self.of_type(index, types).is_some() {
            return Some(0);
        }
        // PHP 8.6 cannot parse a single argument, so a `z` skips each earlier one.
        let mut spec = [0; ARGUMENTS_MAX + 2];
        spec[..index].fill(b'z');
        spec[index] = match types {
            INT => b'l',
            BOOL => b'b',
            ARRAY => b'h',
            _ if types & FLOAT != 0 => b'n',
            _ => b'S',
        };
        if types & NULL != 0 {
            spec[index + 1] = b'!';
        }
        let mut words = [0; ARGUMENTS_MAX];
        let [a, b, c, d, e, f] = words.each_mut().map(ptr::from_mut::<ffi::Long>);
        // SAFETY: `spec` ends with a NUL. Each of its letters takes one address, and writes at most a word there.
        let status = unsafe { ffi::zend_parse_parameters(index as u32 + 1, spec.as_ptr().cast(), a, b, c, d, e, f) };
        (status == ffi::SUCCESS).then_some(words[index])
    }

    /// The argument at `index`, if it is given and has one of `types`.
    #[inline(always)]
    fn of_type(&self, index: usize, types: Mask) -> Option<&'a Zval> {
        if index >= self.count {
            return None;
        }
        // SAFETY: `index` is below the number of arguments, and the frame outlives the call.
        let value = unsafe { &*self.first.add(index) };
        // SAFETY: all members of the union are views of the same type word.
        let found = unsafe { value.u1.v.type_ };
        (types & (1 << found) != 0).then_some(value)
    }

    /// A `string`.
    #[inline(always)]
    pub fn text(&self, index: usize) -> Option<&'a [u8]> {
        // SAFETY: the value is a string, so its pointer is one, kept alive by the frame.
        self.of_type(index, STRING).map(|value| unsafe { ffi::bytes_of(value.value.str_) })
    }

    /// An `int`, or `default` if it is omitted.
    #[inline(always)]
    pub fn int_or(&self, index: usize, default: i64) -> i64 {
        match self.of_type(index, INT) {
            // SAFETY: the value is an int.
            Some(value) => unsafe { value.value.lval },
            None if index < self.count => self.converted[index],
            None => default,
        }
    }

    /// An `int`, or 0 if it is omitted.
    #[inline(always)]
    pub fn int(&self, index: usize) -> i64 {
        self.int_or(index, 0)
    }

    /// A `bool`, or false if it is omitted.
    pub fn flag(&self, index: usize) -> bool {
        self.of_type(index, BOOL).map_or(self.converted[index] != 0, Zval::is_true)
    }

    /// An `int|float`.
    #[inline(always)]
    pub fn number(&self, index: usize) -> Option<Number> {
        let value = self.of_type(index, INT | FLOAT)?;
        // SAFETY: the type says which member of the union holds the value.
        Some(unsafe { if value.is_long() { Number::Int(value.value.lval) } else { Number::Float(value.value.dval) } })
    }

    /// An `array`, or an empty one if it is omitted.
    pub fn table(&self, index: usize) -> &'a ZendHashTable {
        self.of_type(index, ARRAY).and_then(Zval::array).unwrap_or(ZendEmptyArray.as_hashtable())
    }

    /// A `string` that has the length of a key.
    #[inline(always)]
    pub fn name(&self, index: usize) -> Fallible<&'a [u8]> {
        let name = self.text(index).unwrap_or_default();
        match key_error(name) {
            Some(why) => Err(value_error(index + 1, why)),
            None => Ok(name),
        }
    }

    /// The first argument as a key in the namespace of this pool.
    #[inline(always)]
    pub fn key(&self) -> Fallible<Key<'a>> {
        self.name(0).map(in_namespace)
    }

    /// A `string` within the limit of a value.
    #[inline(always)]
    pub fn value(&self, index: usize) -> Fallible<&'a [u8]> {
        let value = self.text(index).unwrap_or_default();
        if value.len() > ini::value_max() {
            return Err(value_error(index + 1, format!("must be at most {} bytes long", ini::value_max())));
        }
        Ok(value)
    }

    /// A `?string` that `read` checks.
    pub fn optional<T>(&self, index: usize, read: impl FnOnce(&Self, usize) -> Fallible<T>) -> Fallible<Option<T>> {
        self.text(index).map(|_| read(self, index)).transpose()
    }

    /// The seconds of an `int|float` in milliseconds, 0 as `None`.
    #[inline(always)]
    pub fn milliseconds(&self, index: usize) -> Fallible<Option<u64>> {
        self.number(index).map_or(Ok(None), ttl::milliseconds_or_none).map_err(|why| value_error(index + 1, why))
    }

    /// Like [`Self::milliseconds`], but 0 is an error.
    #[inline(always)]
    pub fn positive_milliseconds(&self, index: usize) -> Fallible<Option<u64>> {
        self.number(index).map(ttl::milliseconds_positive).transpose().map_err(|why| value_error(index + 1, why))
    }

    /// The namespace of limits of this pool, or `None` if `bool $all_namespaces` is true.
    pub fn limit_namespace(&self, index: usize) -> Option<&'static [u8]> {
        (!self.flag(index)).then(ini::limit_namespace)
    }

    /// `?string $kind`
    #[inline(always)]
    pub fn kind(&self, index: usize) -> Fallible<Option<Kind>> {
        if index < self.count { self.given_kind(index) } else { Ok(None) }
    }

    #[cold]
    fn given_kind(self, index: usize) -> Fallible<Option<Kind>> {
        self.convert(index, STRING | NULL).ok_or(Failure::Thrown)?;
        let wrong = || value_error(index + 1, "must be \"cache\", \"keep\", \"limit\", \"lock\", \"marker\" or null");
        self.text(index).map(|name| Kind::asked_as(name).ok_or_else(wrong)).transpose()
    }
}

/// Returns the error message if `key` is invalid.
#[inline]
pub fn key_error(key: &[u8]) -> Option<&'static str> {
    match key.len() {
        0 => Some("must not be empty"),
        1..=KEY_LEN_MAX => None,
        _ => Some("must be at most 1024 bytes long"),
    }
}

/// `key` in the namespace of this pool.
#[inline]
pub fn in_namespace(key: &[u8]) -> Key<'_> {
    Key { namespace: ini::namespace(), name: key }
}
