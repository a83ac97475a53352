//! Reads PHP's values, and builds results in Rust to hand them to PHP in one step.

use std::any::Any;
use std::cell::Cell;

use bytes::Bytes;
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};

use super::memory_limit::bounded;
use super::ttl::Number;

/// A PHP value.
pub enum PhpValue {
    Null,
    Bool(bool),
    Int(u64),
    Signed(i64),
    Float(f64),
    Text(Vec<u8>),
    List(Vec<Self>),
    Map(Fields),
    /// A map whose names are any bytes.
    Table(Vec<(Vec<u8>, Self)>),
}

/// The elements of an array with fixed names.
pub type Fields = Vec<(&'static str, PhpValue)>;

/// Builds [`Fields`] as a struct is built: from `name: value`, from a variable's `name` alone, and last from `..more`.
macro_rules! fields {
    ($($name:ident $(: $value:expr)?),* $(, ..$more:expr)? $(,)?) => {
        Vec::from_iter([$({
            $(let $name = $value;)?
            (stringify!($name), super::value::PhpValue::from($name))
        }),*].into_iter()$(.chain($more))?)
    };
}

pub(super) use fields;

macro_rules! conversions {
    ($($source:ty => $variant:ident,)*) => {$(
        impl From<$source> for PhpValue {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

conversions! {
    bool => Bool,
    u16 => Int,
    u32 => Int,
    u64 => Int,
    &str => Text,
    String => Text,
    &[u8] => Text,
    Vec<u8> => Text,
    Bytes => Text,
    Vec<PhpValue> => List,
    Fields => Map,
}

impl<T: Into<PhpValue>> From<Option<T>> for PhpValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, T::into)
    }
}

/// Milliseconds as seconds.
pub fn seconds(ms: u64) -> PhpValue {
    PhpValue::Float(ms as f64 / 1_000.0)
}

/// A list of converted items.
pub fn list<T, V: Into<PhpValue>>(items: impl IntoIterator<Item = T>, convert: impl FnMut(T) -> V) -> PhpValue {
    PhpValue::List(items.into_iter().map(convert).map(V::into).collect())
}

/// Makes `value` the result of the running function.
pub fn give(result: &mut Zval, value: impl Into<PhpValue>) {
    parked(value.into(), |value| value.write(result));
}

impl PhpValue {
    fn to_zval(&self) -> Zval {
        let mut zval = Zval::new();
        self.write(&mut zval);
        zval
    }

    fn write(&self, to: &mut Zval) {
        match self {
            Self::Null => to.set_null(),
            Self::Int(number) => to.set_long(i64::try_from(*number).unwrap_or(i64::MAX)),
            Self::Signed(number) => to.set_long(*number),
            Self::Bool(flag) => to.set_bool(*flag),
            Self::Float(number) => to.set_double(*number),
            Self::Text(text) => set_text(to, text),
            Self::List(items) => {
                let mut array = ZendHashTable::with_capacity(items.len() as u32);
                bounded(items).for_each(|item| _ = array.push(item.to_zval()));
                to.set_hashtable(array);
            }
            Self::Map(fields) => set_map(to, fields),
            Self::Table(fields) => set_map(to, fields),
        }
    }
}

fn set_map(to: &mut Zval, fields: &[(impl AsRef<[u8]>, PhpValue)]) {
    let mut array = ZendHashTable::with_capacity(fields.len() as u32);
    // A name such as "7" becomes an integer key, as it does in PHP.
    bounded(fields).for_each(|(name, value)| _ = array.insert(&ZendStr::new(name, false), value.to_zval()));
    to.set_hashtable(array);
}

/// Copies `text` into PHP's memory.
#[inline]
pub fn set_text(to: &mut Zval, text: impl AsRef<[u8]>) {
    to.set_zend_string(ZendStr::new(text, false));
}

/// The bytes of a string, or of a reference to one.
#[inline]
pub fn text_in(value: &Zval) -> Option<&[u8]> {
    value.zend_str().map(ZendStr::as_bytes)
}

/// An int or a float, or a reference to one.
pub fn number_in(value: &Zval) -> Option<Number> {
    value.long().map(Number::Int).or_else(|| value.double().map(Number::Float))
}

/// Lends `value` to `body`, which may allocate in Zend but must run no script. After a `longjmp` the thread still owns
/// the value, and frees it at the next use.
pub fn parked<T: 'static, R>(value: T, body: impl FnOnce(&T) -> R) -> R {
    thread_local!(static PARKED: Cell<Option<Box<dyn Any>>> = const { Cell::new(None) });
    let boxed = Box::new(value);
    let lent = &raw const *boxed;
    PARKED.set(Some(boxed));
    // SAFETY: the box stays in the slot until below: `body` runs no script, hence not this function.
    let result = body(unsafe { &*lent });
    PARKED.set(None);
    result
}
