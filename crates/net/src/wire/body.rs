//! Reads and writes the fields of messages: integers, lists, keys, states and copies.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kv_store::error::Refusal;
use kv_store::kind::Kind;
use kv_store::record::{Body, Diverged, Incarnation, KeyBuf, KeyState, Row, Series, Shares, Stamp, State, Term};

use super::WireError;
use super::frame::Frame;

/// Most items that are preallocated for a list, whatever its count says.
const CAPACITY_FIRST: usize = 1_024;

/// No real term, position or TTL is as large. Below it, their sums cannot overflow.
pub(super) const NUMBER_END: u64 = 1 << 62;

/// No entry has so many rows.
const ROWS_MAX: usize = 1_024;

const COUNTER: u8 = 0;
const BYTES: u8 = 1;
const TOMBSTONE: u8 = 2;
const PLACEHOLDER: u8 = 3;

/// Minimum encoded sizes in bytes, for checking a list's count.
const INCARNATION_LEN: usize = 16;
const STATE_LEN_MIN: usize = 8 + 8 + INCARNATION_LEN + 1 + 1 + 1 + 4;
pub(super) const KEY_LEN_MIN: usize = 1 + 2 + 1;
pub(super) const COPY_LEN_MIN: usize = KEY_LEN_MIN + STATE_LEN_MIN;

/// Reads the fields of one message off its frame, without copying bytes.
pub(super) struct Reader {
    kind: u8,
    left: Bytes,
}

impl Reader {
    pub(super) fn new(frame: Frame) -> Self {
        Self { kind: frame.kind, left: frame.body }
    }

    pub(super) fn invalid(&self, what: &'static str) -> WireError {
        WireError::Invalid { kind: self.kind, what }
    }

    fn truncated(&self) -> WireError {
        WireError::Truncated { kind: self.kind }
    }

    pub(super) fn u8(&mut self) -> Result<u8, WireError> {
        self.left.try_get_u8().map_err(|_| self.truncated())
    }

    pub(super) fn u16(&mut self) -> Result<u16, WireError> {
        self.left.try_get_u16_le().map_err(|_| self.truncated())
    }

    pub(super) fn u32(&mut self) -> Result<u32, WireError> {
        self.left.try_get_u32_le().map_err(|_| self.truncated())
    }

    pub(super) fn u64(&mut self) -> Result<u64, WireError> {
        self.left.try_get_u64_le().map_err(|_| self.truncated())
    }

    pub(super) fn i64(&mut self) -> Result<i64, WireError> {
        self.left.try_get_i64_le().map_err(|_| self.truncated())
    }

    fn below(&mut self, end: u64, what: &'static str) -> Result<u64, WireError> {
        Some(self.u64()?).filter(|number| *number < end).ok_or_else(|| self.invalid(what))
    }

    pub(super) fn stamp(&mut self) -> Result<Stamp, WireError> {
        self.u64().map(Stamp::from_bits)
    }

    pub(super) fn term(&mut self) -> Result<Term, WireError> {
        self.below(NUMBER_END, "term").map(Term::from_bits)
    }

    fn term_of_state(&mut self) -> Result<Term, WireError> {
        Some(Term::from_bits(self.u64()?)).filter(|term| *term <= Term::MAX).ok_or_else(|| self.invalid("term"))
    }

    /// Reads the position of a batch.
    pub(super) fn position(&mut self) -> Result<u64, WireError> {
        self.below(NUMBER_END, "position")
    }

    pub(super) fn ttl(&mut self) -> Result<u64, WireError> {
        self.below(NUMBER_END, "TTL")
    }

    pub(super) fn flag(&mut self) -> Result<bool, WireError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.invalid("flag")),
        }
    }

    pub(super) fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, WireError>,
    ) -> Result<Option<T>, WireError> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads what [`put_ttl_and_kind`] writes.
    pub(super) fn ttl_and_kind(&mut self) -> Result<(Option<u64>, Option<Kind>), WireError> {
        let flags = self.u8()?;
        let kind = (flags >> 1).checked_sub(1).map(|code| Kind::from_code(code).ok_or_else(|| self.invalid("kind")));
        let kind = kind.transpose()?;
        Ok(((flags & 1 != 0).then(|| self.ttl()).transpose()?, kind))
    }

    pub(super) fn take(&mut self, len: usize) -> Result<Bytes, WireError> {
        if len > self.left.len() {
            return Err(self.truncated());
        }
        Ok(self.left.split_to(len))
    }

    /// Reads a 32-bit length and that many bytes.
    pub(super) fn blob(&mut self) -> Result<Bytes, WireError> {
        let len = self.u32()? as usize;
        self.take(len)
    }

    /// Reads a frame within this one.
    pub(super) fn frame(&mut self) -> Result<Frame, WireError> {
        let mut inner = Self { kind: self.kind, left: self.blob()? };
        Ok(Frame { kind: inner.u8()?, id: inner.u64()?, body: inner.left })
    }

    /// Reads a 16-bit length and that many bytes of UTF-8.
    pub(super) fn text(&mut self) -> Result<String, WireError> {
        let len = self.u16()?;
        let bytes = self.take(len.into())?;
        String::from_utf8(bytes.into()).map_err(|_| self.invalid("text"))
    }

    /// Reads a 32-bit count and that many items, each of at least `len_min` bytes.
    pub(super) fn list<T>(
        &mut self,
        len_min: usize,
        read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        self.list_up_to(usize::MAX, len_min, read)
    }

    /// Like [`Self::list`], with at most `count_max` items.
    pub(super) fn list_up_to<T>(
        &mut self,
        count_max: usize,
        len_min: usize,
        mut read: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let count = self.u32()? as usize;
        if count > self.left.len() / len_min {
            return Err(self.truncated());
        }
        if count > count_max {
            return Err(self.invalid("length of a list"));
        }
        let mut items = Vec::with_capacity(count.min(CAPACITY_FIRST));
        for _ in 0..count {
            items.push(read(self)?);
        }
        Ok(items)
    }

    pub(super) fn refusal(&mut self) -> Result<Refusal, WireError> {
        let code = self.u8()?;
        Refusal::from_code(code).ok_or_else(|| self.invalid("refusal"))
    }

    pub(super) fn key(&mut self) -> Result<KeyBuf, WireError> {
        let namespace_len = self.u8()?;
        let len = self.u16()?.into();
        let key = KeyBuf::from_parts(self.left.get(..len).ok_or_else(|| self.truncated())?, namespace_len.into());
        self.left.advance(len);
        key.ok_or_else(|| self.invalid("key"))
    }

    pub(super) fn incarnation(&mut self) -> Result<Incarnation, WireError> {
        Ok(Incarnation { stamp: self.stamp()?, origin: self.u64()? })
    }

    fn shares(&mut self, current: Incarnation) -> Result<Shares, WireError> {
        let row = |r: &mut Self| Ok(Row::from_words([r.u64()?, r.u64()?, r.u64()?, r.u64()?, r.u64()?]));
        // Most counters have one row, which needs no list.
        if self.left.starts_with(&1_u32.to_le_bytes()) {
            self.u32()?;
            return Ok(Shares::from_rows(&[row(self)?], current));
        }
        Ok(Shares::from_rows(&self.list_up_to(ROWS_MAX, Row::LEN, row)?, current))
    }

    /// One byte says whether it sets the value (bit 0), and whether a series follows (bit 1).
    fn diverged(&mut self) -> Result<Diverged, WireError> {
        let (at, amount, flags) = (self.stamp()?, self.i64()?, self.u8()?);
        let series = match flags >> 1 {
            0 => Series::default(),
            1 => Some(Series {
                first: self.stamp()?,
                later: self.u32()?,
                follows_gap: self.flag()?,
                is_undo: self.flag()?,
            })
            .filter(|series| *series != Series::default())
            .ok_or_else(|| self.invalid("series"))?,
            _ => return Err(self.invalid("flag")),
        };
        Ok(Diverged { at, amount, sets: flags & 1 != 0, series })
    }

    pub(super) fn state(&mut self) -> Result<State, WireError> {
        let (term, stamp, incarnation, (ttl_ms, kind)) =
            (self.term_of_state()?, self.stamp()?, self.incarnation()?, self.ttl_and_kind()?);
        Ok(State {
            term,
            stamp,
            incarnation,
            ttl_ms,
            kind,
            diverged: self.option(Self::diverged)?,
            body: match self.u8()? {
                COUNTER => Body::Counter(self.shares(incarnation)?),
                BYTES => Body::Bytes(self.blob()?),
                TOMBSTONE => Body::Tombstone(self.shares(incarnation)?),
                PLACEHOLDER => Body::Placeholder { len: self.u32()? },
                _ => return Err(self.invalid("body")),
            },
        })
    }

    pub(super) fn copy(&mut self) -> Result<KeyState, WireError> {
        Ok(KeyState { key: self.key()?, state: self.state()? })
    }

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.left.len()
    }

    /// Fails if any bytes are left.
    pub(super) fn end(self) -> Result<(), WireError> {
        match self.left.len() {
            0 => Ok(()),
            left => Err(WireError::Trailing { kind: self.kind, left }),
        }
    }
}

pub(super) fn put_option<T>(out: &mut BytesMut, value: Option<T>, put: impl FnOnce(&mut BytesMut, T)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

pub(super) fn put_list<T>(out: &mut BytesMut, items: &[T], mut put: impl FnMut(&mut BytesMut, &T)) {
    out.put_u32_le(items.len() as u32);
    for item in items {
        put(out, item);
    }
}

pub(super) fn put_blob(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(bytes.len() as u32);
    out.put_slice(bytes);
}

/// Truncates a text to 65,535 bytes, at a character boundary. Texts are messages for people, or validated settings.
pub(super) fn put_text(out: &mut BytesMut, text: &str) {
    let mut len = text.len().min(usize::from(u16::MAX));
    while !text.is_char_boundary(len) {
        len -= 1;
    }
    out.put_u16_le(len as u16);
    out.put_slice(&text.as_bytes()[..len]);
}

pub(super) fn put_key(out: &mut BytesMut, key: &KeyBuf) {
    out.put_u8(key.as_key().namespace.len() as u8);
    out.put_u16_le(key.as_bytes().len() as u16);
    out.put_slice(key.as_bytes());
}

pub(super) fn put_incarnation(out: &mut BytesMut, incarnation: &Incarnation) {
    out.put_u64_le(incarnation.stamp.to_bits());
    out.put_u64_le(incarnation.origin);
}

fn put_shares(out: &mut BytesMut, shares: &Shares) {
    put_list(out, &shares.to_rows(), |out, row| row.to_words().into_iter().for_each(|word| out.put_u64_le(word)));
}

pub(super) fn put_ttl(out: &mut BytesMut, ttl_ms: Option<u64>) {
    put_option(out, ttl_ms, |out, ttl_ms| out.put_u64_le(ttl_ms));
}

/// Writes an optional TTL. The byte that says whether there is one has the kind plus one in its upper bits.
pub(super) fn put_ttl_and_kind(out: &mut BytesMut, ttl_ms: Option<u64>, kind: Option<Kind>) {
    out.put_u8(u8::from(ttl_ms.is_some()) | kind.map_or(0, |kind| kind as u8 + 1) << 1);
    ttl_ms.inspect(|ttl_ms| out.put_u64_le(*ttl_ms));
}

pub(super) fn put_state(out: &mut BytesMut, state: &State) {
    out.put_u64_le(state.term.to_word());
    out.put_u64_le(state.stamp.to_bits());
    put_incarnation(out, &state.incarnation);
    put_ttl_and_kind(out, state.ttl_ms, state.kind);
    put_option(out, state.diverged, |out, diverged| {
        out.put_u64_le(diverged.at.to_bits());
        out.put_i64_le(diverged.amount);
        let has_series = diverged.series != Series::default();
        out.put_u8(u8::from(diverged.sets) | u8::from(has_series) << 1);
        if has_series {
            out.put_u64_le(diverged.series.first.to_bits());
            out.put_u32_le(diverged.series.later);
            out.put_u8(diverged.series.follows_gap.into());
            out.put_u8(diverged.series.is_undo.into());
        }
    });
    match &state.body {
        Body::Counter(shares) => {
            out.put_u8(COUNTER);
            put_shares(out, shares);
        }
        Body::Bytes(bytes) => {
            out.put_u8(BYTES);
            put_blob(out, bytes);
        }
        Body::Tombstone(shares) => {
            out.put_u8(TOMBSTONE);
            put_shares(out, shares);
        }
        Body::Placeholder { len } => {
            out.put_u8(PLACEHOLDER);
            out.put_u32_le(*len);
        }
    }
}

pub(super) fn put_copy(out: &mut BytesMut, copy: &KeyState) {
    put_key(out, &copy.key);
    put_state(out, &copy.state);
}
