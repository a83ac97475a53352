//! Builds nested results in Rust, and hands them to PHP in one step.

use ext_php_rs::ffi::{zend_hash_index_update, zend_hash_str_update};
use ext_php_rs::types::{ZendHashTable, ZendStr, Zval};
use kv_store::record::canonical_integer;

use super::functions::parked;
use super::memory_limit::bounded;

/// A PHP value.
pub enum PhpValue {
    Null,
    Bool(bool),
    Int(u64),
    Signed(i64),
    Float(f64),
    Text(Vec<u8>),
    List(Vec<Self>),
    Map(Vec<(&'static str, Self)>),
    /// A map whose names are any bytes.
    Table(Vec<(Vec<u8>, Self)>),
}

impl PhpValue {
    /// A string.
    pub fn text(text: impl Into<Vec<u8>>) -> Self {
        Self::Text(text.into())
    }

    /// Milliseconds as seconds.
    pub fn seconds(ms: u64) -> Self {
        Self::Float(ms as f64 / 1_000.0)
    }

    /// A list of converted items.
    pub fn list<T>(items: impl IntoIterator<Item = T>, convert: impl FnMut(T) -> Self) -> Self {
        Self::List(items.into_iter().map(convert).collect())
    }

    /// Makes this the result of the running function.
    pub fn return_in(self, result: &mut Zval) {
        parked(self, |value| value.write(result));
    }

    fn write(&self, to: &mut Zval) {
        let zval = |value: &Self| {
            let mut zval = Zval::new();
            value.write(&mut zval);
            zval
        };
        match self {
            Self::Null => to.set_null(),
            Self::Int(number) => to.set_long(i64::try_from(*number).unwrap_or(i64::MAX)),
            Self::Signed(number) => to.set_long(*number),
            Self::Bool(flag) => to.set_bool(*flag),
            Self::Float(number) => to.set_double(*number),
            Self::Text(text) => to.set_zend_string(ZendStr::new(text, false)),
            Self::List(items) => {
                let mut array = ZendHashTable::with_capacity(items.len() as u32);
                bounded(items).for_each(|item| _ = array.push(zval(item)));
                to.set_hashtable(array);
            }
            Self::Map(fields) => {
                let mut array = ZendHashTable::with_capacity(fields.len() as u32);
                fields.iter().for_each(|(name, value)| _ = array.insert(*name, zval(value)));
                to.set_hashtable(array);
            }
            Self::Table(fields) => {
                let mut array = ZendHashTable::with_capacity(fields.len() as u32);
                for (name, value) in bounded(fields) {
                    let mut value = std::mem::ManuallyDrop::new(zval(value));
                    // SAFETY: the array is new. It copies the name, and takes the value over.
                    unsafe {
                        match canonical_integer(name) {
                            Some(index) => zend_hash_index_update(&raw mut *array, index as u64, &raw mut *value),
                            None => {
                                zend_hash_str_update(&raw mut *array, name.as_ptr().cast(), name.len(), &raw mut *value)
                            }
                        }
                    };
                }
                to.set_hashtable(array);
            }
        }
    }
}
