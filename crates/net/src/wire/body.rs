//! Reads and writes the plain fields of messages: integers, flags, texts, keys, options and lists.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_store::record::KeyBuf;

use super::WireError;
use super::frame::Frame;

/// Most items that are preallocated for a list, whatever its count says.
const CAPACITY_FIRST: usize = 1_024;

pub(super) type Decoded<T> = Result<T, WireError>;

/// A value that has one form on the wire.
pub(super) trait Field: Sized {
    /// No value takes fewer bytes. The count of a list is checked against it.
    const LEN_MIN: usize = 1;

    fn write(&self, out: &mut BytesMut);

    fn read(r: &mut Reader) -> Decoded<Self>;
}

/// An enum whose variants have tags. The tag of a message is the type of its frame.
pub(super) trait Variants: Sized {
    /// The tags of its own rows, without their aliases.
    const TAGS: &[u8];

    fn tag(&self) -> u8;

    fn write_fields(&self, out: &mut BytesMut);

    fn read_fields(tag: u8, r: &mut Reader) -> Decoded<Self>;
}

/// The [`Field::LEN_MIN`] of the field that the argument selects. A table does not name the types of its fields.
pub(super) const fn len_min_of<S, T: Field>(_: fn(&S) -> &T) -> usize {
    T::LEN_MIN
}

/// Reads the fields of one message off its frame, without copying bytes.
pub(super) struct Reader {
    kind: u8,
    left: Bytes,
}

impl Reader {
    pub fn new(frame: Frame) -> Self {
        Self { kind: frame.kind, left: frame.body }
    }

    pub fn invalid(&self, what: &'static str) -> WireError {
        WireError::Invalid { kind: self.kind, what }
    }

    fn truncated(&self) -> WireError {
        WireError::Truncated { kind: self.kind }
    }

    /// Fails unless the field `what` is valid.
    pub fn check(&self, is_valid: bool, what: &'static str) -> Decoded<()> {
        if is_valid { Ok(()) } else { Err(self.invalid(what)) }
    }

    pub fn read<T: Field>(&mut self) -> Decoded<T> {
        T::read(self)
    }

    /// Reads the field `what`, and fails unless it is valid.
    pub fn read_if<T: Field + Copy>(&mut self, is_valid: impl FnOnce(T) -> bool, what: &'static str) -> Decoded<T> {
        let value = self.read()?;
        self.check(is_valid(value), what)?;
        Ok(value)
    }

    /// Reads a flag, and then a value if the flag is set.
    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Decoded<T>) -> Decoded<Option<T>> {
        if self.read()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads a 32-bit count of at most `count_max`, and that many items.
    pub fn list<T: Field>(&mut self, count_max: usize, read: impl Fn(&mut Self) -> Decoded<T>) -> Decoded<Vec<T>> {
        let count = u32::read(self)? as usize;
        if count > self.left.len() / T::LEN_MIN {
            return Err(self.truncated());
        }
        self.check(count <= count_max, "length of a list")?;
        let mut items = Vec::with_capacity(count.min(CAPACITY_FIRST));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    pub fn take(&mut self, len: usize) -> Decoded<Bytes> {
        if len > self.left.len() {
            return Err(self.truncated());
        }
        Ok(self.left.split_to(len))
    }

    /// Reads a frame within this one.
    pub fn frame(&mut self) -> Decoded<Frame> {
        let mut inner = Self { kind: self.kind, left: self.read()? };
        Ok(Frame { kind: inner.read()?, id: inner.read()?, body: inner.left })
    }

    /// The bytes that are left.
    pub fn left(&self) -> &[u8] {
        &self.left
    }

    /// Fails if any bytes are left.
    pub fn end(self) -> Decoded<()> {
        match self.left.len() {
            0 => Ok(()),
            left => Err(WireError::Trailing { kind: self.kind, left }),
        }
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Field for $type {
            const LEN_MIN: usize = size_of::<Self>();

            fn write(&self, out: &mut BytesMut) {
                out.put_slice(&self.to_le_bytes());
            }

            fn read(r: &mut Reader) -> Decoded<Self> {
                let bytes = *r.left.first_chunk().ok_or_else(|| r.truncated())?;
                r.left.advance(Self::LEN_MIN);
                Ok(Self::from_le_bytes(bytes))
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, i64);

conversions! {
    bool as u8: |flag| u8::from(*flag), |byte| if byte < 2 { Ok(byte == 1) } else { Err("flag") };
}

/// A 32-bit length and that many bytes.
impl Field for Bytes {
    fn write(&self, out: &mut BytesMut) {
        out.put_u32_le(self.len() as u32);
        out.put_slice(self);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let len = u32::read(r)?;
        r.take(len as usize)
    }
}

/// A 16-bit length and that many bytes of UTF-8. A longer text is truncated at a character boundary: texts are
/// messages for people, or validated settings.
impl Field for String {
    const LEN_MIN: usize = 2;

    fn write(&self, out: &mut BytesMut) {
        let mut len = self.len().min(usize::from(u16::MAX));
        while !self.is_char_boundary(len) {
            len -= 1;
        }
        out.put_u16_le(len as u16);
        out.put_slice(&self.as_bytes()[..len]);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let len = u16::read(r)?;
        Self::from_utf8(r.take(len.into())?.into()).map_err(|_| r.invalid("text"))
    }
}

/// The length of the namespace, that of the whole key, and its bytes.
impl Field for KeyBuf {
    const LEN_MIN: usize = 1 + 2 + 1;

    fn write(&self, out: &mut BytesMut) {
        out.put_u8(self.as_key().namespace.len() as u8);
        out.put_u16_le(self.as_bytes().len() as u16);
        out.put_slice(self.as_bytes());
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let namespace_len = u8::read(r)?;
        let len = u16::read(r)?.into();
        let key = Self::from_parts(r.left.get(..len).ok_or_else(|| r.truncated())?, namespace_len.into());
        r.left.advance(len);
        key.ok_or_else(|| r.invalid("key"))
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut BytesMut) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        r.option(T::read)
    }
}

impl<T: Field> Field for Vec<T> {
    const LEN_MIN: usize = 4;

    fn write(&self, out: &mut BytesMut) {
        write_list(self, out);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        r.list(usize::MAX, T::read)
    }
}

pub(super) fn write_list(items: &[impl Field], out: &mut BytesMut) {
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| item.write(out));
}

/// The items, without a count.
impl<T: Field + Copy + Default, const N: usize> Field for [T; N] {
    const LEN_MIN: usize = N * T::LEN_MIN;

    fn write(&self, out: &mut BytesMut) {
        self.iter().for_each(|item| item.write(out));
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        let mut items = [T::default(); N];
        for item in &mut items {
            *item = r.read()?;
        }
        Ok(items)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    const LEN_MIN: usize = A::LEN_MIN + B::LEN_MIN;

    fn write(&self, out: &mut BytesMut) {
        self.0.write(out);
        self.1.write(out);
    }

    fn read(r: &mut Reader) -> Decoded<Self> {
        Ok((r.read()?, r.read()?))
    }
}
